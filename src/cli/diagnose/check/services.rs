//! The findings of `check` about services. Pure.

use std::collections::BTreeMap;

use super::host::grade;
use crate::cluster::render::services;
use crate::shell::output::checks::{Findings, Grade};
use crate::shell::output::text::listed;
use pilothouse_domain::services::judgement::ServiceState;
use pilothouse_domain::text::time_span;
use pilothouse_ops::events::{Kind, Subject};
use pilothouse_proto::admin::{ServiceStatus, StatusResponse};

const HINT: &str = "see `pilothouse cluster services`";

pub(super) fn add(status: &StatusResponse, findings: &mut Findings) {
    // A controller of 0.8 without a leader has the state, but no condition.
    for service in status
        .services
        .iter()
        .filter(|service| is_down_without_condition(service, status))
    {
        findings.push(
            Grade::Fail,
            Kind::ServiceDown.as_str(),
            &services::summary(service),
            HINT,
        );
    }
    let mut problems: Vec<_> = services::conditions(status).collect();
    problems.sort_by_key(|problem| problem.severity != "error");
    for problem in problems {
        findings.push(
            grade(problem.severity == "error", true),
            &problem.code,
            &problem.message,
            &problem.hint,
        );
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for service in &status.services {
        let has_verdicts = service.addresses.iter().any(|server| !server.verdict.is_empty());
        let group = match services::state(service) {
            ServiceState::Working if !has_verdicts => (Grade::Ok, "these are unchecked"),
            ServiceState::Working if service.unconfirmed => {
                (Grade::Warn, "these seem to work, but no majority confirms it")
            }
            ServiceState::Working => (Grade::Ok, "these work"),
            ServiceState::Unknown => (Grade::Ok, "no check or client has shown yet whether these work"),
            ServiceState::Degraded | ServiceState::Down => continue,
        };
        groups.entry(group).or_default().push(&service.name);
    }
    for ((grade, words), names) in groups {
        findings.push(grade, "services", &format!("{words}: {}", listed(&names)), HINT);
    }
    add_drains(status, findings);
}

fn is_down_without_condition(service: &ServiceStatus, status: &StatusResponse) -> bool {
    let subject = Subject::Service(service.name.clone()).to_string();
    services::state(service) == ServiceState::Down
        && !services::conditions(status).any(|one| one.code == Kind::ServiceDown.as_str() && one.subject == subject)
}

fn add_drains(status: &StatusResponse, findings: &mut Findings) {
    let servers = status.services.iter().flat_map(|service| &service.addresses);
    let drained: BTreeMap<_, _> = servers
        .filter_map(|server| Some((&server.address, server.drained_for_ms?)))
        .collect();
    for (address, for_ms) in drained {
        findings.push(
            Grade::Warn,
            "servers",
            &format!("{address} has been drained for {}", time_span(for_ms)),
            &format!("after the maintenance, run `pilothouse cluster services undrain {address}`"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_is_down_fails_even_without_a_condition() {
        let mut status = StatusResponse::default();
        status.services.push(ServiceStatus {
            name: "db".into(),
            state: "down".into(),
            ..ServiceStatus::default()
        });
        let mut findings = Findings::default();
        add(&status, &mut findings);
        assert_eq!(findings.failures().next().unwrap().finding, "db is down");
    }
}
