//! Repeats the test that allowed a drain, because the other servers may have died during its wait.
//!
//! That test is the leader's check that the drain leaves routers with a controller and with working servers. The
//! command repeats it by sending the drain again as a dry run.

use std::time::Duration;

use super::{Drained, Draining};
use crate::cluster::services::define::call;
use crate::cluster::status;
use crate::cluster::waiting::{Wait, in_turn, patient};
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::text::shell_word;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{DefineServiceRequest, DrainRequest, Recheck};

/// How long the test may keep failing before the command fails. One slow response or an election must not fail a drain.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(5);

impl Draining<'_> {
    /// Fails if the drain has ended, or if it is no longer safe to stop what was drained. The latter is only a warning
    /// if the operator has accepted the risk.
    pub(crate) async fn look_again(&self) -> Result<(), Failure> {
        let mut wait = Wait::new(DOUBT_TIMEOUT, self.console);
        while let Err(failure) = self.repeat_as_dry_run().await {
            let message = format!(
                "it is not safe to stop {}: {}",
                self.drained.name(),
                failure.into_texts().0
            );
            if self.accepts_risk {
                self.console.note(&format!("warning: {message}"));
                break;
            }
            let hint = format!(
                "it stays drained: run {} to put it back, or fix the cause and repeat the command",
                self.undrain_commands()
            );
            // This sleeps before the next attempt, and fails after `DOUBT_TIMEOUT`.
            wait.because(Failure::new(message).hint(hint)).await?;
        }
        let cluster = status::of_leader(&patient(self.reach)).await?;
        if self.drained.is_undrained(&cluster) {
            return Err(self.drained.undrained_failure());
        }
        Ok(())
    }

    async fn repeat_as_dry_run(&self) -> Result<(), Failure> {
        let reach = patient(self.reach);
        // With `recheck`, the leader judges as if the drained servers were still in service.
        let recheck = Some(Recheck {
            ignore_single_routers: self.had_cut_off_routers(),
        });
        match &self.drained {
            Drained::Host(request) => {
                let again = DrainRequest {
                    dry_run: true,
                    accept_stranded_routers: false,
                    recheck,
                    ..*request
                };
                in_turn(&reach, async |mut client| client.drain(again).await)
                    .await?
                    .or_fail()?;
            }
            Drained::Servers(addresses) => {
                for address in addresses {
                    let again = DefineServiceRequest {
                        change: Some(Change::Drain(address.clone())),
                        dry_run: true,
                        recheck,
                        ..DefineServiceRequest::default()
                    };
                    call(&again, &reach).await?.or_fail()?;
                }
            }
        }
        Ok(())
    }

    /// Whether, before the drain, a service of the drained servers had routers that could use none of its healthy
    /// servers.
    ///
    /// Routers forget a drained server. So the repeated test cannot see that such a router could not reach the drained
    /// server either, and would blame the drain. The result is false for a drained host, whose servers routers
    /// remember.
    fn had_cut_off_routers(&self) -> bool {
        let Drained::Servers(addresses) = &self.drained else {
            return false;
        };
        let troubled = self.before.services.iter().filter(|service| service.cut_off.is_some());
        troubled
            .flat_map(|service| &service.addresses)
            .any(|server| addresses.contains(&server.address) && server.drained_for_ms.is_none())
    }

    /// The commands that end the drain, for a hint.
    pub(crate) fn undrain_commands(&self) -> String {
        match &self.drained {
            Drained::Host(request) => format!("`pilothouse cluster undrain {}`", request.controller),
            Drained::Servers(addresses) => {
                let commands = addresses
                    .iter()
                    .map(|address| format!("`pilothouse cluster services undrain {}`", shell_word(address)));
                Vec::from_iter(commands).join(" and ")
            }
        }
    }
}
