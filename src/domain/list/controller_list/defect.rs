//! Reasons why a controller list is invalid.

use super::{CONTROLLERS_MAX, ENDPOINTS_PER_CONTROLLER_MAX, VOTER_SETS_MAX};
use crate::identity::endpoint::{Endpoint, InvalidEndpoint};
use crate::identity::ids::{ControllerId, ControllerName, InvalidId};

/// Why a controller list is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
#[allow(missing_docs, reason = "most fields are explained by their names")]
pub enum Defect {
    /// The list has no controllers. A list like that once cut off a whole fleet of routers.
    #[error("the list contains no controller")]
    Empty,
    /// The list has more than [`CONTROLLERS_MAX`] controllers.
    #[error("the list names {count} controllers, the limit is {CONTROLLERS_MAX}")]
    TooManyControllers { count: usize },
    /// The cluster id or the epoch is missing.
    #[error("the list has no cluster id or no epoch")]
    NoIdentity,
    /// The index is missing, or the epoch differs from that of the cluster identity.
    #[error("the list has no version")]
    NoVersion,
    /// The id of a controller, voter or removed controller is 0.
    #[error("the list contains the controller id 0")]
    NoId,
    /// Two controllers have the same id.
    #[error("the list names controller {id} twice")]
    DuplicateController { id: ControllerId },
    /// Two controllers have the same name.
    #[error("the list gives the name {name} to two controllers")]
    DuplicateName { name: ControllerName },
    /// The name of a controller is malformed.
    #[error("controller {id} has an unusable name: {reason}")]
    BadName {
        id: ControllerId,
        /// What is wrong with the name.
        reason: InvalidId,
    },
    /// The role is missing, or this build does not know it.
    #[error("controller {id} has no role, or one that this version does not know")]
    NoRole { id: ControllerId },
    /// The incarnation is missing, which is the random id of the controller's data directory.
    #[error("controller {id} has no incarnation")]
    NoIncarnation { id: ControllerId },
    /// A controller has no endpoint, so routers could not connect to it.
    #[error("controller {id} has no endpoint")]
    NoEndpoints { id: ControllerId },
    /// A controller has more than [`ENDPOINTS_PER_CONTROLLER_MAX`] endpoints.
    #[error("controller {id} has {count} endpoints, the limit is {ENDPOINTS_PER_CONTROLLER_MAX}")]
    TooManyEndpoints { id: ControllerId, count: usize },
    /// An endpoint is malformed.
    #[error("an endpoint of controller {id} {reason}")]
    BadEndpoint {
        id: ControllerId,
        /// What is wrong with the endpoint.
        reason: InvalidEndpoint,
    },
    /// An endpoint occurs twice, in one controller or in two.
    #[error("the list contains the endpoint {endpoint} twice")]
    DuplicateEndpoint { endpoint: Endpoint },
    /// A controller has more than `KEYS_PER_CONTROLLER_MAX` keys, or one that is larger than `KEY_BYTES_MAX`.
    #[error("controller {id} has too many keys, or one that is too large")]
    TooManyKeys { id: ControllerId },
    /// A controller is listed both as a member and as removed.
    #[error("the list names controller {id} both as a member and as retired")]
    RetiredListed { id: ControllerId },
    /// There is no voter set, or one of them is empty.
    #[error("the list has no voters")]
    NoVoters,
    /// A voter is not listed, or the role of a controller contradicts the voter sets.
    #[error("the voter sets of the list contradict the role of controller {id}")]
    RoleMismatch { id: ControllerId },
    /// The list has more than [`VOTER_SETS_MAX`] voter sets.
    #[error("the list has {count} sets of voters, the limit is {VOTER_SETS_MAX}")]
    TooManyVoterSets {
        /// Number of voter sets.
        count: usize,
    },
    /// The version of the previous list is not lower.
    #[error("the previous version that the list states is not lower than its own")]
    BadPredecessor,
    /// A membership change removes several controllers at once, which no request of an operator does.
    #[error("the change removes {count} controllers at once, but a request removes at most one")]
    RetiresSeveral {
        /// Number of removed controllers.
        count: usize,
    },
}

impl Defect {
    /// Stable code: the `reason` in metrics, logs and negative acknowledgements. New ones are added; existing ones
    /// never change.
    pub fn code(&self) -> &'static str {
        self.into()
    }
}
