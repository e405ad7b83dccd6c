//! Derives the list of controllers from the committed membership. No controller builds a list in any other way.

use std::collections::BTreeSet;

use super::{ClusterIdentity, ControllerList, Defect, ListVersion, ListedController};
use crate::identity::ids::ControllerId;
use crate::list::membership::{Member, Membership, Role};

/// A controller's own list, which may be unknown. An unknown list is not empty: it is not sent at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListState {
    /// No membership entry, or no cluster identity, has been applied yet.
    Unknown,
    /// The list of the applied membership.
    Known(ControllerList),
}

/// The applied state that a list is derived from, besides the membership itself.
#[derive(Debug, Clone, Copy)]
pub struct AppliedFacts<'a> {
    /// The cluster's identity; `None` before its founding entry is applied.
    pub identity: Option<&'a ClusterIdentity>,
    /// Term of the membership entry.
    pub term: u64,
    /// Index of the membership entry.
    pub log_index: u64,
    /// Ids of all present and former members.
    pub used_ids: &'a BTreeSet<ControllerId>,
    /// Log index of the previous membership entry; `None` if there was none.
    pub previous_log_index: Option<u64>,
}

impl ControllerList {
    /// Derives the list from an applied membership entry. During a joint change, the list contains the members of both
    /// configurations.
    ///
    /// # Errors
    /// Returns [`Defect`] if routers would reject the list. Then the last valid list stays published.
    /// `membership_change::plan` prevents that such a membership is proposed.
    pub fn derive(membership: &Membership, applied: AppliedFacts<'_>) -> Result<ListState, Defect> {
        let Some(identity) = applied.identity else {
            return Ok(ListState::Unknown);
        };
        if membership.is_blank() {
            return Ok(ListState::Unknown);
        }
        let members = membership.members();
        let list = Self {
            identity: *identity,
            version: ListVersion::at(identity.epoch, applied.log_index),
            term: applied.term,
            controllers: members
                .map(|member| ListedController::of(member, membership.role(member.id)))
                .collect(),
            voter_sets: membership.voter_sets().to_vec(),
            retired: applied
                .used_ids
                .iter()
                .copied()
                .filter(|id| membership.member(*id).is_none())
                .collect(),
            predecessor: applied
                .previous_log_index
                .map(|index| ListVersion::at(identity.epoch, index)),
            services: membership.services().published().into(),
            kept_services: Box::default(),
        };
        list.check().map(ListState::Known)
    }
}

impl ListedController {
    fn of(member: &Member, role: Role) -> Self {
        Self {
            id: member.id,
            name: member.name.clone(),
            role,
            endpoints: member.router.clone(),
            incarnation: member.incarnation,
            keys: member.keys.clone(),
            zone: member.zone.clone(),
        }
    }
}
