//! `pilothouse demo --scenario`: plays an incident or operation, and checks the observed result.
//!
//! The demo calls `Scenario::prepare` first, then `begin` before it starts the processes, and then `play`. A scenario's
//! *conclusion* is its closing text, which it returns if its checks have passed.

mod disaster;
mod incident;
mod list_watcher;
mod rolling_upgrade;

use std::path::Path;

use clap::ValueEnum;

use super::layout::RouterChoice;
use super::running::RunningDemo;
use super::summary;
use super::tour::checks;
use super::view::{ClusterView, Routers};
use super::wait::until;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use rolling_upgrade::Binaries;

/// Number of controllers in all scenarios. One may fail, and each router can have a session with all of them.
pub(crate) const CONTROLLERS: u16 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// An empty controller list reaches one of our routers, and one without its safety checks
    Incident,
    /// Upgrade a cluster from an older binary to this one, under load
    RollingUpgrade,
    /// Lose most controllers with their data, then all of them, and recover both times
    Disaster,
}

/// A scenario with the binaries that it needs.
#[derive(Debug, Clone)]
pub(crate) enum PreparedScenario {
    Incident,
    RollingUpgrade(Binaries),
    Disaster,
}

impl Scenario {
    /// Prepares a scenario. `older` is the value of `--older`, and `own` is this binary.
    ///
    /// # Errors
    /// If an older binary is missing, or given but not needed.
    pub(crate) fn prepare(self, older: Option<&Path>, own: &Path) -> Result<PreparedScenario, Failure> {
        match (self, older) {
            (Self::Incident, None) => Ok(PreparedScenario::Incident),
            (Self::Disaster, None) => Ok(PreparedScenario::Disaster),
            (Self::Incident | Self::Disaster, Some(_)) => Err(Failure::usage("this scenario needs no older binary")
                .hint("use --older only with --scenario rolling-upgrade")),
            (Self::RollingUpgrade, _) => Binaries::find(older, own).map(PreparedScenario::RollingUpgrade),
        }
    }
}

impl PreparedScenario {
    /// Number of further controllers that join and need ports.
    pub(crate) const fn extra_controllers(&self) -> u16 {
        match self {
            Self::Incident | Self::RollingUpgrade(_) => 1,
            // Each new controller reuses the ports of a lost one.
            Self::Disaster => 0,
        }
    }

    pub(crate) const fn needs_certificates(&self) -> bool {
        matches!(self, Self::Disaster)
    }

    /// Prepares the demo before any process starts. Returns the settings of its routers.
    pub(crate) fn begin(&self, demo: &mut RunningDemo) -> RouterChoice {
        match self {
            Self::Incident => incident::choice(),
            Self::RollingUpgrade(binaries) => {
                binaries.begin(demo);
                demo.layout.usual_choice()
            }
            Self::Disaster => demo.layout.usual_choice(),
        }
    }

    /// Plays the scenario on a demo that was just started. Returns its verdict.
    pub(crate) async fn play(&self, demo: &mut RunningDemo) -> anyhow::Result<String> {
        let verdict = match self {
            Self::Incident => incident::play(demo).await,
            Self::RollingUpgrade(binaries) => rolling_upgrade::play(demo, binaries).await,
            Self::Disaster => disaster::play(demo).await,
        };
        Ok(summary::wrap(Console::detect().style(), "verdict: ", &verdict?))
    }
}

/// Waits until the cluster has this number of voters, which all respond, and all routers hold its committed list.
async fn settled(demo: &mut RunningDemo, voters: u16) -> anyhow::Result<(ClusterView, Routers)> {
    until(async || {
        let view = demo.cluster().await?;
        checks::formed(&view, usize::from(voters))?;
        let routers = demo.routers().await?;
        checks::agreed(&view, &routers).map(|_| (view, routers))
    })
    .await
}
