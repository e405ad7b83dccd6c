//! The command line: parses arguments, runs a command and prints its result.
//!
//! [`arguments`] has the tree of commands, and `commands` calls the one that was chosen. A command lives in one
//! folder: `arguments.rs` has its flags, `render.rs` turns its result into text, and the other files run it. Each row
//! uses only those above it.
//!
//! | folder | commands |
//! |---|---|
//! | `shell` | none: input, configuration, output and the connection to a cluster, which the commands share |
//! | `events`, `routers`, `snapshot` | those of that name, and `token` |
//! | `cluster` | `cluster` and `admins` |
//! | `pki` | `pki` |
//! | `daemon` | `controller`, `router`, `config`, `health` |
//! | `diagnose` | `status`, `check`, `debug`, `dashboard` |
//! | `lab` | `demo`, `bench`, `conformance` |
//! | `help` | `help`, `man` |

pub mod arguments;
mod cluster;
mod commands;
mod daemon;
mod diagnose;
#[cfg_attr(test, allow(dead_code, reason = "the unit tests lack `run`"))]
mod entry;
mod events;
#[cfg(test)]
mod golden;
mod help;
#[cfg(feature = "lab")]
#[cfg_attr(
    test,
    allow(unused, unreachable_pub, reason = "the unit tests do not export the demo")
)]
mod lab;
mod pki;
mod routers;
mod shell;
mod snapshot;

pub use self::shell::config_layers;
pub use self::shell::output::exit::ExitStatus;

/// Parses the arguments, runs the command and prints its error. Returns the exit status of the process.
// The unit tests are built without this function. They run no command, but rustc would compile all that an exported
// generic or async function calls.
#[cfg(not(test))]
pub fn run(arguments: impl IntoIterator<Item = std::ffi::OsString>) -> ExitStatus {
    entry::run(Vec::from_iter(arguments))
}
