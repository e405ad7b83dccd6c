//! Deterministic simulation of whole clusters: see `README.md` in this folder.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test with its own harness"
)]

mod clients;
mod clock;
mod copies;
mod daemon;
mod faults;
mod hardships;
mod host;
mod invariants;
mod liar;
mod nameserver;
mod network;
mod observers;
mod operator;
mod plan;
mod record;
mod runner;
mod scenario;
mod stalls;
mod world;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let arguments = runner::Arguments::parse();
    match arguments.inside {
        Some(seed) => scenario::play(plan::Plan::new(seed, &arguments.choices)),
        None => runner::run(&arguments),
    }
}
