//! Reasons to reject a membership change. A member's record is its `Member`, with its id, name and addresses.

use super::CAUGHT_UP_LAG_ENTRIES_MAX;
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ControllerId, ControllerName};
use crate::list::acceptance;
use crate::list::controller_list::{CONTROLLERS_MAX, Defect, ENDPOINTS_PER_CONTROLLER_MAX};
use crate::list::membership::MEMBER_ID_MAX;
use crate::list::services::{RETIRED_SERVICES_MAX, ServiceName};

/// Why a membership change is rejected. Nothing was proposed then.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Refusal {
    /// The controller is not a member.
    #[error("controller {id} is not a member")]
    NotAMember { id: ControllerId },
    /// The id belongs to a present or former member.
    #[error("controller id {id} was used before and is never used again")]
    IdUsed { id: ControllerId },
    /// The id is above [`MEMBER_ID_MAX`].
    #[error("controller id {id} is too high for a new member, the limit is {MEMBER_ID_MAX}")]
    IdTooHigh { id: ControllerId },
    /// A member already uses this data directory.
    #[error("that controller is already a member, as controller {id}")]
    AlreadyMember {
        /// The id of that member.
        id: ControllerId,
    },
    /// Another member has the name.
    #[error("the name {name} is taken by controller {by}")]
    NameTaken {
        name: ControllerName,
        /// The member with that name.
        by: ControllerId,
    },
    /// Another member has the endpoint, or the record contains it twice.
    #[error("the endpoint {endpoint} is taken by controller {by}")]
    EndpointTaken {
        endpoint: Endpoint,
        /// The member with that endpoint.
        by: ControllerId,
    },
    /// The record has no address of this kind.
    #[error("controller {id} would have no {kind} address")]
    NoEndpoint {
        id: ControllerId,
        /// `peer`, `router` or `admin`.
        kind: &'static str,
    },
    /// The record has more than [`ENDPOINTS_PER_CONTROLLER_MAX`] addresses of one kind.
    #[error("controller {id} would have {count} {kind} addresses, the limit is {ENDPOINTS_PER_CONTROLLER_MAX}")]
    TooManyEndpoints {
        id: ControllerId,
        /// `peer`, `router` or `admin`.
        kind: &'static str,
        count: usize,
    },
    /// The controller is already a voter.
    #[error("controller {id} is already a voter")]
    AlreadyVoter { id: ControllerId },
    /// The controller is already a learner.
    #[error("controller {id} is already a learner")]
    AlreadyLearner { id: ControllerId },
    /// The learner has not caught up with the log, or the leader has had no recent contact with it.
    #[error(
        "controller {id} lags by {} entries, {CAUGHT_UP_LAG_ENTRIES_MAX} is the limit for a promotion",
        lag_entries.map_or_else(|| "an unknown number of".to_owned(), |lag| lag.to_string())
    )]
    NotCaughtUp {
        id: ControllerId,
        /// Number of missing log entries; `None` if the leader does not know it.
        lag_entries: Option<u64>,
    },
    /// The controller is the only voter.
    #[error("controller {id} is the last voter: a cluster without voters can never write again")]
    LastVoter { id: ControllerId },
    /// Too few voters of the new membership are live and have caught up.
    #[error("the cluster needs {needed} voters that are live and caught up, but this would leave only {live}")]
    LosesQuorum {
        /// Size of a majority of the voter set.
        needed: usize,
        /// Number of voters in that set that are live and have caught up.
        live: usize,
    },
    /// The change requires another leader, and no other voter can take over.
    #[error("controller {id} is the leader, and no other voter is live and caught up")]
    NoSuccessor { id: ControllerId },
    /// Another change is in progress.
    #[error("another membership change is in progress")]
    ChangeInProgress,
    /// The cluster has [`CONTROLLERS_MAX`] members.
    #[error("the cluster has {CONTROLLERS_MAX} controllers, which is its limit")]
    TooManyControllers,
    /// The member already has the requested addresses.
    #[error("controller {id} already has these addresses")]
    NothingToChange { id: ControllerId },
    /// The new membership would produce an invalid controller list.
    #[error("the change would produce an invalid controller list: {0}")]
    DefectiveList(#[from] Defect),
    /// Routers would reject the list of the new membership.
    #[error("routers would reject the resulting controller list: {0}")]
    RefusedList(#[source] acceptance::Refusal),
    /// A service that is not retired would have no address, or only those of drained members.
    #[error("the service {service} would lose its last address in service")]
    LastAddress { service: ServiceName },
    /// [`RETIRED_SERVICES_MAX`] services are retired.
    #[error("{RETIRED_SERVICES_MAX} services are retired, which is the limit")]
    TooManyRetiredServices,
}

impl Refusal {
    /// Stable code for programs. New ones are added; existing ones never change.
    pub fn code(&self) -> &'static str {
        self.into()
    }

    /// What the operator can do. The cluster did not change in any case.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::NotAMember { .. } => "`pilothouse cluster members` shows the members",
            Self::IdUsed { .. } | Self::IdTooHigh { .. } => {
                "over TLS: give it a certificate for the next free id, which `pilothouse cluster status` shows, and start \
                 it again; over plain text `pilothouse cluster add` chooses one"
            }
            Self::AlreadyMember { .. } => {
                "nothing to do if this is the right controller; otherwise pass the new controller's address to --peer"
            }
            Self::NameTaken { .. } => "give the new controller another name in its configuration, and start it again",
            Self::EndpointTaken { .. } => {
                "check the id and the address, because each controller needs its own; if the other controller has left \
                 that address, change its address first"
            }
            Self::NoEndpoint { .. } => "give at least one address of this kind",
            Self::TooManyEndpoints { .. } => {
                "use fewer; the old addresses also count while addresses change, so replace fewer at a time"
            }
            Self::AlreadyVoter { .. } | Self::AlreadyLearner { .. } => {
                "nothing has to be done; `pilothouse cluster members` shows the voters"
            }
            Self::NotCaughtUp { .. } => {
                "use --wait, or try again when `pilothouse cluster status` shows that it has caught up"
            }
            Self::LastVoter { .. } => "promote another controller first",
            Self::LosesQuorum { .. } => {
                "first start or undrain the other voters, and wait until `pilothouse cluster status` shows that \
                 they have caught up"
            }
            Self::NoSuccessor { .. } => "bring another voter back first, and wait until it has caught up",
            Self::ChangeInProgress => "wait until `pilothouse cluster status` shows one voter set",
            Self::TooManyControllers => "remove one that is not needed with `pilothouse cluster remove` first",
            Self::NothingToChange { .. } => {
                "nothing has to be done; `pilothouse cluster members` shows the addresses of every member"
            }
            Self::DefectiveList(_) => "correct that controller's configuration, restart it, and repeat the command",
            Self::LastAddress { .. } => {
                "first give it a server on another host with `pilothouse cluster services set`, \
                 or end it with `pilothouse cluster services remove NAME`; to \
                 continue anyway, add --accept-risk strand-routers"
            }
            Self::TooManyRetiredServices => {
                "run `pilothouse cluster services unretire NAME` for an old one that no controller has any more"
            }
            Self::RefusedList(_) => {
                "look at the leader's log and at the versions in `pilothouse cluster members`, and repeat the command"
            }
        }
    }
}
