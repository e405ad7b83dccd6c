//! Ranks controller lists by the voters that signed them.
//!
//! Each controller signs the list that it derived from its own applied log. If a majority of the voters signed a list,
//! the list is therefore committed, whichever controller sends it. The callers verify the signatures and pass in the
//! ids of the signers.
//!
//! An *endorsement* is a controller's signature of a list, and the list's *rank* says how well it is signed. A list has
//! one voter set, or two while Raft changes the voters.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::controller_list::ControllerList;
use crate::identity::ids::ControllerId;

/// Fewest signers for the highest rank, because a single faulty controller can only sign for itself.
pub const SIGNERS_MIN: usize = 2;

/// How well a list is signed. Routers prefer a higher rank to a higher version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Rank {
    /// The signatures are missing or too few, so that a router can only trust the sender.
    #[default]
    Unsigned,
    /// The only voter signed the list.
    Single,
    /// A majority of each voter set, and at least [`SIGNERS_MIN`] controllers, signed the list.
    Majority,
}

impl Rank {
    /// Returns the stable name of the rank.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The number on the wire and on disk. 0 means "absent", because older builds do not state a rank.
    pub const fn to_wire(self) -> u32 {
        match self {
            Self::Unsigned => 1,
            Self::Single => 2,
            Self::Majority => 3,
        }
    }

    /// Returns `None` for 0 and for ranks of newer builds.
    pub const fn from_wire(rank: u32) -> Option<Self> {
        match rank {
            1 => Some(Self::Unsigned),
            2 => Some(Self::Single),
            3 => Some(Self::Majority),
            _ => None,
        }
    }
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The rank of a list for a router. `held` is the list that the router uses, with its rank, or `None` if it has no
/// list. Signatures only count if the signer is a voter of either list.
///
/// A cluster that shrinks to one voter keeps its rank: a second voter of the previous list also signs the list that
/// shrinks the cluster. After that, the remaining voter signs alone.
pub fn rank(list: &ControllerList, held: Option<(&ControllerList, Rank)>, signers: &BTreeSet<ControllerId>) -> Rank {
    if !list
        .voter_sets()
        .iter()
        .all(|set| 2 * set.intersection(signers).count() > set.len())
    {
        return Rank::Unsigned;
    }
    let voters = list.voters();
    let held = held.map(|(held, rank)| (held.voters(), rank));
    let mut counted = voters.clone();
    if let Some((held_voters, _)) = &held {
        counted.extend(held_voters);
    }
    if signers.intersection(&counted).count() >= SIGNERS_MIN {
        return Rank::Majority;
    }
    // The list has one voter, who signed alone. It inherits the rank of a held list with the same only voter.
    match held {
        Some((held, rank)) if held == voters => rank.max(Rank::Single),
        _ => Rank::Single,
    }
}

/// Whether a list can be published with these signatures. The routers that hold the previously published list must
/// accept it.
pub fn is_enough(
    list: &ControllerList,
    published: Option<(&ControllerList, Rank)>,
    signers: &BTreeSet<ControllerId>,
) -> bool {
    let alone = list.voters().len() == 1;
    let before = published.map_or(Rank::Unsigned, |(_, rank)| rank);
    let needed = if alone {
        before.max(Rank::Single)
    } else {
        Rank::Majority
    };
    rank(list, published, signers) >= needed
}

/// Fewest signers for the highest rank: a majority of the list's largest voter set, and at least `SIGNERS_MIN`.
pub fn signers_needed(list: &ControllerList) -> usize {
    list.voter_sets()
        .iter()
        .map(|set| set.len() / 2 + 1)
        .max()
        .unwrap_or_default()
        .max(SIGNERS_MIN)
}

/// The signers whose signatures are sent with a list: as many as its rank requires, and one more in case a certificate
/// expires.
pub fn signers_sent(list: &ControllerList, signers: &BTreeSet<ControllerId>) -> BTreeSet<ControllerId> {
    let mut sent = BTreeSet::new();
    for set in list.voter_sets() {
        let majority = set.len() / 2 + 1;
        sent.extend(set.intersection(signers).take(majority + 1));
    }
    // A small voter set is filled up with other signers, such as a voter of the previous list.
    let others: Vec<_> = signers.difference(&sent).copied().collect();
    sent.extend(others.into_iter().take((SIGNERS_MIN + 1).saturating_sub(sent.len())));
    sent
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Draft, ids};

    type Held<'a> = Option<(&'a ControllerList, Rank)>;

    fn list(voter_sets: &[&[u64]]) -> ControllerList {
        Draft::new(voter_sets, &[]).list()
    }

    #[test]
    fn ranks_by_majorities_and_by_two_signers() {
        use Rank::{Majority, Single, Unsigned};
        let three = list(&[&[1, 2, 3]]);
        let one = list(&[&[1]]);
        let joint = list(&[&[1, 2, 3], &[3, 4, 5]]);
        let cases: [(&ControllerList, Held<'_>, &[u64], Rank); 16] = [
            (&three, None, &[], Unsigned),
            (&three, None, &[1], Unsigned),
            (&three, None, &[1, 77, 78], Unsigned),
            (&three, None, &[1, 2], Majority),
            (&joint, None, &[1, 2, 4], Unsigned),
            (&joint, None, &[1, 2, 4, 5], Majority),
            (&joint, None, &[1, 3, 4], Majority),
            (&one, None, &[1], Single),
            (&one, None, &[1, 2], Single),
            (&one, None, &[2], Unsigned),
            // One of the leaving voters also signs the list that shrinks the cluster.
            (&one, Some((&three, Majority)), &[1], Single),
            (&one, Some((&three, Majority)), &[1, 2], Majority),
            (&one, Some((&three, Majority)), &[1, 77], Single),
            // After that, the only voter keeps the rank.
            (&one, Some((&one, Majority)), &[1], Majority),
            (&one, Some((&one, Single)), &[1], Single),
            (&one, Some((&one, Unsigned)), &[1], Single),
        ];
        for (list, held, signers, expected) in cases {
            assert_eq!(
                rank(list, held, &ids(signers)),
                expected,
                "{signers:?} under {:?}",
                list.voter_sets()
            );
        }
    }

    #[test]
    fn list_is_published_when_routers_would_accept_it() {
        let (three, one) = (list(&[&[1, 2, 3]]), list(&[&[1]]));
        assert!(!is_enough(&three, None, &ids(&[1])));
        assert!(is_enough(&three, Some((&three, Rank::Unsigned)), &ids(&[1, 3])));
        assert!(is_enough(&one, None, &ids(&[1])), "the cluster has one voter");
        assert!(
            !is_enough(&one, Some((&three, Rank::Majority)), &ids(&[1])),
            "no leaving voter has signed yet"
        );
        assert!(is_enough(&one, Some((&three, Rank::Majority)), &ids(&[1, 2])));
        assert!(is_enough(&one, Some((&one, Rank::Majority)), &ids(&[1])));
    }

    #[test]
    fn rank_has_a_stable_wire_number() {
        for rank in [Rank::Unsigned, Rank::Single, Rank::Majority] {
            assert_eq!(Rank::from_wire(rank.to_wire()), Some(rank));
        }
        assert_eq!((Rank::from_wire(0), Rank::from_wire(4)), (None, None));
    }

    #[test]
    fn one_signature_more_than_needed_is_sent() {
        let sent = |sets: &[&[u64]], signers: &[u64]| signers_sent(&list(sets), &ids(signers));
        assert_eq!(sent(&[&[1, 2, 3, 4, 5]], &[1, 2, 3, 4, 5]), ids(&[1, 2, 3, 4]));
        assert_eq!(sent(&[&[1, 2, 3, 4, 5, 6]], &[1, 2, 3, 4, 5, 6]), ids(&[1, 2, 3, 4, 5]));
        assert_eq!(sent(&[&[1, 2, 3]], &[1, 2, 3]), ids(&[1, 2, 3]));
        assert_eq!(
            sent(&[&[1]], &[1, 2, 3]),
            ids(&[1, 2, 3]),
            "two former voters signed as well"
        );
        assert_eq!(sent(&[&[1, 2, 3], &[4]], &[1, 4]), ids(&[1, 4]));
    }

    #[test]
    fn at_least_two_signers_are_needed() {
        let needed = |sets: &[&[u64]]| signers_needed(&list(sets));
        assert_eq!(
            [
                needed(&[&[1]]),
                needed(&[&[1, 2, 3]]),
                needed(&[&[1, 2, 3], &[1, 2, 3, 4, 5]])
            ],
            [2, 2, 3]
        );
    }

    #[test]
    fn half_of_the_voters_are_no_majority() {
        assert_eq!(rank(&list(&[&[1, 2, 3, 4]]), None, &ids(&[1, 2])), Rank::Unsigned);
    }
}
