//! Turns one controller's attempts at one address into its result. Two attempts in a row must agree.

use super::{CheckOutcome, CheckResult};

/// A check fails at its timeout, but waits this many timeouts for a response. Without any, the address is dead.
pub const TIMEOUTS_UNTIL_DEAD: u32 = 3;

#[derive(Debug, Clone, Default)]
pub struct History {
    /// Whether the last attempt passed.
    last: Option<bool>,
    /// Whether the last two attempts that agreed passed.
    confirmed: Option<bool>,
    /// How the attempts fail. It is kept until passing is confirmed.
    failure: Option<CheckResult>,
    is_not_live: bool,
    responded_ms: u64,
    /// The start of the first attempt since `responded_ms` that got no response.
    silent_since_ms: Option<u64>,
}

impl History {
    /// Counts an attempt, at its end or at its timeout. Returns whether the next one should come early, to confirm it.
    pub fn attempted(&mut self, passed: bool) -> bool {
        if self.last.replace(passed) == Some(passed) {
            self.confirmed = Some(passed);
        }
        if passed {
            self.is_not_live = false;
            self.failure.take_if(|_| self.confirmed == Some(true));
        }
        self.confirmed != Some(passed)
    }

    /// Records a response, in time or late. Either disproves death.
    pub fn responded(&mut self, result: CheckResult, now_ms: u64) {
        self.responded_ms = now_ms;
        self.silent_since_ms = None;
        if result.outcome != CheckOutcome::Passed {
            self.failure = Some(result);
        } else if self.last == Some(false) {
            // Its only fault is that it is late.
            self.failure = None;
        } else {
            self.failure.take_if(|failure| failure.outcome == CheckOutcome::Dead);
        }
    }

    /// Records that an attempt has ended without any response.
    pub fn unanswered(&mut self, reason: String, began_ms: u64, now_ms: u64, timeout_ms: u32) {
        // A later attempt has got a response meanwhile.
        if began_ms < self.responded_ms {
            return;
        }
        let silent_ms = now_ms.saturating_sub(*self.silent_since_ms.get_or_insert(began_ms));
        let is_dead = silent_ms >= u64::from(timeout_ms) * u64::from(TIMEOUTS_UNTIL_DEAD);
        self.failure = Some(CheckResult::new(
            if is_dead {
                CheckOutcome::Dead
            } else {
                CheckOutcome::Unreachable
            },
            reason,
        ));
    }

    /// Records whether `liveness_url` has returned a bad status.
    pub fn checked_liveness(&mut self, is_bad: bool) {
        self.is_not_live = is_bad && self.last == Some(false);
    }

    #[must_use]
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
