//! Detects controllers whose states differ, by comparing hashes of their states at the same log position.
//!
//! Every controller computes a hash when it applies an announcement, which is the log entry that states a member's
//! build. Builds of all feature levels can read announcements, so they all compute hashes at the same positions. The
//! snapshot codec defines how a state is encoded. Hashes of different schemes are not compared.

use std::collections::VecDeque;

use crate::replicated::state::LogPosition;

/// Most hashes that a controller keeps. The leader causes one every few minutes, so these cover the last hours.
pub const CHECKPOINTS_KEPT_MAX: usize = 32;

/// A hash of the whole replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StateHash {
    /// How the state is encoded and hashed: 1 is SHA-256 over the records of its snapshot.
    pub scheme: u32,
    /// The hash value that `scheme` produced.
    pub sha256: [u8; 32],
}

/// The hash of the state after a certain log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashAtIndex {
    /// Position of that entry.
    pub position: LogPosition,
    /// Hash of the state.
    pub hash: StateHash,
}

/// The newest checkpoints of a controller, oldest first; at most [`CHECKPOINTS_KEPT_MAX`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checkpoints(VecDeque<HashAtIndex>);

impl Checkpoints {
    /// Adds a checkpoint. Checkpoints may be added out of order, because hashing takes time.
    pub fn keep(&mut self, checkpoint: HashAtIndex) {
        let at = self.0.partition_point(|kept| kept.position < checkpoint.position);
        self.0.insert(at, checkpoint);
        let excess = self.0.len().saturating_sub(CHECKPOINTS_KEPT_MAX);
        self.0.drain(..excess);
    }

    /// The checkpoints at this position or later; all if it is `None`.
    pub fn since(&self, position: Option<LogPosition>) -> impl Iterator<Item = &HashAtIndex> {
        self.0
            .iter()
            .filter(move |kept| position.is_none_or(|position| kept.position >= position))
    }

    /// The checkpoint at this position.
    pub fn at(&self, position: LogPosition) -> Option<&HashAtIndex> {
        self.0.iter().find(|kept| kept.position == position)
    }
}

impl FromIterator<HashAtIndex> for Checkpoints {
    fn from_iter<T: IntoIterator<Item = HashAtIndex>>(checkpoints: T) -> Self {
        let mut all = Self::default();
        checkpoints.into_iter().for_each(|checkpoint| all.keep(checkpoint));
        all
    }
}

/// The result of comparing the states of two controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// The states are equal at the newest common checkpoint.
    Equal {
        /// Log index of that checkpoint.
        index: u64,
    },
    /// The states differ at the newest common checkpoint, so one of them is wrong.
    Differs {
        /// Log index of that checkpoint.
        index: u64,
    },
    /// The controllers have no common checkpoint with the same scheme.
    Unknown,
}

/// Compares the newest common checkpoint of two controllers.
pub fn compare(ours: &Checkpoints, theirs: &Checkpoints) -> Agreement {
    let common = ours.0.iter().rev().find_map(|our| {
        let their = theirs
            .at(our.position)
            .filter(|their| their.hash.scheme == our.hash.scheme)?;
        Some((our, their))
    });
    match common {
        None => Agreement::Unknown,
        Some((our, their)) if our.hash == their.hash => Agreement::Equal {
            index: our.position.index,
        },
        Some((our, _)) => Agreement::Differs {
            index: our.position.index,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, content: u8) -> HashAtIndex {
        hashed(1, index, 1, content)
    }

    fn hashed(term: u64, index: u64, scheme: u32, content: u8) -> HashAtIndex {
        HashAtIndex {
            position: LogPosition { term, index },
            hash: StateHash {
                scheme,
                sha256: [content; 32],
            },
        }
    }

    fn compared(ours: &[HashAtIndex], theirs: &[HashAtIndex]) -> Agreement {
        compare(&ours.iter().copied().collect(), &theirs.iter().copied().collect())
    }

    #[test]
    fn newest_common_checkpoint_decides() {
        let table = [
            (
                vec![at(3, 1), at(5, 2)],
                vec![at(3, 1), at(5, 2)],
                Agreement::Equal { index: 5 },
            ),
            (vec![at(3, 1), at(5, 2)], vec![at(3, 1)], Agreement::Equal { index: 3 }),
            (
                vec![at(3, 1), at(5, 2)],
                vec![at(3, 9), at(5, 2)],
                Agreement::Equal { index: 5 },
            ),
            (
                vec![at(3, 1), at(5, 2)],
                vec![at(3, 1), at(5, 9)],
                Agreement::Differs { index: 5 },
            ),
            (vec![at(3, 1)], vec![at(4, 1)], Agreement::Unknown),
            (vec![], vec![at(4, 1)], Agreement::Unknown),
        ];
        for (ours, theirs, expected) in table {
            assert_eq!(compared(&ours, &theirs), expected, "{ours:?} {theirs:?}");
            assert_eq!(compared(&theirs, &ours), expected, "the comparison is symmetric");
        }
    }

    #[test]
    fn different_schemes_and_terms_are_not_compared() {
        assert_eq!(
            compared(&[hashed(1, 4, 1, 7)], &[hashed(1, 4, 2, 8)]),
            Agreement::Unknown
        );
        assert_eq!(
            compared(&[hashed(1, 4, 1, 7)], &[hashed(2, 4, 1, 8)]),
            Agreement::Unknown
        );
        let older_scheme_at_4 = [hashed(1, 3, 1, 7), hashed(1, 4, 2, 8)];
        assert_eq!(
            compared(&older_scheme_at_4, &[at(3, 7), at(4, 9)]),
            Agreement::Equal { index: 3 }
        );
    }

    #[test]
    fn newest_32_checkpoints_are_kept_in_order() {
        let count = CHECKPOINTS_KEPT_MAX as u64 + 2;
        let mut indexes: Vec<_> = (1..=count).collect();
        indexes.swap(3, 20);
        let kept: Checkpoints = indexes.into_iter().map(|index| at(index, 0)).collect();
        let indexes: Vec<_> = kept.since(None).map(|kept| kept.position.index).collect();
        assert_eq!(indexes, (3..=count).collect::<Vec<_>>());
        assert_eq!(kept.since(Some(at(count, 0).position)).count(), 1);
    }

    #[test]
    fn later_checkpoint_of_the_same_position_counts() {
        assert_eq!(
            compared(&[at(3, 2)], &[at(3, 1), at(3, 2)]),
            Agreement::Equal { index: 3 }
        );
    }
}
