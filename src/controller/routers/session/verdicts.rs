//! Tracks which verdicts the router of a session has.

use crate::applications::checker::Checker;
use pilothouse_proto::router::Verdicts;

pub(super) enum SentVerdicts {
    /// The router does not know the message.
    Never,
    NotYet,
    Number(u64),
}

impl SentVerdicts {
    pub(super) const fn new(is_capable: bool) -> Self {
        if is_capable { Self::NotYet } else { Self::Never }
    }

    /// The verdicts to send, if they have changed. The first are sent even without checks, because they end a primary.
    pub(super) fn next(&mut self, checker: &Checker) -> Option<Verdicts> {
        let number = checker.number();
        if matches!(*self, Self::Never) || matches!(*self, Self::Number(sent) if sent == number) {
            return None;
        }
        *self = Self::Number(number);
        Some(checker.verdicts(false))
    }
}
