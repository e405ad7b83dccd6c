//! The one form in which `check`, the checks of a host and the dashboard state their results.

use serde::Serialize;

use crate::events::Severity;

/// Something that needs repair. With the severity `Info`, it is a check that has passed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The stable name of a check, or of a kind of event.
    pub code: String,
    pub severity: Severity,
    /// What is wrong, and whom that affects.
    pub message: String,
    /// What to do. It is empty if nothing has to be done, or if the message ends with its remedy.
    pub hint: String,
}
