//! The list of controllers that routers hold. It has a version, is ordered by id, and cannot be empty.
//!
//! A [`ControllerList`] is either derived from an applied membership entry ([`ControllerList::derive`]), or converted
//! from an [`OfferedList`], which validates all received values. Encodings are defined elsewhere, and
//! `acceptance` decides whether a list may replace another one.
#![warn(missing_docs)]

mod catalog;
mod defect;
mod derivation;
mod offered;
mod version;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::catalog::{Backend, Catalog};
pub use self::defect::Defect;
pub use self::derivation::{AppliedFacts, ListState};
pub use self::offered::{OfferedController, OfferedList};
pub use self::version::{Digest, DigestScheme, Epoch, ListVersion};
use super::membership::{PublicKey, Role};
use super::services::Services;
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ClusterId, ControllerId, ControllerName, Incarnation, RecoveryId, Zone};

/// Most controllers in a list. During a joint change, the list contains the members of both configurations.
pub const CONTROLLERS_MAX: usize = 64;
/// Most voter sets: two during a joint change.
pub const VOTER_SETS_MAX: usize = 2;
/// Most endpoints of one controller.
pub const ENDPOINTS_PER_CONTROLLER_MAX: usize = 8;
/// Largest encoded list in bytes. `membership_change::plan` rejects changes that would exceed it.
pub const LIST_BYTES_MAX: usize = 192 * 1024;
/// Most public keys of one controller or router.
pub const KEYS_PER_CONTROLLER_MAX: usize = 4;
/// Longest public key in bytes.
pub const KEY_BYTES_MAX: usize = 1024;

/// A controller as routers know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListedController {
    /// Raft node id.
    pub id: ControllerId,
    /// Human-readable name.
    pub name: ControllerName,
    /// Voter or learner.
    pub role: Role,
    /// Addresses of its router service in order of preference: 1 to [`ENDPOINTS_PER_CONTROLLER_MAX`].
    pub endpoints: Vec<Endpoint>,
    /// Random id of its data directory. A wiped directory gets a new one.
    pub incarnation: Incarnation,
    /// Reserved for future use.
    #[serde(skip)]
    pub keys: Vec<PublicKey>,
    /// Where the controller runs. Routers of the same zone prefer it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

/// Identifies a cluster and its epoch. It comes from the log only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// Generated when the cluster is bootstrapped.
    pub cluster: ClusterId,
    /// Increases with each recovery of the cluster.
    pub epoch: Epoch,
    /// The recovery that began the epoch; `None` if the cluster was never recovered.
    pub recovery: Option<RecoveryId>,
}

/// The controllers of a cluster at one version, ordered by id. There is always at least one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ControllerList {
    identity: ClusterIdentity,
    version: ListVersion,
    term: u64,
    controllers: Vec<ListedController>,
    voter_sets: Vec<BTreeSet<ControllerId>>,
    retired: BTreeSet<ControllerId>,
    predecessor: Option<ListVersion>,
    #[serde(skip_serializing_if = "Services::is_empty")]
    services: Box<Services>,
    #[serde(skip_serializing_if = "Catalog::is_empty")]
    kept_services: Box<Catalog>,
}

impl ControllerList {
    /// Cluster, epoch and recovery.
    pub const fn identity(&self) -> ClusterIdentity {
        self.identity
    }

    /// Version of the list, which orders the lists of a cluster.
    pub const fn version(&self) -> ListVersion {
        self.version
    }

    /// Raft term of the membership entry.
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// The controllers, ordered by id. There is at least one.
    pub fn controllers(&self) -> &[ListedController] {
        &self.controllers
    }

    /// The controller with this id.
    pub fn get(&self, id: ControllerId) -> Option<&ListedController> {
        self.controllers.iter().find(|controller| controller.id == id)
    }

    /// Raft's voter sets: one, or two during a joint change.
    pub fn voter_sets(&self) -> &[BTreeSet<ControllerId>] {
        &self.voter_sets
    }

    /// All voters, including those of both sets during a joint change.
    pub fn voters(&self) -> BTreeSet<ControllerId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    /// The only voter, if there is only one.
    pub fn sole_voter(&self) -> Option<ControllerId> {
        let voters = self.voters();
        if voters.len() == 1 {
            voters.first().copied()
        } else {
            None
        }
    }

    /// Ids of removed controllers, which are never used again.
    pub const fn retired(&self) -> &BTreeSet<ControllerId> {
        &self.retired
    }

    /// Version of the previous list, if there was one.
    pub const fn predecessor(&self) -> Option<ListVersion> {
        self.predecessor
    }

    /// The services as the cluster published them. Code that routes clients uses [`Catalog::of`] instead, which adds
    /// the kept services.
    pub const fn services(&self) -> &Services {
        &self.services
    }

    /// The last addresses of the services that an earlier list had, and that this list lacks although no operator has
    /// retired them. Only a router has any. They are never encoded or signed.
    pub const fn kept_services(&self) -> &Catalog {
        &self.kept_services
    }

    /// Adds the decoded services. They are no part of [`OfferedList`], so that they never decide whether a list is adopted.
    #[must_use]
    pub fn with_services(self, services: &Services) -> Self {
        let services = services.published().among(|id| self.get(id).is_some()).into();
        Self { services, ..self }
    }

    /// Replaces the kept services by those of `services` that the list neither has nor retires.
    #[must_use]
    pub fn keeping(self, services: Catalog) -> Self {
        let kept_services = services.missing_in(&self).into();
        Self { kept_services, ..self }
    }

    /// Returns the list as a router holds it after the list `before`. It keeps the last addresses of every service that
    /// it has lost, which is promise P13.
    #[must_use]
    pub fn after(self, before: &Self) -> Self {
        if before.identity.cluster == self.identity.cluster {
            self.keeping(Catalog::of(before))
        } else {
            self
        }
    }

    /// Checks all invariants of the type.
    fn check(self) -> Result<Self, Defect> {
        self.check_version()?;
        if self.controllers.is_empty() {
            return Err(Defect::Empty);
        }
        if self.controllers.len() > CONTROLLERS_MAX {
            return Err(Defect::TooManyControllers {
                count: self.controllers.len(),
            });
        }
        let mut names = BTreeSet::new();
        let mut endpoints = BTreeSet::new();
        let mut previous = None;
        for controller in &self.controllers {
            let id = controller.id;
            // Both constructors order the controllers by id, so an id that does not rise is a duplicate.
            if previous >= Some(id) {
                return Err(Defect::DuplicateController { id });
            }
            previous = Some(id);
            if !names.insert(&controller.name) {
                return Err(Defect::DuplicateName {
                    name: controller.name.clone(),
                });
            }
            if controller.endpoints.is_empty() {
                return Err(Defect::NoEndpoints { id });
            }
            if controller.endpoints.len() > ENDPOINTS_PER_CONTROLLER_MAX {
                return Err(Defect::TooManyEndpoints {
                    id,
                    count: controller.endpoints.len(),
                });
            }
            for endpoint in &controller.endpoints {
                if !endpoints.insert(endpoint.place()) {
                    return Err(Defect::DuplicateEndpoint {
                        endpoint: endpoint.clone(),
                    });
                }
            }
            if controller.keys.len() > KEYS_PER_CONTROLLER_MAX
                || controller.keys.iter().any(|key| key.bytes.len() > KEY_BYTES_MAX)
            {
                return Err(Defect::TooManyKeys { id });
            }
            if self.retired.contains(&id) {
                return Err(Defect::RetiredListed { id });
            }
        }
        self.check_voters()?;
        Ok(self)
    }

    /// Checks that the version is valid and higher than that of the previous list.
    fn check_version(&self) -> Result<(), Defect> {
        if self.version.index == 0 || self.version.epoch != self.identity.epoch {
            return Err(Defect::NoVersion);
        }
        match self.predecessor {
            Some(before) if before.index == 0 || before >= self.version => Err(Defect::BadPredecessor),
            _ => Ok(()),
        }
    }

    /// Checks that the voter sets contain exactly the controllers with the role of a voter.
    fn check_voters(&self) -> Result<(), Defect> {
        if self.voter_sets.is_empty() || self.voter_sets.iter().any(BTreeSet::is_empty) {
            return Err(Defect::NoVoters);
        }
        if self.voter_sets.len() > VOTER_SETS_MAX {
            return Err(Defect::TooManyVoterSets {
                count: self.voter_sets.len(),
            });
        }
        let voters = self.voters();
        let as_voters: BTreeSet<_> = self
            .controllers
            .iter()
            .filter(|controller| controller.role == Role::Voter)
            .map(|controller| controller.id)
            .collect();
        match voters.symmetric_difference(&as_voters).next() {
            Some(id) => Err(Defect::RoleMismatch { id: *id }),
            None => Ok(()),
        }
    }
}
