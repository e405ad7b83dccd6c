//! The problems of services, as the controllers have judged and worded them.
//!
//! Terms: condition, drain, verdict in `guide/concepts.md`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::severity_of;
use pilothouse_balancer_rules::judgement::ServiceState;
use pilothouse_domain::text::{shell_word, time_span};
use pilothouse_ops::Findings;
use pilothouse_ops::events::{Kind, Severity, Subject};
use pilothouse_proto::admin::{ServiceStatus, StatusResponse};
use pilothouse_proto::router::ReportedEvent;

const HINT: &str = "`pilothouse cluster services` shows each server";

pub fn state(service: &ServiceStatus) -> ServiceState {
    service.state.parse().unwrap_or_default()
}

/// The problems of all services.
pub fn conditions(status: &StatusResponse) -> impl Iterator<Item = &ReportedEvent> {
    super::conditions(status).filter(|condition| Kind::is_of_a_service(&condition.code))
}

pub(super) fn add(status: &StatusResponse, findings: &mut Findings) {
    // The leader raises the condition a moment after the state has changed.
    for service in status
        .services
        .iter()
        .filter(|service| is_down_without_condition(service, status))
    {
        findings.fail(Kind::ServiceDown.as_str(), &service.summary, HINT);
    }
    let mut problems = Vec::from_iter(conditions(status));
    problems.sort_by_key(|problem| Reverse(severity_of(problem)));
    for problem in problems {
        findings.push(severity_of(problem), &problem.code, &problem.message, &problem.hint);
    }
    // Services that are neither degraded nor down share one finding for each wording.
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for service in &status.services {
        // A service with several primaries serves its clients, but their writes may be split. So it is not listed as
        // working.
        if has_condition(service, Kind::SeveralPrimaries, status) {
            continue;
        }
        let has_verdicts = service.addresses.iter().any(|server| !server.verdict.is_empty());
        let group = match state(service) {
            ServiceState::Working if !has_verdicts => (Severity::Info, "these are unchecked"),
            ServiceState::Working if service.unconfirmed => (
                Severity::Warning,
                "these services seem to work, but too few controllers confirm it",
            ),
            ServiceState::Working => (Severity::Info, "these work"),
            ServiceState::Unknown => (Severity::Info, "no check or client has shown yet whether these work"),
            ServiceState::Degraded | ServiceState::Down => continue,
        };
        groups.entry(group).or_default().push(service.name.as_str());
    }
    for ((severity, words), names) in groups {
        findings.push(severity, "services", &format!("{words}: {}", names.join(", ")), HINT);
    }
    add_drains(status, findings);
}

fn is_down_without_condition(service: &ServiceStatus, status: &StatusResponse) -> bool {
    state(service) == ServiceState::Down && !has_condition(service, Kind::ServiceDown, status)
}

fn has_condition(service: &ServiceStatus, kind: Kind, status: &StatusResponse) -> bool {
    let subject = Subject::Service(service.name.clone()).to_string();
    conditions(status).any(|condition| condition.code == kind.as_str() && condition.subject == subject)
}

fn add_drains(status: &StatusResponse, findings: &mut Findings) {
    let servers = status.services.iter().flat_map(|service| &service.addresses);
    let drained: BTreeMap<_, _> = servers
        .filter_map(|server| Some((&server.address, server.drained_for_ms?)))
        .collect();
    for (address, for_ms) in drained {
        findings.warn(
            "servers",
            format!("server {address} has been drained for {}", time_span(for_ms)),
            format!(
                "after the maintenance, run `pilothouse cluster services undrain {}`",
                shell_word(address)
            ),
        );
    }
}
