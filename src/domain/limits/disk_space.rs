//! Decides whether the members' disks have enough free space for new registrations.
//!
//! All members store the same log, usually on disks of the same size, so their disks would fill up within minutes of
//! each other, and then no controller could write. Therefore the cluster rejects new registrations long before that,
//! as soon as no majority of the voters has room.

use std::collections::BTreeSet;

use crate::identity::ids::ControllerId;
use crate::list::membership::{Membership, shortfall};

const MIB: u64 = 1024 * 1024;
/// A member with less free space than this has no room for new registrations.
pub const REFUSED_BELOW_BYTES: u64 = 128 * 1024 * 1024;
/// Such a member has room again with this much free space.
pub const ACCEPTED_FROM_BYTES: u64 = 192 * 1024 * 1024;

/// A controller warns below this much free space, early enough to free some before registrations are rejected.
pub const LOW_BELOW_BYTES: u64 = 512 * 1024 * 1024;
/// The warning ends at this much free space.
pub const LOW_UNTIL_BYTES: u64 = 640 * 1024 * 1024;

/// Whether to warn about low disk space. `before` is the previous result.
pub const fn is_low(before: bool, free_bytes: u64) -> bool {
    free_bytes < if before { LOW_UNTIL_BYTES } else { LOW_BELOW_BYTES }
}

/// A controller warns below this many free inodes. It needs only a few, so other programs have used them up.
const LOW_BELOW_INODES: u64 = 1_000;
/// The warning ends at this many free inodes.
const LOW_UNTIL_INODES: u64 = 1_250;

/// Whether to warn about few inodes. `before` is the previous result.
pub const fn lacks_inodes(before: bool, free_inodes: u64) -> bool {
    free_inodes < if before { LOW_UNTIL_INODES } else { LOW_BELOW_INODES }
}

/// A member whose disk is nearly full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// The member that is short of space.
    pub controller: ControllerId,
    /// Its free space in MiB.
    pub free_mib: u64,
}

/// Returns the member with the least free space, if that space is too little. `before` says whether there was a
/// shortage already.
pub fn shortage(before: bool, free_bytes: impl IntoIterator<Item = (ControllerId, u64)>) -> Option<Shortage> {
    let needed = if before {
        ACCEPTED_FROM_BYTES
    } else {
        REFUSED_BELOW_BYTES
    };
    let (controller, least) = free_bytes.into_iter().min_by_key(|(_, free)| *free)?;
    (least < needed).then_some(Shortage {
        controller,
        free_mib: least / MIB,
    })
}

/// Returns the voter of `short` with the least free space, if the `live` voters with enough space are no majority.
/// `short` has the members that lack space. If no voter is among them, the result is `None` even without a majority.
pub fn of_majority(membership: &Membership, live: &BTreeSet<ControllerId>, short: &[Shortage]) -> Option<Shortage> {
    let with_room = live - &short.iter().map(|short| short.controller).collect();
    let voters = membership
        .voter_sets()
        .iter()
        .find(|set| shortfall(set, &with_room).is_some())?;
    let short_voters = short.iter().filter(|short| voters.contains(&short.controller));
    short_voters.min_by_key(|short| short.free_mib).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, membership};

    #[test]
    fn neither_a_minority_nor_a_learner_stops_registrations() {
        let stops = |live: &[u64], short: &[u64]| {
            let short = short.iter().map(|n| Shortage {
                controller: id(*n),
                free_mib: *n,
            });
            let live = live.iter().copied().map(id).collect();
            let found = of_majority(&membership(&[&[1, 2, 3]], &[4]), &live, &short.collect::<Vec<_>>());
            found.map(|short| short.controller.get())
        };
        assert_eq!(stops(&[1, 2, 3, 4], &[3, 4]), None);
        assert_eq!(stops(&[1, 2, 3, 4], &[2, 3]), Some(2));
        assert_eq!(stops(&[1, 2, 4], &[2]), Some(2), "the third voter is down");
        assert_eq!(stops(&[1, 4], &[4]), None, "space is not what is missing");
    }

    #[test]
    fn shortage_depends_on_the_member_with_the_least_free_space() {
        let members = |free: [u64; 3]| {
            (1..)
                .zip(free)
                .map(|(id, free)| (ControllerId::new(id).unwrap(), free * MIB))
        };
        assert_eq!(shortage(false, members([1_000, 128, 5_000])), None);
        let short = Some(Shortage {
            controller: ControllerId::new(2).unwrap(),
            free_mib: 127,
        });
        assert_eq!(shortage(false, members([1_000, 127, 5_000])), short);
        assert!(shortage(true, members([1_000, 191, 5_000])).is_some());
        assert_eq!(shortage(true, members([1_000, 192, 5_000])), None);
        assert_eq!(shortage(true, []), None, "nothing is known yet");
    }

    #[test]
    fn warning_precedes_a_shortage_and_has_hysteresis() {
        let warns =
            [(false, 512), (false, 511), (true, 639), (true, 640)].map(|(before, free)| is_low(before, free * MIB));
        assert_eq!(warns, [false, true, true, false]);
        let lacks = [(false, 1_000), (false, 999), (true, 1_249), (true, 1_250)]
            .map(|(before, free)| lacks_inodes(before, free));
        assert_eq!(lacks, warns);
        const { assert!(LOW_BELOW_BYTES > ACCEPTED_FROM_BYTES) };
    }
}
