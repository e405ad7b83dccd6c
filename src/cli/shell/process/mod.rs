//! The process around a command.

pub mod logging;
pub mod panics;
pub mod parent;
pub(crate) mod runtime;
pub mod signals;
