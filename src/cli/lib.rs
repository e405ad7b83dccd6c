//! The command line: parses arguments, runs a command and prints its result.
//!
//! ```text
//! arguments ── commands and flags         config_layers ── defaults < file < environment < flags
//! commands ─── what each command does     render ───────── values -> tables and JSON, pure
//! failure ──── errors with hints          console ──────── stdout for data, stderr for the rest
//! demo ─────── a cluster on this host     authority_dir ── files of a certificate authority
//! ```

pub mod arguments;
mod authority_dir;
pub mod commands;
pub mod config_layers;
pub mod console;
pub mod demo;
pub mod exit;
pub mod failure;
mod homes;
mod input;
mod lifetimes;
pub mod logging;
pub mod panics;
pub mod parent;
pub mod progress;
pub mod render;
pub mod signals;

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _};

use arguments::Arguments;
use console::{Console, Tone};
use exit::ExitStatus;

/// Parses the arguments, runs the command and prints its error. Returns the exit status of the process.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitStatus {
    let console = Console::detect();
    let matches = without_empty_variables(Arguments::command()).try_get_matches_from(arguments);
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => {
            // clap prints help and version to stdout and usage errors to stderr.
            let _ = error.print();
            return if error.use_stderr() {
                ExitStatus::Usage
            } else {
                ExitStatus::Done
            };
        }
    };
    match commands::dispatch(arguments.command, console) {
        Ok(status) => status,
        Err(failure) => {
            let tone = |label: &str| if label == "error:" { Tone::Bad } else { Tone::Strong };
            console.note(
                failure
                    .rendered(|label| console.err_paint(tone(label), label))
                    .trim_end(),
            );
            failure.status()
        }
    }
}

/// An empty variable counts as unset. clap would parse it as the value of its flag.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |flag: &clap::Arg| {
        flag.get_env()
            .and_then(std::env::var_os)
            .is_some_and(|value| value.is_empty())
    };
    command
        .mut_args(|flag| if is_empty(&flag) { flag.env(None) } else { flag })
        .mut_subcommands(without_empty_variables)
}
