//! What a router holds: the list in use, the floor below which it rejects lists, and what it reports about both.
//!
//! A *sole voter* is the only voter of a cluster. If a cluster shrinks to a sole voter, that voter's lists *inherit*
//! the rank of the earlier lists. A list is *cosigned* if it has the highest rank without inheriting it. That takes the
//! signatures of a majority of its voters, and of at least two controllers.
//!
//! Terms: rank in `domain/list/endorsement.rs`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ClusterId, ControllerId, RecoveryId};
use crate::list::controller_list::{ControllerList, Digest, ListVersion};
use crate::list::endorsement::{Rank, SIGNERS_MIN};

/// The highest rank that was ever adopted, and the highest version within that rank. It is stored in its own file, so
/// that it survives the loss of the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Floor {
    /// Lists of a lower rank are rejected, whatever their version.
    pub rank: Rank,
    /// Lists of the same rank with a lower version are rejected.
    pub version: ListVersion,
    /// The only voter of the list at the floor, if it had only one. Its signature alone is enough for the next list.
    pub sole_voter: Option<ControllerId>,
    /// The recovery that began the epoch of the floor; `None` if the cluster was never recovered.
    pub recovery: Option<RecoveryId>,
    /// Digest of the list at the floor.
    pub digest: Digest,
}

/// The state that an offer is compared with.
#[derive(Debug, Clone, Default)]
pub struct Held {
    /// The cluster that the router belongs to; `None` before the first list, or after `router trust`.
    pub cluster: Option<ClusterId>,
    /// Offers below the floor are rejected. `None` rejects nothing, but the held list counts as a floor too.
    pub floor: Option<Floor>,
    /// The list in use.
    pub list: Option<HeldList>,
    /// Whether a member of the held list currently responds.
    pub member_answers: bool,
    /// Controllers that the router considers removed from the cluster. The held list alone may not prove a removal.
    pub retired: BTreeSet<ControllerId>,
    /// Additional addresses from protocol 1 offers.
    pub hints: BTreeSet<Endpoint>,
    /// The latest time that the router knows from its clock and its disk, in seconds since 1970. Lists with a much
    /// later epoch are rejected. `None` disables this check.
    pub latest_time_s: Option<u64>,
    /// The last list that two controllers signed; `None` if there was none.
    pub cosigned: Option<Cosigned>,
}

/// What a router keeps of the last list that two controllers signed.
///
/// A list that a sole voter signs alone continues that list, but changes nothing here. That voter may be lying, after
/// it has replayed how the cluster once shrank.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cosigned {
    /// The version of that list. A later list that two controllers signed replaces any list that one signed alone.
    pub version: ListVersion,
    /// Removed controllers. Their signatures do not count.
    pub retired: BTreeSet<ControllerId>,
}

impl Cosigned {
    /// The arguments are the fields, in their order.
    pub const fn new(version: ListVersion, retired: BTreeSet<ControllerId>) -> Self {
        Self { version, retired }
    }

    /// Returns what the router keeps after it has adopted a list. `before` stays unless that list is cosigned. If
    /// `before` is `None`, as after the loss of its file, any list of the highest rank is taken.
    pub fn after(before: Option<Self>, adopted: &HeldList) -> Option<Self> {
        if adopted.rank < Rank::Majority || (before.is_some() && !adopted.is_cosigned()) {
            return before;
        }
        let mut retired = before.map(|before| before.retired).unwrap_or_default();
        retired.retain(|id| adopted.list.get(*id).is_none());
        retired.extend(adopted.list.retired());
        Some(Self::new(adopted.list.version(), retired))
    }

    /// Whether `list` replaces the list at `floor`, even if its version is lower. That is so if two controllers signed
    /// `list`, and only one signed the list at the floor.
    pub fn overrules(&self, floor: &Floor, list: &HeldList) -> bool {
        // A floor above the last cosigned list comes from a list that one controller signed alone.
        floor.version > self.version && list.is_cosigned() && list.list.version() > self.version
    }
}

impl Floor {
    /// The key by which floors and lists are ordered.
    pub const fn place(&self) -> (Rank, ListVersion) {
        (self.rank, self.version)
    }
}

impl Held {
    /// The state after this list was adopted as the first one.
    pub fn of(list: HeldList) -> Self {
        Self {
            cluster: Some(list.list.identity().cluster),
            floor: Some(list.floor()),
            retired: list.list.retired().clone(),
            list: Some(list),
            ..Self::default()
        }
    }
}

/// The list that a router has accepted and uses, with its digest and its signers. The list is never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldList {
    /// The decoded list, which has passed validation.
    pub list: Arc<ControllerList>,
    /// Digest of its canonical bytes.
    pub digest: Digest,
    /// How well it is signed.
    pub rank: Rank,
    /// Controllers whose signatures were verified when it was adopted.
    pub signers: BTreeSet<ControllerId>,
}

impl HeldList {
    /// A list without signatures.
    pub fn unsigned(list: Arc<ControllerList>, digest: Digest) -> Self {
        Self {
            list,
            digest,
            rank: Rank::Unsigned,
            signers: BTreeSet::new(),
        }
    }

    /// Whether two controllers signed this list. A sole voter's list can have the same rank by inheritance.
    pub fn is_cosigned(&self) -> bool {
        self.rank == Rank::Majority && (self.list.sole_voter().is_none() || self.signers.len() >= SIGNERS_MIN)
    }

    /// Whether a router might adopt this list, although the router's own list seems to be ahead. `theirs` is the
    /// router's list, which has this many `signers`.
    ///
    /// The controller cannot be sure, because only the router knows which rank a sole voter has inherited, and when two
    /// controllers last signed its list.
    pub fn may_replace(&self, theirs: &HeldVersion, signers: usize) -> bool {
        let continues = self.list.sole_voter().is_some() && self.list.version() > theirs.version;
        continues || (signers == 1 && self.is_cosigned())
    }

    /// The floor that adopting this list sets.
    pub fn floor(&self) -> Floor {
        let identity = self.list.identity();
        Floor {
            rank: self.rank,
            version: self.list.version(),
            sole_voter: self.list.sole_voter(),
            recovery: identity.recovery,
            digest: self.digest,
        }
    }

    /// Identifies this list to others.
    pub fn held_version(&self) -> HeldVersion {
        HeldVersion {
            cluster: self.list.identity().cluster,
            version: self.list.version(),
            digest: Some(self.digest),
            rank: Some(self.rank),
        }
    }
}

/// Identifies a held list in messages from routers to controllers and from controllers to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HeldVersion {
    /// The cluster of the list.
    pub cluster: ClusterId,
    /// The version of the list.
    pub version: ListVersion,
    /// Digest of the received bytes; `None` if the holder did not state it.
    pub digest: Option<Digest>,
    /// How well the list is signed; `None` if the holder did not state it, as older builds do.
    pub rank: Option<Rank>,
}

impl HeldVersion {
    /// Whether the holder would reject the other list as too old. Without ranks, only the versions are compared.
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        let ranks = self.rank.zip(other.rank);
        let by_rank = ranks.map_or(Ordering::Equal, |(own, theirs)| own.cmp(&theirs));
        // A sole voter loses the rank of its list when the signatures of the removed controllers expire, but its
        // routers keep that rank. So the same list is never ahead of itself.
        let is_same = self.digest.zip(other.digest).is_some_and(|(own, theirs)| own == theirs);
        self.cluster == other.cluster && !is_same && by_rank.then(self.version.cmp(&other.version)).is_gt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Draft, held, ids};
    use crate::list::controller_list::Epoch;

    /// A list of the highest rank.
    fn signed(voters: &[u64], signers: &[u64], index: u64, retired: &[u64]) -> HeldList {
        HeldList {
            rank: Rank::Majority,
            signers: ids(signers),
            ..held(&Draft::new(&[voters], &[]).version(1, index).retired(retired).list())
        }
    }

    fn by_two(index: u64) -> HeldList {
        signed(&[1, 2, 3], &[1, 2], index, &[])
    }

    fn alone(index: u64) -> HeldList {
        signed(&[1], &[1], index, &[2, 3])
    }

    fn cosigned(index: u64, retired: &[u64]) -> Cosigned {
        Cosigned::new(by_two(index).list.version(), ids(retired))
    }

    #[test]
    fn inherited_rank_is_no_second_signature() {
        let (shrunk, unsigned) = (signed(&[1], &[1, 2], 5, &[]), held(&by_two(5).list));
        let lists = [by_two(5), shrunk, alone(5), unsigned];
        assert_eq!(lists.map(|list| list.is_cosigned()), [true, true, false, false]);
    }

    #[test]
    fn only_two_signers_change_what_is_kept_unless_it_was_lost() {
        let before = || Some(cosigned(5, &[3, 4]));
        assert_eq!(Cosigned::after(before(), &alone(6)), before());
        let next = signed(&[1, 3], &[1, 3], 6, &[2]);
        assert_eq!(Cosigned::after(before(), &next), Some(cosigned(6, &[2, 4])));
        assert_eq!(Cosigned::after(None, &alone(6)), Some(cosigned(6, &[2, 3])));
        assert_eq!(Cosigned::after(None, &held(&next.list)), None);
    }

    #[test]
    fn later_list_of_two_signers_overrules_a_sole_voter() {
        let overrules = |floor, list| cosigned(5, &[]).overrules(&alone(floor).floor(), &list);
        assert_eq!([4, 5, 6].map(|index| overrules(9, by_two(index))), [false, false, true]);
        assert_eq!([4, 5, 6].map(|floor| overrules(floor, by_two(6))), [false, false, true]);
        assert!(!overrules(9, alone(6)));
    }

    #[test]
    fn list_is_worth_offering_if_it_continues_or_overrules_a_sole_voter() {
        let theirs = by_two(5).held_version();
        let continues = [4, 5, 6].map(|index| alone(index).may_replace(&theirs, 1));
        assert_eq!(continues, [false, false, true]);
        assert!(by_two(4).may_replace(&theirs, 1) && !by_two(6).may_replace(&theirs, 2));
    }

    #[test]
    fn list_is_not_ahead_of_itself_at_a_lower_rank() {
        let lapsed = |index| held(&alone(index).list).held_version();
        let ahead = [5, 6].map(|index| alone(5).held_version().is_ahead_of(&lapsed(index)));
        assert_eq!(ahead, [false, true]);
    }

    #[test]
    fn rank_is_compared_before_version() {
        let held = |rank, index| HeldVersion {
            cluster: ClusterId::from_u128(1),
            version: ListVersion {
                epoch: Epoch::FIRST,
                index,
            },
            digest: None,
            rank,
        };
        let committed = held(Some(Rank::Majority), 7);
        assert!(held(Some(Rank::Majority), 8).is_ahead_of(&committed));
        assert!(
            !held(Some(Rank::Unsigned), 8).is_ahead_of(&committed),
            "it accepts the signed list"
        );
        assert!(
            held(None, 8).is_ahead_of(&committed),
            "an older build does not know ranks"
        );
        assert!(!held(None, 7).is_ahead_of(&committed));
        let foreign = HeldVersion {
            cluster: ClusterId::from_u128(2),
            ..held(None, 8)
        };
        assert!(!foreign.is_ahead_of(&committed));
    }
}
