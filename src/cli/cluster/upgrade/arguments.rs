//! Arguments of `cluster upgrade …`.

use clap::{Args, Subcommand};

use pilothouse_console::flags::Reach;
use pilothouse_domain::feature::FeatureLevel;

/// `cluster upgrade …`
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the version of each controller, the feature level of the cluster, and what blocks the next level
    ///
    /// With `-o json`: `feature_level`, `target`, `finalized`, `leader`, `answered_by`, `controllers` with `id`,
    /// `name`, `version`, `running`, `reads` (MIN to MAX), `serves` (router protocols), `state` and `compared_at`,
    /// `blockers` with `reason`, `controller`, `message`, `hint`, `routers` by version, `soak_ms` and `soaked_ms` (null
    /// if automatic finalizing is off).
    Status(Reach),
    /// Simulate raising the feature level: show which routers it affects, and try it on a copy of each controller's
    /// state
    ///
    /// Exit code 1 if a router would be refused or the upgrade is blocked.
    Plan {
        /// New feature level [default: the newest that a controller can write]
        #[arg(long, value_name = "LEVEL", value_parser = level)]
        to: Option<FeatureLevel>,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Raise the feature level; this cannot be undone, and older versions are refused afterwards
    Finalize(UpgradeFinalize),
}

/// `cluster upgrade finalize`
#[derive(Debug, Args)]
pub struct UpgradeFinalize {
    /// New feature level [default: the newest that a controller can write]
    #[arg(long, value_name = "LEVEL", value_parser = level)]
    pub to: Option<FeatureLevel>,
    /// Wait until no blocker is left, and show the blockers meanwhile
    #[arg(long)]
    pub wait: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

fn level(text: &str) -> Result<FeatureLevel, String> {
    let number: u32 = text
        .parse()
        .map_err(|_| "a feature level is a number from 1".to_owned())?;
    FeatureLevel::new(number).ok_or_else(|| "feature levels begin at 1".to_owned())
}
