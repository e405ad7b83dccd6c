//! Reports the services that do not work. Runs on the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::findings::ActiveConditions;
use crate::cluster::all_sessions::Sessions;
use crate::services::overview::{Answers, Listed, Overview, Service};
use pilothouse_domain::services::verdicts::Verdict;
use pilothouse_domain::services::working::ServiceState;
use pilothouse_ops::events::{Event, Events, Kind, Subject};

/// How long a finding must last. A switchover, or an address that one client has found slow, takes less.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct ServiceWatch {
    found_since: BTreeMap<(Kind, Subject), Instant>,
    reported: ActiveConditions,
}

impl ServiceWatch {
    /// `answers` is `None` if this controller does not lead.
    pub(crate) fn look(&mut self, sessions: &Sessions, answers: Option<&Answers>, events: &Events) {
        let overview = answers
            .map(|answers| sessions.serving.node().read(|state| Overview::of(state, answers)))
            .unwrap_or_default();
        let (mut found, before) = (findings(&overview), std::mem::take(&mut self.found_since));
        let mut is_worsening = false;
        found.retain(|finding| {
            let key = (finding.kind(), finding.subject());
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            self.found_since.insert(key, since);
            let is_due = since.elapsed() >= REPORTED_AFTER;
            is_worsening |= !is_due && finding.kind() == Kind::ServiceDown;
            is_due
        });
        // The findings on its addresses must not end before the one that replaces them begins.
        if !is_worsening {
            self.reported.replace(found, events);
        }
        *sessions.applications.overview.lock() = overview;
    }
}

fn findings(overview: &Overview) -> Vec<Event> {
    let mut found: Vec<_> = overview.services.iter().flat_map(of_service).collect();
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
    let has_primary = overview.services.iter().any(|service| service.primary);
    if let Some(group) = overview.outdated.as_ref().filter(|_| has_primary) {
        let (routers, examples) = (group.count, group.examples.join(", "));
        found.push(Event::PrimaryIgnored { routers, examples });
    }
    found
}

fn of_service(of: &Service) -> Vec<Event> {
    let service = || of.name.to_string();
    if of.state == ServiceState::Down {
        let first = &of.addresses[0];
        let reason = format!("{}: {}", first.address, first.fault());
        return vec![Event::ServiceDown {
            service: service(),
            reason,
        }];
    }
    let failing = |one: &Listed| Event::AddressFailing {
        service: service(),
        address: one.address.to_string(),
        reason: one.fault(),
    };
    let faulty = of
        .addresses
        .iter()
        .filter(|one| one.state.is_faulty() && !one.evidence.drained);
    let mut found: Vec<_> = faulty.map(failing).collect();
    let passing = of
        .addresses
        .iter()
        .filter(|one| one.evidence.verdict == Some(Verdict::Passing));
    let passing: Vec<_> = passing.map(|one| one.address.to_string()).collect();
    if of.primary && passing.len() > 1 {
        found.push(Event::SeveralPrimaries {
            service: service(),
            addresses: passing.join(", "),
        });
    }
    found
}
