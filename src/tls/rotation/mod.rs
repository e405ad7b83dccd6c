//! The replacement of issuers, on the hosts that trust them.
//!
//! | module | what it is |
//! |---|---|
//! | `statement` | trust anchors with a number, signed by the issuer of controllers |
//! | `install` | checks new files against those in use, and replaces them |
//! | `router_issuers` | tells a router's valid certificate from a lapsed one |

mod install;
mod router_issuers;
mod statement;
#[cfg(test)]
mod tests;

pub use self::install::{InstallError, Update};
pub(crate) use self::router_issuers::RouterIssuers;
pub use self::statement::{Anchors, Statement};

/// When the newest certificate of a PEM text became valid, in Unix seconds; 0 if there is none. Each issuer of an
/// authority begins later than its predecessor, so this identifies it.
#[must_use]
pub fn newest_s(pem: &str) -> u64 {
    let all = crate::pem::certificates(pem.as_bytes()).unwrap_or_default();
    all.iter()
        .map(|one| crate::certificate::since_s(one))
        .max()
        .unwrap_or(0)
}
