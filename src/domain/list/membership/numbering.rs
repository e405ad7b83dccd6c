//! Assigns ids to new members.
//!
//! Ids are never reused, so a new member gets an id above the highest used one. A limit prevents that one member takes
//! the highest number and leaves none for later members.

use std::collections::BTreeSet;

use crate::identity::ids::ControllerId;

/// Highest id that a new member may have.
pub const MEMBER_ID_MAX: u64 = 1 << 32;

/// The id for the next member: one above the highest used id, or the lowest unused one if that exceeds the limit.
///
/// # Panics
/// Panics if [`MEMBER_ID_MAX`] ids were used, which no cluster reaches.
pub fn next_id(used: &BTreeSet<ControllerId>) -> ControllerId {
    // Clusters that are older than this limit may have used higher ids.
    let highest = used
        .iter()
        .map(|id| id.get())
        .rfind(|id| *id <= MEMBER_ID_MAX)
        .unwrap_or(0);
    let mut candidates = (highest + 1..=MEMBER_ID_MAX)
        .chain(1..=MEMBER_ID_MAX)
        .filter_map(ControllerId::new);
    candidates
        .find(|id| !used.contains(id))
        .expect("a cluster has far fewer members in its life than there are ids")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_an_unused_id_whatever_was_used() {
        let next = |used: &[u64]| next_id(&used.iter().filter_map(|id| ControllerId::new(*id)).collect()).get();
        assert_eq!(next(&[]), 1);
        assert_eq!(next(&[1, 2, 7]), 8);
        assert_eq!(next(&[1, 2, u64::MAX]), 3);
        assert_eq!(next(&[1, 2, MEMBER_ID_MAX]), 3);
    }
}
