//! Decoded lists, and their conversion to a valid [`ControllerList`].

use std::collections::BTreeSet;

use super::{
    CONTROLLERS_MAX, ClusterIdentity, ControllerList, Defect, ENDPOINTS_PER_CONTROLLER_MAX, ListVersion,
    ListedController,
};
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ControllerId, ControllerName, Incarnation};
use crate::list::membership::{PublicKey, Role};

/// A decoded list that is not validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferedList {
    /// Cluster, epoch and recovery; `None` if a required part is missing.
    pub identity: Option<ClusterIdentity>,
    /// Version; `None` if it is missing.
    pub version: Option<ListVersion>,
    /// Raft term of the membership entry.
    pub term: u64,
    /// The controllers in the order of the sender.
    pub controllers: Vec<OfferedController>,
    /// Ids of the voters: one set, or two during a joint change.
    pub voter_sets: Vec<Vec<u64>>,
    /// Ids of removed controllers.
    pub retired: Vec<u64>,
    /// Version of the previous list.
    pub predecessor: Option<ListVersion>,
}

/// A decoded controller that is not validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferedController {
    /// Raft node id; 0 if it is missing.
    pub id: u64,
    /// Name; may be malformed.
    pub name: String,
    /// Role; `None` if it is missing or this build does not know it.
    pub role: Option<Role>,
    /// Endpoints; may be malformed.
    pub endpoints: Vec<String>,
    /// Incarnation; `None` if it is missing.
    pub incarnation: Option<Incarnation>,
    /// Public keys; may exceed the limits.
    pub keys: Vec<PublicKey>,
    /// Zone; may be empty or malformed.
    pub zone: String,
}

impl TryFrom<OfferedList> for ControllerList {
    type Error = Defect;

    fn try_from(offered: OfferedList) -> Result<Self, Self::Error> {
        // The numbers are checked before anything is parsed, so that a hostile list does not cause much work.
        if offered.controllers.is_empty() {
            return Err(Defect::Empty);
        }
        if offered.controllers.len() > CONTROLLERS_MAX {
            return Err(Defect::TooManyControllers {
                count: offered.controllers.len(),
            });
        }
        let identity = offered.identity.ok_or(Defect::NoIdentity)?;
        let version = offered
            .version
            .filter(|version| version.epoch == identity.epoch)
            .ok_or(Defect::NoVersion)?;
        let mut controllers = offered
            .controllers
            .into_iter()
            .map(ListedController::try_from)
            .collect::<Result<Vec<_>, _>>()?;
        controllers.sort_by_key(|controller| controller.id);
        Self {
            identity,
            version,
            term: offered.term,
            controllers,
            voter_sets: offered
                .voter_sets
                .into_iter()
                .map(parse_ids)
                .collect::<Result<_, _>>()?,
            retired: parse_ids(offered.retired)?,
            predecessor: offered.predecessor,
            // The services never decide whether a list is valid. `with_services` and `keeping` add them later.
            services: Default::default(),
            kept_services: Default::default(),
        }
        .check()
    }
}

fn parse_ids(ids: Vec<u64>) -> Result<BTreeSet<ControllerId>, Defect> {
    ids.into_iter()
        .map(|id| ControllerId::new(id).ok_or(Defect::NoId))
        .collect()
}

impl TryFrom<OfferedController> for ListedController {
    type Error = Defect;

    fn try_from(offered: OfferedController) -> Result<Self, Self::Error> {
        let id = ControllerId::new(offered.id).ok_or(Defect::NoId)?;
        if offered.endpoints.len() > ENDPOINTS_PER_CONTROLLER_MAX {
            return Err(Defect::TooManyEndpoints {
                id,
                count: offered.endpoints.len(),
            });
        }
        Ok(Self {
            id,
            name: ControllerName::new(offered.name).map_err(|reason| Defect::BadName { id, reason })?,
            role: offered.role.ok_or(Defect::NoRole { id })?,
            endpoints: parse_endpoints(id, &offered.endpoints)?,
            incarnation: offered.incarnation.ok_or(Defect::NoIncarnation { id })?,
            keys: offered.keys,
            // A zone is only a preference, so a malformed one must not cost the list.
            zone: offered.zone.parse().ok(),
        })
    }
}

fn parse_endpoints(id: ControllerId, texts: &[String]) -> Result<Vec<Endpoint>, Defect> {
    texts
        .iter()
        .map(|text| text.parse().map_err(|reason| Defect::BadEndpoint { id, reason }))
        .collect()
}
