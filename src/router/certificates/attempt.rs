//! The failure of one request for a certificate.

use std::fmt;

use pilothouse_domain::endpoint::Endpoint;

/// A failed attempt to get a certificate from one controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// Address of the controller.
    pub at: Endpoint,
    /// Why the attempt failed.
    pub why: String,
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.at, self.why)
    }
}
