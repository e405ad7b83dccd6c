//! Commands, flags and their help, as clap parses them. `commands` runs them.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use time::OffsetDateTime;

#[cfg(feature = "lab")]
use pilothouse_lab::demo::DemoArguments;
#[cfg(feature = "lab")]
use pilothouse_lab::demo::scripts::ScriptArguments;

use crate::cluster::arguments::{AdminsCommand, ClusterCommand};
use crate::cluster::status::Status;
use crate::diagnose::arguments::{CheckArguments, DebugCommand};
use crate::events::arguments::EventsArguments;
use crate::pki::arguments::PkiCommand;
use crate::routers::arguments::RoutersCommand;
use crate::routers::token::arguments::TokenCommand;
use crate::snapshot::arguments::SnapshotCommand;
use pilothouse_console::dashboard::Dashboard;
use pilothouse_console::flags::Reach;
use pilothouse_daemon::arguments::{ControllerCommand, RouterCommand};
use pilothouse_daemon::config::arguments::ConfigCommand;
use pilothouse_daemon::health::arguments::HealthArguments;
#[cfg(feature = "lab")]
use pilothouse_lab::bench::arguments::BenchCommand;
#[cfg(feature = "lab")]
use pilothouse_lab::conformance::arguments::ConformanceCommand;

/// A Raft-backed controller cluster for fleets of routers, which register over gRPC and forward TCP to working servers.
#[derive(Debug, Parser)]
#[command(
    name = "pilothouse",
    version,
    subcommand_required = true,
    arg_required_else_help = true
)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "Exit codes: 0 done, 1 refused or failed (the reason is on stderr), 2 wrong usage.")]
pub struct Arguments {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show what this host's controller and router are doing; with endpoints, the same as `cluster status`
    Status(Status),
    /// The same as `cluster members`
    Members(Reach),
    /// Find what needs repair in the whole cluster, or on this host before a start; exit code 1 if a check fails
    ///
    /// With a router's --home or --config, or on a host that has only a router, it checks that running router instead.
    ///
    /// With `-o json`: `result` (ok, warn or fail), and `checks` with `check`, `result`, `finding` and `hint`.
    Check(CheckArguments),
    /// Run or check a controller
    #[command(subcommand)]
    Controller(ControllerCommand),
    /// Run, check or enroll the router of this host
    #[command(subcommand)]
    Router(RouterCommand),
    /// Create, show and change the cluster of controllers, and its services
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Show, forget and ban the routers of the cluster
    #[command(subcommand)]
    Routers(RoutersCommand),
    /// Ban operators whose key was lost or stolen
    #[command(subcommand)]
    Admins(AdminsCommand),
    /// Show the events of all controllers and routers of the cluster
    Events(EventsArguments),
    /// Create, list and revoke join tokens, which routers exchange for certificates
    #[command(subcommand)]
    Token(TokenCommand),
    /// Save the state of the cluster to a file, and check such files
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Show the effective configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create and renew the certificates of controllers, routers and admins
    #[command(subcommand)]
    Pki(PkiCommand),
    /// Probe whether this host's daemon is ready, for containers and supervisors
    ///
    /// Exit code 0 if `/readyz` (with --alive `/livez`) succeeds,
    /// else 1 with the reason. The address, and the certificates that verify a controller, are read from the
    /// configuration of the daemon.
    Health(HealthArguments),
    /// Collect data for a bug report, or change the log filter of running controllers
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Test how routers react to a misbehaving controller
    #[command(subcommand)]
    #[cfg(feature = "lab")]
    Conformance(ConformanceCommand),
    /// Measure a cluster with simulated routers
    ///
    /// With `-o json`: `operation`, `clients`, `seconds`, `operations`, `failures` (counts by reason), `ops_per_second`,
    /// `p50_ms`, `p99_ms`, `max_ms`, `verdict`, and `longest_gap_ms` of `failover`. Ctrl-C ends a measurement early.
    #[command(subcommand)]
    #[cfg(feature = "lab")]
    Bench(BenchCommand),
    /// Run a cluster with routers on this host, and narrate its events
    #[cfg(feature = "lab")]
    Demo(DemoArguments),
    /// Print a page of the guide, or the help of a command
    ///
    /// Without a topic, it lists the pages. For other words, it lists the pages that mention them.
    Help {
        /// A page, as in `help recovery`, or a command, as in `help cluster add`
        topic: Vec<String>,
    },
    /// Print a completion script for a shell
    Completions {
        /// The shell that reads the script
        shell: clap_complete::Shell,
    },
    /// Write manual pages, one for each command
    Man {
        /// Output directory, created if it is missing; read a page with `man -l DIR/pilothouse.1`
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// Date of the pages, in seconds since 1970; by default they have none
        #[arg(long, value_name = "SECONDS", env = "SOURCE_DATE_EPOCH", value_parser = parse_unix_time)]
        epoch: Option<OffsetDateTime>,
    },
    /// Open the dashboard in your browser, with the certificate of this command line
    Dashboard(Dashboard),
    /// Do the work of a script that the demo has written
    #[command(hide = true)]
    #[cfg(feature = "lab")]
    DemoTrial(ScriptArguments),
}

fn parse_unix_time(text: &str) -> Result<OffsetDateTime, String> {
    let seconds = text.parse().map_err(|_| "it is not a whole number".to_owned())?;
    OffsetDateTime::from_unix_timestamp(seconds).map_err(|why| why.to_string())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn command_tree_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn endpoints_may_repeat_or_be_separated_by_commas() {
        let parse = |list: &[&str]| {
            Arguments::try_parse_from([&["pilothouse", "cluster", "status"], list].concat()).map(|arguments| {
                let Command::Cluster(ClusterCommand::Status(Status { reach, .. })) = arguments.command else {
                    panic!("not status")
                };
                reach.endpoints.len()
            })
        };
        assert_eq!(
            parse(&["--endpoint", "http://a:1", "--endpoint", "http://b:2"]).unwrap(),
            2
        );
        assert_eq!(parse(&["--endpoint", "https://a:1,http://b:2"]).unwrap(), 2);
        assert!(parse(&["--insecure", "--tls-dir", "x"]).is_err());
        assert!(parse(&["--endpoint", "a:1"]).is_err());
        assert!(parse(&["--timeout", "0"]).is_err());
    }
}
