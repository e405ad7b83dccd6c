//! The command line, as operators and their scripts use it.

pub(crate) mod cli;
pub(crate) mod cluster_lifecycle;
pub(crate) mod diagnosis;
mod first_messages;
pub(crate) mod guide;
pub(crate) mod health;
pub(crate) mod narrow_terminal;
pub(crate) mod operator_commands;
pub(crate) mod pki;
pub(crate) mod service_manager;
