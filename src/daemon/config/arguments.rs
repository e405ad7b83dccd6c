//! Arguments of `config …`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::arguments::CommonFlags;
use pilothouse_console::flags::OutputFlag;

/// `config …`
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print the effective values of defaults, file, PILOTHOUSE_… variables and flags
    Show(ConfigShow),
}

/// `config show`
#[derive(Debug, Args)]
#[command(mut_arg("config", pilothouse_console::host::homes::or_home))]
pub struct ConfigShow {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Daemon that the configuration is for [default: detected from the keys in the file]
    #[arg(long, value_enum)]
    pub role: Option<DaemonKind>,
    /// Also show the source of each value
    #[arg(long)]
    pub origin: bool,
    /// Flags that both daemons have.
    #[command(flatten)]
    pub flags: CommonFlags,
    /// Output format.
    #[command(flatten)]
    pub output: OutputFlag,
}

/// The daemons that have a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DaemonKind {
    /// A controller
    Controller,
    /// A router
    Router,
}

impl DaemonKind {
    /// The name in commands and in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Router => "router",
        }
    }
}
