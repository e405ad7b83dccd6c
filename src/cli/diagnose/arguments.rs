//! Arguments of `check` and `debug …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cluster::naming::IdOrName;
use pilothouse_console::flags::Reach;

/// `check`
#[derive(Debug, Args)]
#[command(mut_arg("output", |output| output.value_parser(["table", "json", "junit"]).help("Output format")))]
#[command(mut_arg("config", pilothouse_console::host::homes::or_home))]
pub struct CheckArguments {
    /// Check this host for the controller or router that --config describes: disk, clock, ports, names, files, limits
    #[arg(long, conflicts_with = "routers")]
    pub pre: bool,
    /// Check only the routers, and more strictly: which lag, refuse lists, run on a fallback or use an old protocol
    #[arg(long)]
    pub routers: bool,
    /// Repeat the checks until none fails, for 5 minutes or until --timeout; a broken service or link only warns
    #[arg(long)]
    pub wait: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// `debug …`
#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Write status, checks, events, and the metrics, log and configuration of every controller into one tar file
    ///
    /// It contains no keys, tokens or credentials, but addresses and the ids of routers and operators. On a host that
    /// has only a router, it has that router's checks, status, list and metrics.
    Bundle {
        /// The file to create
        #[arg(default_value = "pilothouse-debug.tar")]
        file: PathBuf,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Change the log filter of controllers until they restart or reload
    LogLevel {
        /// A level, also by subject or module, as in info,session=debug; `pilothouse help troubleshooting` lists the
        /// subjects
        filter: String,
        /// Only on the controller with this id, name or host [default: on all]
        #[arg(long, value_name = "ID")]
        controller: Option<IdOrName>,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
}
