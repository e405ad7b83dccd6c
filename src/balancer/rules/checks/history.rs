//! Turns one controller's attempts at one address into its result. Two attempts in a row must agree.
//!
//! An *attempt* is one run of a health check. The caller reports it twice, in this order: with `attempted` when it ends
//! or times out, and with `responded` or `unanswered` when its response has come or is given up. That can be long after
//! the timeout.

use super::{CheckOutcome, CheckResult};

/// A check fails at its timeout, but waits this many timeouts for a response. Without any response, the address is
/// dead.
pub const TIMEOUTS_UNTIL_DEAD: u32 = 3;

/// What one controller remembers of its attempts at one address.
#[derive(Debug, Clone, Default)]
pub struct AttemptHistory {
    /// Whether the last attempt passed; `None` before the first attempt.
    last: Option<bool>,
    /// Whether the last two attempts that agreed passed.
    confirmed: Option<bool>,
    /// How the attempts fail. It is kept until passing is confirmed.
    failure: Option<CheckResult>,
    /// Whether the liveness check fails too. That is a second URL, which is requested while the check fails.
    is_not_live: bool,
    /// When the last response arrived.
    responded_ms: u64,
    /// The start of the first attempt since `responded_ms` that got no response.
    silent_since_ms: Option<u64>,
}

impl AttemptHistory {
    /// Counts an attempt, at its end or at its timeout. Returns whether the next attempt should come early, to confirm
    /// a change.
    pub fn attempted(&mut self, passed: bool) -> bool {
        if self.last == Some(passed) {
            self.confirmed = Some(passed);
        }
        self.last = Some(passed);
        if passed {
            self.is_not_live = false;
            if self.confirmed == Some(true) {
                self.failure = None;
            }
        }
        self.confirmed != Some(passed)
    }

    /// Records a response. Even a late response shows that the server is not dead.
    pub fn responded(&mut self, result: CheckResult, now_ms: u64) {
        self.responded_ms = now_ms;
        self.silent_since_ms = None;
        if result.outcome != CheckOutcome::Passed {
            self.failure = Some(result);
        } else if self.last == Some(false) {
            // The attempt has failed only because this response is late.
            self.failure = None;
        } else {
            // One pass does not end a failure, but the server no longer counts as dead.
            self.failure.take_if(|failure| failure.outcome == CheckOutcome::Dead);
        }
    }

    /// Records that an attempt, which started at `began_ms`, has ended without any response.
    pub fn unanswered(&mut self, reason: String, began_ms: u64, now_ms: u64, timeout_ms: u32) {
        // A later attempt has got a response meanwhile.
        if began_ms < self.responded_ms {
            return;
        }
        let silent_since_ms = *self.silent_since_ms.get_or_insert(began_ms);
        let is_dead = now_ms.saturating_sub(silent_since_ms) >= u64::from(timeout_ms) * u64::from(TIMEOUTS_UNTIL_DEAD);
        let outcome = if is_dead {
            CheckOutcome::Dead
        } else {
            CheckOutcome::Unreachable
        };
        self.failure = Some(CheckResult::new(outcome, reason));
    }

    /// Records whether `liveness_url` has returned a bad status.
    pub fn checked_liveness(&mut self, is_bad: bool) {
        self.is_not_live = is_bad && self.last == Some(false);
    }

    /// Returns `None` until two attempts in a row have agreed.
    pub fn result(&self) -> Option<CheckResult> {
        if self.confirmed? {
            return Some(CheckResult::new(CheckOutcome::Passed, ""));
        }
        let mut failure = self
            .failure
            .clone()
            .unwrap_or_else(|| CheckResult::new(CheckOutcome::Unreachable, "no response in time"));
        if self.is_not_live {
            failure.outcome = CheckOutcome::NotLive;
            failure.reason += "; its liveness check fails too";
        }
        Some(failure)
    }
}
