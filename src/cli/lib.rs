//! The command line: parses the arguments, runs an operator's command and prints its result.
//!
//! [`arguments`] has the tree of all commands, `entry` parses the words, and `commands` calls the command that was
//! chosen. That includes the commands of the crates `daemon` and `lab`. What all three crates share is in `console`, as
//! is `dashboard`.
//!
//! A command lives in one folder. In most folders, `arguments.rs` has its flags, `render.rs` turns its result into
//! text, and the other files run it. Each row uses only those above it.
//!
//! | folder | commands |
//! |---|---|
//! | `events`, `routers`, `snapshot` | those of that name, and `token` |
//! | `cluster` | `cluster` and `admins` |
//! | `pki` | `pki` |
//! | `diagnose` | `status`, `check`, `debug` |
//! | `help` | `help`, `man`, `completions` |

pub mod arguments;
mod cluster;
mod commands;
mod diagnose;
#[cfg_attr(test, allow(dead_code, reason = "the unit tests lack `run`"))]
mod entry;
mod events;
#[cfg(test)]
mod golden;
mod help;
mod pki;
mod routers;
mod snapshot;

pub use pilothouse_console::output::exit::ExitStatus;

/// Parses the arguments, runs the command and prints its error. Returns the exit status of the process.
// The unit tests are built without this function. They run no command, but rustc would compile all that an exported
// generic or async function calls.
#[cfg(not(test))]
pub fn run(arguments: impl IntoIterator<Item = std::ffi::OsString>) -> ExitStatus {
    entry::run(Vec::from_iter(arguments))
}
