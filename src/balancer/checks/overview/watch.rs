//! Raises the problems of services as conditions, and resolves each when its subject works or is gone. A finding is a
//! problem in the current overview. It becomes a condition, which operators see start and end, once it has lasted for a
//! while. `admin/placement.rs` calls `update_conditions` in each of its rounds, which are a second apart.
//!
//! The controller that has raised a condition follows it to its end, so a change of leader resolves nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Overview;
use super::recent::Recent;
use super::service::Service;
use pilothouse_balancer_rules::judgement::{ServerState, ServiceState};
use pilothouse_ops::events::{Event, Events, Kind, Subject};

/// How long a finding must last. A switchover, or an address that one client has found slow, takes less.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// That time for routers that are cut off. They notice an outage some seconds before the controllers have confirmed it.
const CUT_OFF_REPORTED_AFTER: Duration = Duration::from_secs(5);
/// That time for a server that has just recovered. Its shorter failures are reported together, as flapping.
const RELAPSE_REPORTED_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct ServiceWatch {
    recent: Recent,
    /// Since when each current finding has been present without a break.
    found_since: BTreeMap<(Kind, Subject), Instant>,
    /// The conditions that this controller has raised and not resolved yet.
    reported: BTreeMap<(Kind, Subject), Event>,
}

impl ServiceWatch {
    pub fn has_conditions(&self) -> bool {
        !self.reported.is_empty()
    }

    /// Raises and resolves conditions according to the overview. Only a controller that `is_in_charge` raises new ones.
    /// That is the leader, or each voter while it knows no leader.
    pub fn update_conditions(&mut self, overview: &Overview, is_in_charge: bool, events: &Events) {
        let before = std::mem::take(&mut self.found_since);
        self.recent.record(overview);
        for finding in findings(overview).into_iter().chain(self.recent.flapping()) {
            let key = (finding.kind(), finding.subject());
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            self.found_since.insert(key.clone(), since);
            let is_due = is_in_charge && since.elapsed() >= self.patience(&finding);
            if is_due || self.reported.contains_key(&key) {
                self.reported.insert(key, finding.clone());
                events.raise(finding);
            }
        }
        self.reported.retain(|key, condition| {
            let lasts = self.found_since.contains_key(key)
                || overview.services.iter().any(|judged| may_last(condition, judged));
            if !lasts {
                events.resolve(key.0, &key.1);
            }
            lasts
        });
    }

    /// How long a finding must last before it is raised. A former primary is not reported while it may still be
    /// restarting as a replica.
    fn patience(&self, finding: &Event) -> Duration {
        match finding {
            Event::RoutersCutOff { .. } => CUT_OFF_REPORTED_AFTER,
            Event::AddressFailing { service, address, .. } if self.recent.is_being_demoted(service, address) => {
                Duration::MAX
            }
            Event::AddressFailing { service, address, .. } if self.recent.has_just_recovered(service, address) => {
                RELAPSE_REPORTED_AFTER
            }
            _ => REPORTED_AFTER,
        }
    }
}

/// Whether a condition that is no longer found is only hidden, by an outage or by a lack of evidence.
fn may_last(condition: &Event, judged: &Service) -> bool {
    match condition {
        Event::ServiceDown { service, .. } | Event::NoReplica { service, .. } | Event::BackupInUse { service, .. }
            if service == judged.name.as_str() =>
        {
            judged.checked && matches!(judged.health.state, ServiceState::Down | ServiceState::Unknown)
        }
        Event::AddressFailing { service, address, .. } if service == judged.name.as_str() => {
            let mut in_service = judged.addresses.iter().filter(|listed| listed.facts.drain.is_none());
            let server = in_service.find(|listed| listed.address.to_string() == *address);
            server.is_some_and(|server| {
                server.state.is_faulty() || (judged.checked && server.state == ServerState::Unknown)
            })
        }
        _ => false,
    }
}

fn findings(overview: &Overview) -> Vec<Event> {
    let mut found: Vec<_> = overview.services.iter().flat_map(Service::events).collect();
    if !overview.differing.is_empty() {
        let services = Vec::from_iter(overview.differing.iter().map(ToString::to_string)).join(", ");
        found.push(Event::ChecksDiffer { services });
    }
    for (controller, reason) in overview.dissenting.clone() {
        found.push(Event::CheckDisagrees { controller, reason });
    }
    for (service, reason) in overview.ineffective.clone() {
        found.push(Event::CheckIneffective {
            service: service.to_string(),
            reason,
        });
    }
    for (address, (controller, reason)) in overview.unresolved.clone() {
        found.push(Event::ServerUnresolved {
            address: address.to_string(),
            controller,
            reason,
        });
    }
    let has_primary = overview.services.iter().any(|service| service.primary);
    if let Some(group) = overview.outdated.as_ref().filter(|_| has_primary) {
        let routers = group.count;
        let examples = group.examples.join(", ");
        found.push(Event::PrimaryIgnored { routers, examples });
    }
    found
}
