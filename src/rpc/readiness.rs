//! Decides whether a server is ready, by giving `balancer/rules/readiness` the facts in a status and in fresh
//! trials. Nothing here does I/O.
//!
//! A command that waits for a server, such as `undrain --wait`, asks the leader whether it is ready.
//!
//! Terms: trial in `controller/cluster/trials.rs`.

use std::collections::BTreeSet;

use pilothouse_balancer_rules::guard::Shortfall;
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_balancer_rules::readiness::{
    CheckKind, Readiness, ReadinessPolicy, ServerReport, ServiceReport, readiness,
};
use pilothouse_proto::admin::{AddressStatus, AddressTrial, ServerReadiness, ServiceStatus};

pub struct ReadinessFacts<'a> {
    pub services: &'a [ServiceStatus],
    pub trials: &'a [AddressTrial],
    /// The names of the services whose check only opens a connection.
    pub with_tcp_check: BTreeSet<String>,
}

pub const fn result_of(trial: &AddressTrial) -> MajorityResult {
    match trial {
        AddressTrial { connects: false, .. } | AddressTrial { silent: true, .. } => MajorityResult::NoResponse,
        AddressTrial { passes: true, .. } => MajorityResult::Passes,
        _ => MajorityResult::BadStatus,
    }
}

impl ReadinessFacts<'_> {
    /// Decides whether the server at `address` is ready in the services that list it. `policy` says what it has to be
    /// ready for. The result has no obstacle if the server is ready.
    pub fn answer(&self, address: &str, policy: ReadinessPolicy) -> ServerReadiness {
        let mut names = Vec::new();
        let mut reports = Vec::new();
        for service in self.services {
            if let Some(report) = self.service_report(service, address) {
                names.push(&service.name);
                reports.push(report);
            }
        }
        // `at` is the index of the first service in which the server is not ready.
        let Readiness::Unready(at, shortfall) = readiness(&reports, policy) else {
            return ServerReadiness { obstacle: None };
        };
        let words = match self.trial(names[at], address) {
            Some(trial) if matches!(shortfall, Shortfall::Connection | Shortfall::Check) => trial.finding.clone(),
            _ => shortfall.to_string(),
        };
        ServerReadiness {
            obstacle: Some(format!("{address} of the service {} {words}", names[at])),
        }
    }

    /// Returns `None` if the service does not list the server.
    fn service_report(&self, service: &ServiceStatus, address: &str) -> Option<ServiceReport> {
        let server = service.addresses.iter().find(|server| server.address == address)?;
        let others = service.addresses.iter().filter(|server| server.address != address);
        let check = if !service.checked {
            CheckKind::Unchecked
        } else if self.with_tcp_check.contains(&service.name) {
            CheckKind::Port
        } else {
            CheckKind::Application
        };
        Some(ServiceReport {
            check,
            server: self.server_report(&service.name, server),
            others: others.map(|other| self.server_report(&service.name, other)).collect(),
        })
    }

    fn server_report(&self, service: &str, server: &AddressStatus) -> ServerReport {
        let trial = self.trial(service, &server.address);
        ServerReport {
            trial: trial.map(result_of),
            is_standby: trial.is_some_and(|trial| trial.standby),
            state: server.state.parse().unwrap_or_default(),
            is_reached_by_a_router: server.routers_up > 0,
        }
    }

    fn trial(&self, service: &str, address: &str) -> Option<&AddressTrial> {
        self.trials
            .iter()
            .find(|trial| trial.service == service && trial.address == address)
    }
}
