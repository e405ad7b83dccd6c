//! The members of a cluster: their records, and which of them vote. `membership_change` plans safe changes.
//!
//! A *joint change* is Raft's step between two sets of voters, in which both sets count. The membership also carries
//! the servers of the services, filed under the members, so a change of those servers is a membership entry too.

mod links;
mod numbering;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::numbering::{MEMBER_ID_MAX, next_id};
use super::services::Services;
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ControllerId, ControllerName, Incarnation, Zone};

/// A controller's role in Raft. Learners serve routers like voters do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Votes in elections and counts towards the quorum.
    Voter,
    /// Receives the log and serves routers, but has no vote.
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
        })
    }
}

/// A public key of a controller, reserved for future use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey {
    /// Algorithm and use of the key.
    pub scheme: u32,
    /// The key, encoded as its scheme defines.
    pub bytes: Vec<u8>,
}

/// A controller's record in the membership entries, with its addresses for peers, operators and routers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Member {
    /// Raft node id.
    pub id: ControllerId,
    /// Human-readable name, unique in the cluster.
    pub name: ControllerName,
    /// Random id of its data directory. A wiped directory gets a new one.
    pub incarnation: Incarnation,
    /// Addresses for other controllers, in order of preference. While an address changes, the old one stays first until
    /// the new one is confirmed.
    pub peer: Vec<Endpoint>,
    /// Addresses for routers.
    pub router: Vec<Endpoint>,
    /// Addresses for operators.
    pub admin: Vec<Endpoint>,
    /// Reserved for future use.
    #[serde(skip)]
    pub keys: Vec<PublicKey>,
    /// Where the controller runs. The leader copies this from the controller's configuration, from feature level 6 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

impl Member {
    /// All its addresses, of every kind.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.peer.iter().chain(&self.router).chain(&self.admin)
    }
}

/// Raft's membership: the record of every member, and one voter set, or two during a joint change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    voter_sets: Vec<BTreeSet<ControllerId>>,
    members: BTreeMap<ControllerId, Member>,
    services: Services,
}

impl Membership {
    /// Builds a membership from Raft's voter sets and the members' records.
    pub fn new(voter_sets: Vec<BTreeSet<ControllerId>>, members: impl IntoIterator<Item = Member>) -> Self {
        Self {
            voter_sets,
            members: members.into_iter().map(|member| (member.id, member)).collect(),
            services: Services::default(),
        }
    }

    /// Replaces the services. The services of controllers that are no members are left out.
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        let services = services.among(|id| self.members.contains_key(&id));
        Self { services, ..self }
    }

    /// The members' services, from feature level 7 on.
    pub const fn services(&self) -> &Services {
        &self.services
    }

    /// Whether no membership entry has been applied yet. That means unknown, not empty.
    pub fn is_blank(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether a joint change is in progress, which needs majorities of both voter sets.
    pub fn is_joint(&self) -> bool {
        self.voter_sets.len() > 1
    }

    /// All members, ordered by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The member with this id.
    pub fn member(&self, id: ControllerId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// One voter set, or two during a joint change.
    pub fn voter_sets(&self) -> &[BTreeSet<ControllerId>] {
        &self.voter_sets
    }

    /// The ids in all voter sets.
    pub fn voters(&self) -> BTreeSet<ControllerId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    /// A member's role. During a joint change, the voters of both sets are voters.
    pub fn role(&self, id: ControllerId) -> Role {
        if self.voter_sets.iter().any(|set| set.contains(&id)) {
            Role::Voter
        } else {
            Role::Learner
        }
    }

    /// Number of members that the next membership does not contain.
    pub fn removed_by(&self, next: &Self) -> usize {
        self.members.keys().filter(|id| !next.members.contains_key(*id)).count()
    }

    /// Number of further voters that may fail before the cluster cannot write, given the `live` ones. With two voter
    /// sets, the smaller number counts.
    pub fn failure_tolerance(&self, live: &BTreeSet<ControllerId>) -> usize {
        let spare_voters = self
            .voter_sets
            .iter()
            .map(|set| set.intersection(live).count().saturating_sub(majority(set.len())));
        spare_voters.min().unwrap_or(0)
    }

    /// Whether the removal of the controller `of` is confirmed. `says` are the controllers that report that removal.
    /// They must be a majority of the other voters in each voter set, because a single controller could be wrong or
    /// lie.
    pub fn confirms_removal(&self, of: ControllerId, says: &BTreeSet<ControllerId>) -> bool {
        !self.voter_sets.is_empty()
            && self.voter_sets.iter().all(|set| {
                let others: BTreeSet<_> = set.iter().copied().filter(|id| *id != of).collect();
                !others.is_empty() && shortfall(&others, says).is_none()
            })
    }

    pub(crate) fn with_member(&self, member: Member) -> Self {
        let mut next = self.clone();
        next.members.insert(member.id, member);
        next
    }

    /// Removes a member's record and its services. The voter sets stay as they are.
    pub(crate) fn without_member(&self, id: ControllerId) -> Self {
        let mut next = self.clone();
        next.members.remove(&id);
        next.with_services(self.services.clone())
    }

    pub(crate) fn with_voter_sets(&self, voter_sets: Vec<BTreeSet<ControllerId>>) -> Self {
        Self {
            voter_sets,
            ..self.clone()
        }
    }
}

/// Checks whether `counted` contains a majority of a voter set. If not, it returns how many voters are needed, and how
/// many were found.
pub(crate) fn shortfall(set: &BTreeSet<ControllerId>, counted: &BTreeSet<ControllerId>) -> Option<(usize, usize)> {
    let needed = majority(set.len());
    let found = set.intersection(counted).count();
    (found < needed).then_some((needed, found))
}

/// The smallest number that is more than half of the voters.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_the_other_voters_confirms_a_removal() {
        let ids = |ids: &[u64]| {
            ids.iter()
                .filter_map(|id| ControllerId::new(*id))
                .collect::<BTreeSet<_>>()
        };
        let confirmed = |sets: &[&[u64]], of: u64, says: &[u64]| {
            let membership = Membership::new(sets.iter().map(|set| ids(set)).collect(), []);
            membership.confirms_removal(ControllerId::new(of).unwrap(), &ids(says))
        };
        assert!(confirmed(&[&[1, 2, 3]], 3, &[1, 2]) && confirmed(&[&[1, 2]], 2, &[1]));
        assert!(!confirmed(&[&[1, 2, 3]], 3, &[1]), "one of the two may lie");
        assert!(confirmed(&[&[1, 2, 3, 4, 5]], 5, &[1, 2, 3]) && !confirmed(&[&[1, 2, 3, 4, 5]], 5, &[1, 2]));
        assert!(confirmed(&[&[1, 2, 3]], 9, &[1, 2]), "learners can be removed too");
        assert!(
            !confirmed(&[&[1, 2, 3], &[1, 4, 5]], 3, &[1, 2]),
            "a joint change needs both sets"
        );
        assert!(
            !confirmed(&[&[1]], 1, &[]) && !confirmed(&[], 1, &[2]),
            "there are no other voters"
        );
    }

    #[test]
    fn failure_tolerance_considers_failed_voters() {
        let ids = |ids: &[u64]| {
            ids.iter()
                .filter_map(|id| ControllerId::new(*id))
                .collect::<BTreeSet<_>>()
        };
        let of = |sets: &[&[u64]], live: &[u64]| {
            Membership::new(sets.iter().map(|set| ids(set)).collect(), []).failure_tolerance(&ids(live))
        };
        assert_eq!(of(&[&[1, 2, 3]], &[1, 2, 3]), 1);
        assert_eq!(of(&[&[1, 2, 3]], &[1, 2]), 0);
        assert_eq!(of(&[&[1, 2, 3]], &[1]), 0);
        assert_eq!(of(&[&[1, 2, 3, 4, 5]], &[1, 2, 3, 4, 5]), 2);
        assert_eq!(
            of(&[&[1, 2, 3], &[1, 2]], &[1, 2, 3]),
            0,
            "a joint change needs both sets"
        );
        assert_eq!(of(&[&[1]], &[1, 9]), 0, "learners do not count");
        assert_eq!(of(&[], &[]), 0);
    }
}
