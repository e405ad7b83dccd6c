//! Builds the input of the guard (`balancer/rules/guard`), which refuses a command that could take a service down.
//! Nothing here does I/O.
//!
//! The situation of a service joins two things for each server: what the overview knows, and its trial, in which the
//! controllers have just tried the server once.

use super::Overview;
use pilothouse_balancer_rules::guard::{Server, Situation};
use pilothouse_balancer_rules::judgement::{Drain, PortResult, ServerFacts};
use pilothouse_domain::services::definitions::Definition;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::admin::{AddressTrial, Recheck};
use pilothouse_rpc::readiness::result_of;

impl Overview {
    /// The situation of a service with this definition. `trials` are in the order of the definition's addresses.
    pub fn situation(&self, name: &ServiceName, definition: &Definition, trials: &[AddressTrial]) -> Situation {
        let primaries = self.primaries();
        let service = self.service(name);
        let is_balanced = !definition.primary && service.is_none_or(|service| !service.primary);
        let none_connects = trials.iter().all(|trial| !trial.connects);
        let mut servers = Vec::new();
        for (address, trial) in definition.addresses.iter().zip(trials) {
            let listed = service.and_then(|service| service.address(address));
            let facts = ServerFacts {
                is_primary_elsewhere: is_balanced && primaries.contains(address),
                is_backup: definition.backups.contains(address),
                ..listed.map(|listed| listed.facts).unwrap_or_default()
            };
            // Where a firewall keeps the controllers from all servers, only routers know which of them connect.
            let has_clients = listed.is_some_and(|listed| listed.connections > 0);
            let is_walled_off = none_connects && (facts.port == PortResult::Unknown || has_clients);
            servers.push(Server {
                address: address.clone(),
                facts,
                trial: result_of(trial),
                connects: trial.connects || (is_walled_off && facts.up + facts.mute > 0),
            });
        }
        Situation {
            servers,
            has_primary: definition.primary,
            unusable_by_router: service
                .map(|service| service.unusable_by_router.clone())
                .unwrap_or_default(),
        }
    }
}

/// The situation as it would be without a drain that the command has begun itself. A command needs that when it checks
/// again after a wait. `is_taken` says which servers it has drained. `recheck` is `None` in the first check, and then
/// the situation is returned unchanged.
pub fn before_drain(
    mut now: Situation,
    recheck: Option<Recheck>,
    drain: Drain,
    is_taken: impl Fn(&Address) -> bool,
) -> Situation {
    let Some(recheck) = recheck else { return now };
    for server in now.servers.iter_mut().filter(|server| is_taken(&server.address)) {
        server.facts.drain.take_if(|current| *current == drain);
    }
    // Some routers could use no server even before the drain, so their trouble must not stop the command.
    if recheck.ignore_single_routers {
        now.unusable_by_router.clear();
    }
    now
}
