//! How one attempt of a check has ended.

use crate::REASON_CHARS_MAX;
use pilothouse_balancer_rules::checks::{CheckOutcome, CheckResult};
use pilothouse_domain::text::excerpt;

pub(super) enum Response {
    Result(CheckResult),
    /// Nothing came back, not even a refusal; the text is the reason. A server that stays silent for long enough counts
    /// as dead.
    Silence(String),
}

impl Response {
    pub(super) fn of(outcome: CheckOutcome, reason: impl AsRef<str>) -> Self {
        Self::Result(CheckResult::new(outcome, excerpt(reason.as_ref(), REASON_CHARS_MAX)))
    }

    pub(super) fn is(&self, outcome: CheckOutcome) -> bool {
        matches!(self, Self::Result(result) if result.outcome == outcome)
    }
}
