//! Detects controllers that run on an older copy of their data directory.
//!
//! Such a copy has lost entries and votes that the controller had acknowledged, so it may neither vote nor count
//! towards a majority.
//!
//! A start counter alone is not enough, because an older copy that restarts often enough reaches the same number. So
//! each start also has a random boot id, and lists the boot ids of earlier starts.
//!
//! The members also notice a copy that lacks an entry which the original had acknowledged to them. So a copy goes
//! unnoticed only if it was made after the last start, and the members that saw the later acknowledgements are down.

use serde::{Deserialize, Serialize};

use crate::identity::ids::BootId;

/// Number of earlier boot ids that a controller stores and sends. An older copy that is rejected is unlikely to be
/// restarted more often than this.
pub const EARLIER_BOOTS_MAX: usize = 512;

/// One start of a controller on its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Start {
    /// Number of this start, counted from 1 for each data directory.
    pub number: u64,
    /// Random id of this start.
    pub boot: BootId,
}

/// A start and the starts before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// The current start.
    pub start: Start,
    /// Boot ids of earlier starts, oldest first; at most [`EARLIER_BOOTS_MAX`].
    pub earlier: Vec<BootId>,
}

impl Lineage {
    /// The start after `last` on the same data directory. `None` stands for a directory without a recorded start.
    pub fn next(last: Option<Self>, boot: BootId) -> Self {
        let Some(Self { start, mut earlier }) = last else {
            return Self {
                start: Start { number: 1, boot },
                earlier: Vec::new(),
            };
        };
        earlier.push(start.boot);
        let excess = earlier.len().saturating_sub(EARLIER_BOOTS_MAX);
        earlier.drain(..excess);
        Self {
            start: Start {
                number: start.number.saturating_add(1),
                boot,
            },
            earlier,
        }
    }

    /// Whether this start has all data that the directory held at the start `seen`. That is so if it is the same start,
    /// or a later start of the same directory.
    ///
    /// If more than `EARLIER_BOOTS_MAX` starts have followed `seen`, its boot id is no longer in `earlier`, and this
    /// start is accepted unchecked. The controller has then restarted that often without meeting a peer.
    pub fn continues(&self, seen: Start) -> bool {
        if self.start.number <= seen.number {
            return self.start == seen;
        }
        let named = self.earlier.contains(&seen.boot);
        named || self.start.number - seen.number > EARLIER_BOOTS_MAX as u64
    }
}

/// The part of the log that a member acknowledged to this controller while this controller was the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AcknowledgedLog {
    /// Highest acknowledged index that was committed. No leader replaces entries up to it.
    committed: Option<u64>,
    /// The latest term in which this controller was the leader, and the highest index that was acknowledged in it.
    latest: Option<(u64, u64)>,
}

impl AcknowledgedLog {
    /// Records that the member acknowledged all entries up to `index` to the leader of this term. `committed` is the
    /// leader's own committed index, if it has one.
    pub fn matched(&mut self, term: u64, index: u64, committed: Option<u64>) {
        self.committed = self.committed.max(committed.map(|committed| committed.min(index)));
        self.latest = self.latest.max(Some((term, index)));
    }

    /// Whether a member has lost an entry, if it reports to the leader of this term that it does not have the entry at
    /// `index`.
    pub fn has_lost(&self, term: u64, index: u64) -> bool {
        let in_this_term = self
            .latest
            .is_some_and(|(latest_term, last)| latest_term == term && last >= index);
        in_this_term || self.committed.is_some_and(|committed| committed >= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory after this many starts, whose boot ids count up from `first`.
    fn started(times: u64, first: u128) -> Lineage {
        (0..times)
            .fold(None, |last, nth| {
                Some(Lineage::next(last, BootId::from_u128(first + u128::from(nth))))
            })
            .unwrap()
    }

    fn again(lineage: &Lineage, boot: u128) -> Lineage {
        Lineage::next(Some(lineage.clone()), BootId::from_u128(boot))
    }

    #[test]
    fn restart_continues_the_previous_start() {
        let seen = started(3, 1);
        assert!(seen.continues(seen.start));
        assert!(again(&seen, 77).continues(seen.start));
        assert!(again(&again(&seen, 77), 78).continues(seen.start));
        assert!(
            !seen.continues(again(&seen, 77).start),
            "the earlier process is outdated once the later one was seen"
        );
    }

    #[test]
    fn older_copy_is_detected_however_often_it_restarts() {
        let copy = started(3, 1);
        let seen = again(&copy, 50).start;
        let mut restarted = again(&copy, 1_000);
        assert_eq!(restarted.start.number, seen.number);
        for nth in 0..=EARLIER_BOOTS_MAX {
            assert!(!restarted.continues(seen), "after {nth} restarts");
            restarted = again(&restarted, 1_001 + nth as u128);
        }
    }

    #[test]
    fn member_is_accepted_after_many_starts_without_contact() {
        let seen = started(2, 1).start;
        for starts in [2, 10, 512, 513, 514, 515, 900] {
            let later = started(starts, 1);
            assert!(later.continues(seen), "{starts}");
            assert!(later.earlier.len() <= EARLIER_BOOTS_MAX);
        }
    }

    #[test]
    fn missing_acknowledged_entries_are_lost() {
        let mut known = AcknowledgedLog::default();
        assert!(!known.has_lost(3, 1));
        known.matched(3, 100, Some(95));
        assert!(known.has_lost(3, 100) && !known.has_lost(3, 101));
        // Another leader may have replaced uncommitted entries in a later term.
        assert!(known.has_lost(5, 95) && !known.has_lost(5, 96));
        known.matched(5, 90, Some(98));
        assert!(
            known.has_lost(5, 95) && !known.has_lost(5, 96),
            "a lower index does not replace a higher one"
        );
    }
}
