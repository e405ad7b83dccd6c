//! Arguments of `events`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use pilothouse_console::flags::Reach;
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::events::Severity;

/// Arguments of `events`.
#[derive(Debug, Clone, Args)]
pub struct EventsArguments {
    /// Keep running, and print new events as they arrive
    #[arg(long, short = 'f')]
    pub follow: bool,
    /// Lowest severity to show
    #[arg(long, value_enum, default_value_t = MinSeverity::Info, value_name = "SEVERITY")]
    pub severity: MinSeverity,
    /// Show the audit log instead: changes of membership, tokens, bans, upgrades, transfers and certificates
    #[arg(long)]
    pub audit: bool,
    /// Only events from or about this router
    #[arg(long, value_name = "ID")]
    pub router: Option<RouterId>,
    /// Only events within this time, as in 15m
    #[arg(long, value_name = "TIME", value_parser = pilothouse_console::flags::duration)]
    pub since: Option<Duration>,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// Values of `--severity`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MinSeverity {
    /// All events
    Info,
    /// Problems, whether handled or not
    Warning,
    /// Problems that need an operator
    Error,
}

impl From<MinSeverity> for Severity {
    fn from(least: MinSeverity) -> Self {
        match least {
            MinSeverity::Info => Self::Info,
            MinSeverity::Warning => Self::Warning,
            MinSeverity::Error => Self::Error,
        }
    }
}
