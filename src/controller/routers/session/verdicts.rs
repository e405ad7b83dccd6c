//! Tracks which verdicts have been sent to the router of a session. The `Checker` numbers the whole set of verdicts,
//! and raises that number at each change.
//!
//! Terms: verdict in `guide/concepts.md`.

use crate::balancing::checker::Checker;
use pilothouse_proto::router::Verdicts;

pub(super) enum SentVerdicts {
    /// The router does not know the message.
    Never,
    /// The number of the verdicts that were sent last, which is 0 before the first.
    Number(u64),
}

impl SentVerdicts {
    pub(super) const fn new(is_capable: bool) -> Self {
        if is_capable { Self::Number(0) } else { Self::Never }
    }

    /// Returns the verdicts if they have changed, and records them as sent. The first ones are sent even if there are
    /// no checks, because they tell a router that a service no longer has a primary.
    pub(super) fn next(&mut self, checker: &Checker) -> Option<Verdicts> {
        let Self::Number(sent) = self else { return None };
        let (number, verdicts) = checker.verdicts_after(*sent)?;
        *sent = number;
        Some(verdicts)
    }
}
