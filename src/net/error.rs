//! Connection errors. They name the stage that failed, because each stage has another remedy.

use std::fmt;
use std::io;
use std::net::SocketAddr;

/// How far a connection attempt got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Stage {
    Resolve,
    Connect,
    /// The TLS handshake, including the check of the peer's identity.
    #[strum(serialize = "TLS")]
    Tls,
    /// The first message of the application protocol.
    Welcome,
}

/// A failed attempt to connect to one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressFailure {
    pub at: SocketAddr,
    pub stage: Stage,
    pub reason: String,
    /// Whether the host accepted the connection and then stayed silent, as it does for a stalled process.
    pub hangs: bool,
}

impl fmt::Display for AddressFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.stage, self.at, self.reason)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The configuration forbids this connection.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The name cannot be resolved, and no earlier address is known.
    #[error("cannot resolve {name}: {reason}")]
    Unresolved { name: String, reason: String },
    #[error("{}", failures_in_words(.failures, .unresolved.as_deref()))]
    Unreached {
        /// One entry for each address that was tried.
        failures: Vec<AddressFailure>,
        /// Why the name could not be resolved, if addresses of an earlier look-up were used.
        unresolved: Option<String>,
    },
}

impl DialError {
    /// The furthest stage that any attempt reached.
    pub fn stage(&self) -> Stage {
        match self {
            Self::Unsupported(_) => Stage::Connect,
            Self::Unresolved { .. } => Stage::Resolve,
            Self::Unreached { failures, .. } => failures
                .iter()
                .map(|failure| failure.stage)
                .max()
                .unwrap_or(Stage::Connect),
        }
    }

    /// Whether the process at any address [hangs](AddressFailure::hangs).
    pub fn hangs(&self) -> bool {
        matches!(self, Self::Unreached { failures, .. } if failures.iter().any(|failure| failure.hangs))
    }
}

fn failures_in_words(failures: &[AddressFailure], unresolved: Option<&str>) -> String {
    let known = unresolved.map(|why| format!("resolve: {why}, the last good addresses were tried"));
    let parts: Vec<_> = known
        .into_iter()
        .chain(failures.iter().map(AddressFailure::to_string))
        .collect();
    parts.join("; ")
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        let kind = match &error {
            DialError::Unsupported(_) => io::ErrorKind::Unsupported,
            DialError::Unresolved { .. } => io::ErrorKind::HostUnreachable,
            DialError::Unreached { .. } => io::ErrorKind::NotConnected,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_stage_of_each_address() {
        let failure = |at: &str, stage, reason: &str| AddressFailure {
            at: at.parse().unwrap(),
            stage,
            reason: reason.into(),
            hangs: false,
        };
        let error = DialError::Unreached {
            failures: vec![
                failure("[2001:db8::1]:7002", Stage::Connect, "no answer within 2000 ms"),
                failure("10.0.0.1:7002", Stage::Tls, "unknown issuer"),
            ],
            unresolved: None,
        };
        assert_eq!(
            error.to_string(),
            "connect [2001:db8::1]:7002: no answer within 2000 ms; TLS 10.0.0.1:7002: unknown issuer"
        );
        assert_eq!(error.stage(), Stage::Tls);
        assert_eq!(io::Error::from(error.clone()).to_string(), error.to_string());
    }
}
