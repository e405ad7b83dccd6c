//! The replacement of issuers, on the hosts that trust them.

mod install;
#[cfg(test)]
mod tests;

pub use self::install::{InstallError, Update};
pub use crate::trust::statement::anchor_names;
pub use crate::trust::statement::{Anchors, Statement, newest_s};
