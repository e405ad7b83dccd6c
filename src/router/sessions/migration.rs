//! Decides which controllers are good enough to connect to, or to leave the current one for. Nothing here does I/O.
//!
//! An *outsider* is a controller that the router's held list does not name. A session that wants a better controller
//! searches with a `Requirement`, and stays open meanwhile.

use super::connect::OpenSession;
use crate::candidates::KnownControllers;

/// What a session has to offer to be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    /// Any session is accepted. The router needs a session, or the current controller has asked it to leave.
    Any,
    /// A controller whose lists the router could adopt. `second_opinions` uses this to ask a further controller for its
    /// list.
    List,
    /// A member of the held list with leader contact. The current controller has leader contact but is not a member.
    Member,
    /// Such a member in the zone of the router. The current controller is good, but in another zone.
    Near,
    /// A controller with leader contact. The current one has none.
    Leader {
        /// Whether a member without leader contact is accepted too, because the current controller is not a member.
        or_member: bool,
    },
    /// A controller whose list the router accepts. The current one offers no such list.
    UsableList {
        /// Whether the current controller has leader contact. If it has, the next one needs leader contact too. If it
        /// has none, leader contact alone is reason enough to move.
        has_leader: bool,
    },
}

/// The properties of a controller that requirements refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PeerStatus {
    /// Whether the held list names the controller.
    pub(super) member: bool,
    /// Whether it belongs to another cluster than the router.
    pub(super) foreign: bool,
    /// Whether it has recent contact with a leader.
    pub(super) sees_leader: bool,
    /// Whether its protocol has lists that can replace the held one.
    pub(super) has_lists: bool,
    /// Whether it offers no list that the router accepts.
    pub(super) flawed: bool,
}

impl PeerStatus {
    pub(super) fn of(live: &OpenSession, known: &KnownControllers) -> Self {
        let peer = &live.peer;
        Self {
            member: peer.id.is_some_and(|id| known.is_member(peer.cluster, id)),
            foreign: known.is_foreign(peer.cluster),
            sees_leader: live.sees_leader,
            has_lists: peer.protocol.has_versioned_lists(),
            flawed: live.flaw.is_some(),
        }
    }
}

impl Requirement {
    /// Whether a controller meets the requirement. Except for `Any` and `List`, a requirement accepts only a controller
    /// that is better than the current one in some respect.
    pub(super) const fn accepts(self, found: PeerStatus) -> bool {
        let is_good_member = found.member && !found.flawed;
        let has_usable_list = found.has_lists && !found.foreign && !found.flawed;
        let has_own_leader = found.sees_leader && !found.foreign;
        match self {
            Self::Any => true,
            Self::List => has_usable_list,
            // The zone is not tested here, because a search for `Near` tries only controllers in the router's zone.
            Self::Member | Self::Near => is_good_member && has_own_leader,
            Self::Leader { or_member } => has_own_leader || (or_member && is_good_member),
            Self::UsableList { has_leader: true } => has_usable_list && has_own_leader,
            Self::UsableList { has_leader: false } => has_usable_list || has_own_leader,
        }
    }

    /// The requirement for leaving a controller that is not a member.
    pub(super) const fn instead_of_outsider(sees_leader: bool) -> Self {
        if sees_leader {
            Self::Member
        } else {
            Self::Leader { or_member: true }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_only_to_a_better_session() {
        let standing = |member, foreign, sees_leader| PeerStatus {
            member,
            foreign,
            sees_leader,
            has_lists: true,
            flawed: false,
        };
        let (follower, cut_off) = (standing(true, false, true), standing(true, false, false));
        let (outsider, foreigner) = (standing(false, false, true), standing(false, true, true));
        for (wanted, accepted) in [
            (Requirement::Any, [true, true, true, true]),
            (Requirement::List, [true, true, true, false]),
            (Requirement::Member, [true, false, false, false]),
            (Requirement::Leader { or_member: true }, [true, true, true, false]),
            (Requirement::Leader { or_member: false }, [true, false, true, false]),
        ] {
            let found = [follower, cut_off, outsider, foreigner];
            assert_eq!(found.map(|found| wanted.accepts(found)), accepted, "{wanted:?}");
        }
    }
}
