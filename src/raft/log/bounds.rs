//! Limits of the terms and indexes in messages from peers. openraft accepts any value: it would grant and save a vote
//! of the highest term, and no leader could ever be elected again.
//!
//! `LogStore` keeps the base term and derives the current bounds. `network::convert` checks the values that it parses
//! against them.

use std::time::{Duration, Instant};

use pilothouse_domain::state::LogPosition;

/// Largest term and index: openraft can add to them without an overflow.
const VALUE_MAX: u64 = 1 << 62;
/// How far the highest accepted term rises at once: two years of one election every second.
const TERMS_AHEAD_MAX: u64 = 1 << 26;
/// The highest accepted term rises at most this often, so that it takes 2,000 years to reach [`VALUE_MAX`].
const TERM_STEP_INTERVAL: Duration = Duration::from_secs(1);
/// How far an index may be ahead of this controller's log: ninety years of 100,000 entries every second.
const ENTRIES_AHEAD_MAX: u64 = 1 << 48;

/// The term from which [`TermAndIndexBounds`] count. It follows the terms that peers claim, even rejected terms, but at
/// a limited pace.
///
/// If this controller's own term were the base, a faulty peer could lift one member step by step beyond what the other
/// members accept. They would then never agree on a term again. With this base, the others catch up in as many steps as
/// the faulty peer took.
#[derive(Debug, Default)]
pub(crate) struct BaseTerm {
    term: u64,
    /// When a peer's claim last raised the term by a step.
    raised: Option<Instant>,
}

impl BaseTerm {
    pub(crate) const fn new(term: u64) -> Self {
        Self { term, raised: None }
    }

    /// Raises the base term by one step of `TERMS_AHEAD_MAX` if `claimed`, the term in a peer's message, is out of its
    /// reach and a step is due. The base term also follows `own`, this controller's term, so that `own` stays within
    /// its reach. Returns the base term.
    pub(crate) fn advance(&mut self, own: u64, claimed: u64, now: Instant) -> u64 {
        self.term = self.term.max(own.saturating_sub(TERMS_AHEAD_MAX));
        let next = self.term.saturating_add(TERMS_AHEAD_MAX);
        if claimed > next && self.raised.is_none_or(|raised| now >= raised + TERM_STEP_INTERVAL) {
            *self = Self {
                term: next,
                raised: Some(now),
            };
        }
        self.term
    }
}

/// The largest term and index that a controller currently accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TermAndIndexBounds {
    term: u64,
    index: u64,
}

/// Why a value is rejected before Raft sees it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OutOfBounds {
    #[error(
        "{what} {value} is beyond {limit}, the highest that this controller accepts now: no cluster reaches it in normal \
         operation; replace the controller that reports it, as `pilothouse help recovery` describes"
    )]
    TooHigh { what: &'static str, value: u64, limit: u64 },
    #[error(
        "a log entry of term {term} in a message of term {vote}: the log of the sender is damaged; remove the sender and \
         add it again"
    )]
    NewerThanVote { term: u64, vote: u64 },
    #[error(
        "the snapshot ends with entry {} of term {}, but entry {} of term {} is committed here: the sender belongs to \
         another history of this cluster; compare the data directories before any is wiped",
        snapshot.index, snapshot.term, committed.index, committed.term
    )]
    DivergentLog {
        snapshot: LogPosition,
        committed: LogPosition,
    },
}

impl TermAndIndexBounds {
    /// Limits for a controller with this [`BaseTerm`] and last log entry. A controller without entries is new and may
    /// join an old cluster.
    pub(crate) fn new(base_term: u64, last_index: Option<u64>) -> Self {
        match last_index {
            Some(last) => Self {
                term: base_term.saturating_add(TERMS_AHEAD_MAX).min(VALUE_MAX),
                index: last.saturating_add(ENTRIES_AHEAD_MAX).min(VALUE_MAX),
            },
            None => Self {
                term: VALUE_MAX,
                index: VALUE_MAX,
            },
        }
    }

    pub(crate) fn check_term(&self, term: u64) -> Result<(), OutOfBounds> {
        check_limit("term", term, self.term)
    }

    pub(crate) fn check_position(&self, at: LogPosition) -> Result<(), OutOfBounds> {
        check_limit("the term of a log entry,", at.term, self.term)?;
        check_limit("log index", at.index, self.index)
    }
}

fn check_limit(what: &'static str, value: u64, limit: u64) -> Result<(), OutOfBounds> {
    if value <= limit {
        Ok(())
    } else {
        Err(OutOfBounds::TooHigh { what, value, limit })
    }
}

/// Checks that an entry is not newer than the term of the leader that sent it.
pub(crate) fn check_against_vote(at: LogPosition, vote: u64) -> Result<(), OutOfBounds> {
    if at.term <= vote {
        Ok(())
    } else {
        Err(OutOfBounds::NewerThanVote { term: at.term, vote })
    }
}

/// Rejects a snapshot that has a higher term than the committed entry, but no higher index: openraft would end the
/// process. A snapshot that is older in both is harmless, and openraft answers it.
pub(crate) fn check_snapshot(snapshot: LogPosition, committed: Option<LogPosition>) -> Result<(), OutOfBounds> {
    match committed {
        Some(committed) if snapshot > committed && snapshot.index <= committed.index => {
            Err(OutOfBounds::DivergentLog { snapshot, committed })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member that was away for a year, while the others elected a leader every second.
    const YEAR: u64 = 31_536_000;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term, index }
    }

    #[test]
    fn accepts_the_term_after_a_year_of_elections() {
        let bounds = TermAndIndexBounds::new(7, Some(100));
        assert_eq!(bounds.check_term(7 + YEAR), Ok(()));
        assert_eq!(bounds.check_position(at(7 + YEAR, 100 + YEAR * 100_000)), Ok(()));
    }

    #[test]
    fn rejects_terms_and_indexes_that_no_cluster_reaches() {
        let bounds = TermAndIndexBounds::new(7, Some(100));
        for term in [u64::MAX, VALUE_MAX + 1, 7 + TERMS_AHEAD_MAX + 1] {
            assert!(bounds.check_term(term).is_err(), "{term}");
            assert!(bounds.check_position(at(term, 100)).is_err(), "{term}");
        }
        for index in [u64::MAX, VALUE_MAX + 1, 100 + ENTRIES_AHEAD_MAX + 1] {
            assert!(bounds.check_position(at(7, index)).is_err(), "{index}");
        }
        let error = bounds.check_term(u64::MAX).unwrap_err().to_string();
        assert!(
            error.contains("18446744073709551615") && error.contains("67108871"),
            "{error}"
        );
    }

    #[test]
    fn members_that_a_liar_drove_apart_agree_again() {
        let began = Instant::now();
        let accepts = |base: &mut BaseTerm, own, term, ms| {
            let base = base.advance(own, term, began + Duration::from_millis(ms));
            TermAndIndexBounds::new(base, Some(1)).check_term(term).is_ok()
        };
        let (mut lifted, mut other, mut term) = (BaseTerm::default(), BaseTerm::default(), 7);
        for ms in 0..10_000 {
            if accepts(&mut lifted, term, term + YEAR, ms) {
                term += YEAR;
            }
        }
        let waited_s = (0..100).find(|s| accepts(&mut other, 7, term + 1, s * 1_000));
        assert_eq!(waited_s, Some(9), "about as long as the lies lasted");
    }

    #[test]
    fn a_new_controller_joins_a_cluster_of_any_age() {
        let bounds = TermAndIndexBounds::new(0, None);
        assert_eq!(bounds.check_term(VALUE_MAX), Ok(()));
        assert!(bounds.check_term(VALUE_MAX + 1).is_err());
        assert_eq!(TermAndIndexBounds::new(u64::MAX, Some(u64::MAX)).term, VALUE_MAX);
    }

    #[test]
    fn rejects_snapshots_of_a_divergent_log() {
        let committed = Some(at(3, 100));
        for harmless in [at(3, 100), at(3, 90), at(2, 100), at(3, 101), at(9, 101)] {
            assert_eq!(check_snapshot(harmless, committed), Ok(()), "{harmless:?}");
        }
        for other in [at(4, 100), at(9, 1)] {
            assert!(check_snapshot(other, committed).is_err(), "{other:?}");
        }
        assert_eq!(check_snapshot(at(9, 1), None), Ok(()));
        assert!(check_against_vote(at(4, 1), 3).is_err());
        assert_eq!(check_against_vote(at(3, 1), 3), Ok(()));
    }
}
