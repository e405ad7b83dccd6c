//! The command line, as operators and their scripts use it.

pub(crate) mod cli;
mod first_messages;
pub(crate) mod health;
pub(crate) mod operator_commands;
pub(crate) mod pki;
mod pki_cluster;
pub(crate) mod service_manager;
