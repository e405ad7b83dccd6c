//! The replacement of issuers, on the hosts that trust them.
//!
//! | module | what it is |
//! |---|---|
//! | `statement` | trust anchors with a number, signed by the issuer of controllers |
//! | `install` | checks new files against those in use, and replaces them |
//! | `router_issuers` | tells a router's valid certificate from a lapsed one |

mod install;
pub(crate) mod router_issuers;
pub(crate) mod statement;
#[cfg(test)]
mod tests;

pub use self::install::{InstallError, Update};
#[doc(hidden)]
pub use self::statement::anchor_names;
pub use self::statement::{Anchors, Statement, newest_s};
