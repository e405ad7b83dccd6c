//! The defaults of the tables that both daemons have.

use pilothouse_ops::config::{AlertsFile, LogFile};
use pilothouse_ops::events::Severity;

pub(super) fn alerts() -> AlertsFile {
    AlertsFile {
        severity: Some(Severity::Warning.as_str().into()),
        ..AlertsFile::default()
    }
}

pub(super) fn log() -> LogFile {
    LogFile {
        format: Some("text".into()),
        level: Some("info".into()),
    }
}
