//! Commands, flags and their help, as clap parses them. `commands` runs them.

mod bench;
mod cluster;
mod config;
mod conformance;
mod daemon;
mod diagnosis;
mod enrolment;
mod events;
mod health;
mod pki;
mod routers;
mod setup;
mod snapshot;
mod token;
mod upgrade;

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, Parser, Subcommand, ValueEnum};
use time::OffsetDateTime;

use crate::demo::DemoArguments;
use pilothouse_domain::endpoint::Endpoint;

pub use bench::{BenchCommand, BenchFanout, BenchLoad, BenchWrites};
pub use cluster::{
    AdminsCommand, Change, ClusterCommand, ClusterServices, ClusterSetAddress, RemovalFlags, ServicesCommand, Status,
    TimeCommand,
};
pub use config::{ConfigCommand, ConfigShow, Role};
pub use conformance::{CaseSelection, ConformanceCommand, LiarConformance, ReportForm, RouterConformance};
pub use daemon::{CommonFlags, ControllerCommand, ControllerFlags, RouterCommand, RouterFlags};
pub use diagnosis::{Check, DebugCommand};
pub(crate) use enrolment::STEP_SECONDS;
pub use enrolment::{ControllerJoin, Owner, RouterEnroll, RouterPrepare, SecretText};
pub use events::{EventsArguments, MinSeverity};
pub use health::Health;
pub use pki::{PkiCluster, PkiCommand, PkiInit, PkiIssue, PkiRenew, PkiRotate, PkiShow, RotationRisk};
pub use routers::{Filter, RoutersCommand, Targets};
pub use setup::{ClusterInit, ClusterInvite, Dashboard, RouterPurpose};
pub use snapshot::{ControllerRecover, ControllerRestore, SnapshotCommand, SnapshotSave};
pub use token::{TokenCommand, TokenCreate};
pub use upgrade::{UpgradeCommand, UpgradeFinalize};

/// Admin socket of a packaged controller. Commands use it unless `--endpoint` or a configuration names another address.
pub const ADMIN_SOCKET: &str = "/run/pilothouse/admin.sock";

/// Raft-replicated controllers, and router agents that always keep a usable list of them.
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
    /// Show the state and the problems of the daemon on this host; with endpoints, the same as `cluster status`
    Status(Status),
    /// The same as `cluster members`
    Members(Reach),
    /// Check the cluster, its routers, or this host before a start; exit code 1 if a check fails
    ///
    /// With `-o json`: `result` (ok, warn or fail), and `checks` with `check`, `result`, `finding` and `hint`.
    Check(Check),
    /// Run or check a controller
    #[command(subcommand)]
    Controller(ControllerCommand),
    /// Run, check or enroll the router agent of this host
    #[command(subcommand)]
    Router(RouterCommand),
    /// Show and change the cluster of controllers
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
    /// Check whether a controller or router on this host is ready
    ///
    /// For health checks of containers and supervisors. Exit code 0 if `/readyz` (with --alive `/livez`) succeeds,
    /// else 1 with the reason. The address, and the certificates that verify a controller, are read from the
    /// configuration of the daemon.
    Health(Health),
    /// Collect data for a bug report, or change the log filter of running controllers
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Test how routers react to a misbehaving controller
    #[command(subcommand)]
    Conformance(ConformanceCommand),
    /// Measure a cluster with simulated routers
    ///
    /// With `-o json`: `operation`, `clients`, `seconds`, `operations`, `failures` (counts by reason), `ops_per_second`,
    /// `p50_ms`, `p99_ms`, `max_ms`, `verdict`, and `longest_gap_ms` of `failover`. Ctrl-C ends a measurement early.
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Run a cluster with routers on this host, and narrate its events
    Demo(DemoArguments),
    /// Print a page of the guide, or the help of a command
    ///
    /// Without a topic, it lists the pages.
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
        #[arg(long, value_name = "SECONDS", env = "SOURCE_DATE_EPOCH", value_parser = moment)]
        epoch: Option<OffsetDateTime>,
    },
    /// Open the dashboard in your browser, with the certificate of this command line
    Dashboard(Dashboard),
}

/// Output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// A table for people
    Table,
    /// One JSON value on stdout, for programs
    Json,
}

/// `-o` and `--json`.
#[derive(Debug, Clone, Copy)]
pub struct OutputFlag {
    pub output: Output,
    /// Whether a table has all its columns.
    pub wide: bool,
    /// Only `check` offers this format.
    pub junit: bool,
}

impl Args for OutputFlag {
    fn augment_args(command: clap::Command) -> clap::Command {
        let output = Arg::new("output")
            .short('o')
            .long("output")
            .value_name("FORMAT")
            .default_value("table")
            .value_parser(["table", "wide", "json"])
            .help("Output format; wide adds columns to the tables of routers and members");
        let json = Arg::new("json")
            .long("json")
            .action(ArgAction::SetTrue)
            .conflicts_with("output");
        command.arg(output).arg(json.help("The same as -o json"))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OutputFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is = |format| {
            matches
                .get_one::<String>("output")
                .is_some_and(|chosen| chosen == format)
        };
        let output = if is("json") || matches.get_flag("json") {
            Output::Json
        } else {
            Output::Table
        };
        Ok(Self {
            output,
            wide: is("wide"),
            junit: is("junit"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flag| *self = flag)
    }
}

/// How to reach the cluster: addresses, credentials and timeout.
#[derive(Debug, Clone, Args)]
pub struct Reach {
    /// Admin port of a controller (repeatable) [default: from --config, from `cluster init`, or the controller on this host]
    #[arg(
        long = "endpoint",
        value_name = "https://HOST:PORT",
        env = "PILOTHOUSE_ENDPOINT",
        value_delimiter = ',',
        value_parser = endpoint
    )]
    pub endpoints: Vec<Endpoint>,
    /// A file with `endpoints = ["https://HOST:PORT"]` and a table `[tls]`, or the configuration of a controller
    #[arg(long, value_name = "FILE", env = "PILOTHOUSE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Directory of an admin or viewer certificate, as written by `pilothouse pki issue`
    #[arg(long, value_name = "DIR", conflicts_with = "insecure")]
    pub tls_dir: Option<PathBuf>,
    /// Connect without TLS (http://) to a controller on this host
    #[arg(long, env = "PILOTHOUSE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    pub insecure: bool,
    /// Give up after this many seconds, or a time such as 5m [default: 15; 60 for a change, longer with --wait]
    #[arg(long, value_name = "SECONDS", env = "PILOTHOUSE_TIMEOUT", value_parser = seconds)]
    pub timeout: Option<NonZeroU32>,
    /// Output format.
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Reach {
    /// The `--timeout`, or `default` if it was not given.
    #[must_use]
    pub fn deadline_or(&self, default: Duration) -> Duration {
        self.timeout
            .map_or(default, |seconds| Duration::from_secs(u64::from(seconds.get())))
    }
}

fn endpoint(text: &str) -> Result<Endpoint, String> {
    let clean = crate::input::url(text).unwrap_or_else(|| text.trim().to_owned());
    clean.parse().map_err(|why| format!("it {why}"))
}

fn percent(text: &str) -> Result<f64, &'static str> {
    let share = text.strip_suffix('%').and_then(|number| number.parse().ok());
    share
        .filter(|share| (0.0..=100.0).contains(share))
        .ok_or("write a share from 0% to 100%, as in 95%")
}

fn seconds(text: &str) -> Result<NonZeroU32, String> {
    let seconds = text
        .parse()
        .or_else(|_| token::duration(text).map(|time| time.as_secs()))?;
    u32::try_from(seconds)
        .ok()
        .and_then(NonZeroU32::new)
        .ok_or_else(|| "it is 0, or too long".to_owned())
}

fn moment(text: &str) -> Result<OffsetDateTime, String> {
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
