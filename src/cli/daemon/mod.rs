//! `controller`, `router`, `config` and `health`: the daemons of this host.

pub(crate) mod arguments;
pub(crate) mod change;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod controller;
mod defaults;
#[cfg(test)]
mod example_tests;
pub(crate) mod first_start;
mod fleet_file;
pub(crate) mod health;
pub(crate) mod process;
pub(crate) mod reset;
pub(crate) mod router;
