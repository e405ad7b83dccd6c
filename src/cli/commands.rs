//! Calls the command that the arguments name.

use std::path::PathBuf;

use super::arguments::Command;
use crate::cluster::arguments::{AdminsCommand, ClusterCommand, ClusterServices, ServicesCommand};
use crate::cluster::{self, admins, lost_bans, status};
use crate::diagnose::{self, check, debug};
use crate::help::{self, man};
use crate::pki::arguments::PkiCommand;
use crate::routers::arguments::RoutersCommand;
use crate::routers::token::arguments::TokenCommand;
use crate::routers::{self, token};
use crate::{events, pki, snapshot};
use pilothouse_console::authority_dir::in_use::authority_for;
use pilothouse_console::dashboard;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_daemon::commands::{for_controller, for_router};
use pilothouse_daemon::{config, health};
#[cfg(feature = "lab")]
use pilothouse_lab::demo;
#[cfg(feature = "lab")]
use pilothouse_lab::{bench, conformance};

/// Replaces the default of a command's `--dir` with the CA that belongs to the configuration file in use.
pub(crate) fn choose_authority(command: &mut Command) -> Result<(), Failure> {
    // `pki issue` and `pki renew` contact no cluster, so they lack the flag that reads this variable.
    let variable = std::env::var_os("PILOTHOUSE_CONFIG").filter(|value| !value.is_empty());
    let (dir, config) = match command {
        Command::Pki(PkiCommand::Issue(asked)) => (&mut asked.dir, variable.map(PathBuf::from)),
        Command::Pki(PkiCommand::Renew(asked)) => (&mut asked.dir, variable.map(PathBuf::from)),
        Command::Pki(PkiCommand::Operator(asked)) => (&mut asked.dir, asked.reach.config.clone()),
        Command::Pki(PkiCommand::Rotate(asked)) => (&mut asked.dir, asked.reach.config.clone()),
        Command::Cluster(ClusterCommand::Invite(asked)) => (&mut asked.dir, asked.reach.config.clone()),
        Command::Cluster(ClusterCommand::Restore(asked)) => (&mut asked.dir, asked.config.clone()),
        _ => return Ok(()),
    };
    *dir = authority_for(config.as_deref())?;
    Ok(())
}

/// The way to the cluster, if the command is one with which an operator rebuilds it after a recovery.
fn reach_of_a_change(command: &Command) -> Option<&Reach> {
    match command {
        Command::Cluster(ClusterCommand::Invite(asked)) => Some(&asked.reach),
        Command::Cluster(ClusterCommand::Add { change, .. } | ClusterCommand::Promote { change, .. }) => {
            (!change.dry_run).then_some(&change.reach)
        }
        Command::Cluster(ClusterCommand::Services(ClusterServices {
            command: Some(ServicesCommand::Set(asked)),
            ..
        })) => (!asked.flags.dry_run).then_some(&asked.flags.reach),
        // With `--standing`, a failure must not end the command.
        Command::Token(TokenCommand::Create(asked)) => (!asked.standing).then_some(&asked.reach),
        Command::Admins(AdminsCommand::Ban { reach, .. }) => Some(reach),
        Command::Routers(RoutersCommand::Ban { targets, reach }) => (!targets.dry_run).then_some(reach),
        _ => None,
    }
}

pub(crate) fn execute(command: Command, console: Console) -> Result<ExitStatus, Failure> {
    if let Some(reach) = reach_of_a_change(&command) {
        wait_for(async { lost_bans::repeat(reach, console).await.map(|()| ExitStatus::Done) })?;
    }
    match command {
        Command::Status(asked) => wait_for(diagnose::status::of_host(asked, console)),
        Command::Members(reach) => wait_for(status::show_members(&reach, console)),
        Command::Check(asked) => wait_for(check::dispatch(asked, console)),
        Command::Debug(command) => wait_for(debug::dispatch(command, console)),
        Command::Controller(command) => for_controller(command, console),
        Command::Router(command) => for_router(command, console),
        Command::Cluster(command) => wait_for(cluster::dispatch(command, console)),
        Command::Routers(command) => wait_for(routers::dispatch(command, console)),
        Command::Admins(command) => wait_for(admins::dispatch(command, console)),
        Command::Events(arguments) => wait_for(events::dispatch(arguments, console)),
        Command::Token(command) => wait_for(token::dispatch(command, console)),
        Command::Snapshot(command) => wait_for(snapshot::dispatch(command, console)),
        Command::Config(command) => config::dispatch(command, console),
        Command::Pki(command) => pki::dispatch(command, console),
        Command::Health(asked) => wait_for(health::of_host(asked, console)),
        Command::Dashboard(asked) => wait_for(dashboard::serve(&asked, console)),
        #[cfg(feature = "lab")]
        Command::Conformance(command) => conformance::dispatch(command, console),
        #[cfg(feature = "lab")]
        Command::Bench(command) => bench::dispatch(command, console),
        #[cfg(feature = "lab")]
        Command::Demo(arguments) => demo::run(&arguments),
        #[cfg(feature = "lab")]
        Command::DemoTrial(arguments) => demo::scripts::run(arguments, console),
        Command::Help { topic } => help::print(&topic, console),
        Command::Completions { shell } => {
            console.data(&help::completions::script(shell))?;
            Ok(ExitStatus::Done)
        }
        Command::Man { dir, epoch } => man::write(&dir, epoch, console),
    }
}
