//! The exit status of the process.

use std::process::ExitCode;

/// The exit codes. They are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
pub enum ExitStatus {
    Done,
    Failed,
    Usage,
}

impl ExitStatus {
    /// The number that the shell gets.
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Usage => 2,
        }
    }

    /// Description for the manual pages.
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Done => "Done.",
            Self::Failed => "Refused or failed; the reason is on standard error.",
            Self::Usage => "Wrong usage.",
        }
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        Self::from(status.code())
    }
}
