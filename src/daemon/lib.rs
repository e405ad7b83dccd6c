//! Runs a controller or a router as a process of this host: the commands `controller`, `router`, `config` and `health`.
//! What a running daemon does is in the crates `controller` and `router`.
//!
//! Each row uses only those above it.
//!
//! | module | content |
//! |---|---|
//! | `first_start`, `fleet_file` | the lock of a home that is being filled; the file that a fleet's routers share |
//! | `host_checks` | finds the problems of a start without starting the daemon |
//! | `change`, `process` | reloads and upgrades; the runtime, the log and the signals |
//! | [`arguments`] | the flags of `controller` and `router` |
//! | [`health`] | asks the daemon of this host whether it is ready |
//! | [`controller`] | makes a home from an invitation, and starts, checks, recovers or restores a controller |
//! | [`router`] | enrolls, starts and checks a router |
//! | [`config`], `reset` | shows the effective configuration; moves a stopped daemon's files aside |
//! | [`commands`] | calls the subcommand that was chosen |

pub mod arguments;
pub(crate) mod change;
pub mod commands;
pub mod config;
pub mod controller;
#[cfg(test)]
mod example_tests;
pub(crate) mod external_files;
mod first_start;
mod fleet_file;
pub mod health;
mod host_checks;
pub(crate) mod process;
pub(crate) mod reset;
pub mod router;
