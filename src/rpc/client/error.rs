//! Why a request of an operator failed.

use std::fmt;
use std::path::PathBuf;

use tonic::Code;

use pilothouse_domain::endpoint::Endpoint;

/// The address of a controller for admin requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Endpoint(Endpoint),
    /// The Unix socket of a controller on this host.
    Socket(PathBuf),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Endpoint(endpoint) => endpoint.fmt(f),
            Self::Socket(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(
        "no controller is configured: use --endpoint https://HOST:PORT, set PILOTHOUSE_ENDPOINT, or run this on a \
         controller's host"
    )]
    NoTarget,
    #[error(
        "no controller answered ({}): check that the addresses are those of admin ports, and that a controller is \
         running",
        attempts(.tried)
    )]
    Unreachable {
        /// Every endpoint with the reason of its failure.
        tried: Vec<(Target, String)>,
    },
    #[error("{at}: {message}")]
    Refused {
        at: Target,
        /// Stable code of the reason; empty if the controller did not state it.
        reason: String,
        message: String,
        hint: Option<String>,
        code: Code,
    },
    /// The response did not arrive in time, or the connection failed after the request was sent.
    #[error(
        "{at} did not complete its response ({message}): check `pilothouse cluster status` before you repeat a change"
    )]
    Broken { at: Target, message: String },
}

fn attempts(tried: &[(Target, String)]) -> String {
    let attempts: Vec<_> = tried.iter().map(|(target, why)| format!("{target}: {why}")).collect();
    attempts.join("; ")
}
