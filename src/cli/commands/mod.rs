//! Implements the commands: each loads its configuration, calls the code that decides, and prints the result.

mod admins;
mod bench;
mod check;
mod cluster;
mod config;
mod configured;
mod conformance;
mod controller;
mod daemon;
mod dashboard;
mod debug;
mod enroll;
mod events;
mod fleet;
mod health;
mod help;
mod join;
mod maintenance;
mod man;
mod membership;
mod new_config;
mod pki;
mod prepare;
mod reach;
mod recovering;
mod report;
mod router;
mod routers;
mod services;
mod setup;
mod snapshot;
mod staleness;
mod status;
mod token;
mod upgrade;

use std::future::Future;

use clap::CommandFactory;

use super::arguments::{Arguments, Command};
use super::console::Console;
use super::demo;
use super::exit::ExitStatus;
use super::failure::Failure;
use super::homes;

pub fn dispatch(command: Command, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        Command::Status(asked) => wait_for(status::of_host(asked, console)),
        Command::Members(reach) => wait_for(status::show_members(&reach, console)),
        Command::Check(asked) => wait_for(check::dispatch(asked, console)),
        Command::Debug(command) => wait_for(debug::dispatch(command, console)),
        Command::Controller(command) => controller::dispatch(command, console),
        Command::Router(command) => router::dispatch(command, console),
        Command::Cluster(command) => wait_for(cluster::dispatch(command, console)),
        Command::Routers(command) => wait_for(routers::dispatch(command, console)),
        Command::Admins(command) => wait_for(admins::dispatch(command, console)),
        Command::Events(arguments) => wait_for(events::dispatch(arguments, console)),
        Command::Token(command) => wait_for(token::dispatch(command, console)),
        Command::Snapshot(command) => wait_for(snapshot::dispatch(command, console)),
        Command::Config(command) => config::dispatch(command, console),
        Command::Pki(command) => pki::dispatch(command, console),
        Command::Health(mut asked) => {
            asked.config = asked
                .config
                .or_else(|| homes::any_config().filter(|_| asked.url.is_none()));
            wait_for(health::ask(&asked, console))
        }
        Command::Dashboard(asked) => wait_for(dashboard::serve(&asked, console)),
        Command::Conformance(command) => wait_for(conformance::dispatch(command, console)),
        Command::Bench(command) => bench::dispatch(command, console),
        Command::Demo(arguments) => wait_for(demo::run(&arguments)),
        Command::Help { topic } => help::print(&topic, console),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "pilothouse", &mut script);
            console.data(&String::from_utf8_lossy(&script))?;
            Ok(ExitStatus::Done)
        }
        Command::Man { dir, epoch } => man::write(&dir, epoch, console),
    }
}

/// Runs an async command on this thread.
fn wait_for(command: impl Future<Output = Result<ExitStatus, Failure>>) -> Result<ExitStatus, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(command)
}
