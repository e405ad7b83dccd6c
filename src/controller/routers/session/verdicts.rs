//! Tracks which verdicts the router of a session has.

use crate::services::checks::Checker;
use pilothouse_proto::router::Verdicts;

pub(super) enum SentVerdicts {
    /// The router does not know the message.
    Never,
    /// 0 before the first.
    Number(u64),
}

impl SentVerdicts {
    pub(super) const fn new(is_capable: bool) -> Self {
        if is_capable { Self::Number(0) } else { Self::Never }
    }

    /// The verdicts to send, if they have changed. The first are sent even without checks, because they end a primary.
    pub(super) fn next(&mut self, checker: &Checker) -> Option<Verdicts> {
        let Self::Number(sent) = self else { return None };
        let (number, verdicts) = checker.verdicts_after(*sent)?;
        *sent = number;
        Some(verdicts)
    }
}
