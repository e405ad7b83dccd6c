//! Calls the command that the arguments name.

use clap::CommandFactory;

use super::arguments::{Arguments, Command};
use crate::cluster::{self, admins, status};
use crate::daemon::{config, controller, health, router};
use crate::diagnose::{self, check, dashboard, debug};
use crate::help::{self, man};
#[cfg(feature = "lab")]
use crate::lab::demo;
#[cfg(feature = "lab")]
use crate::lab::{bench, conformance};
use crate::routers::{self, token};
use crate::shell::homes;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::process::runtime::wait_for;
use crate::{events, pki, snapshot};

pub fn dispatch(command: Command, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        Command::Status(asked) => wait_for(diagnose::status::of_host(asked, console)),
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
        #[cfg(feature = "lab")]
        Command::Conformance(command) => wait_for(conformance::dispatch(command, console)),
        #[cfg(feature = "lab")]
        Command::Bench(command) => bench::dispatch(command, console),
        #[cfg(feature = "lab")]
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
