//! The `[certificates]` table of a controller's configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use pilothouse_ops::config::Problems;

const GRACE_DAYS_DEFAULT: u32 = 365;
/// Longest grace, which is as long as an issuer usually lasts.
const GRACE_DAYS_MAX: u32 = 3_650;

/// The table as written. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CertificatesFile {
    /// Days after the end of a router's certificate in which the router may renew it; 0 switches that off.
    pub grace_days: Option<u32>,
    /// Whether another tool manages the files in `[tls]`, so that `pilothouse pki rotate` may not replace them.
    pub read_only: Option<bool>,
}

/// The validated table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificatesConfig {
    /// The time after the end of a router's certificate in which the router may still renew it; zero allows none.
    pub grace: Duration,
    /// Whether another tool manages the certificate files, so that this controller refuses to replace them.
    pub is_read_only: bool,
}

impl CertificatesFile {
    pub(super) fn resolve(&self, problems: &mut Problems) -> CertificatesConfig {
        let days = self.grace_days.unwrap_or(GRACE_DAYS_DEFAULT);
        if days > GRACE_DAYS_MAX {
            problems.add(
                "certificates.grace_days",
                format!("is {days}"),
                format!("choose 0 to {GRACE_DAYS_MAX}"),
            );
        }
        CertificatesConfig {
            grace: Duration::from_hours(24) * days,
            is_read_only: self.read_only.unwrap_or(false),
        }
    }
}
