//! Joins what all controllers know about the services into one overview, for operators and for the guard that refuses
//! risky commands. Routers never get it. Nothing here does I/O.
//!
//! Each controller contributes an `Applications` message, with its verdicts (the decisions on the health checks), its
//! probes of ports, and the sums of its routers' reports. `known` is the messages of the controllers that sent one.
//!
//! The overview has the judgement of each service: whether a new client would be served, and if not, why. `wording`
//! puts the judgement into words, and `watch` raises its problems as conditions. `situation` prepares the overview for
//! the guard, which refuses a command that could take a service down.

mod reachability;
mod recent;
pub mod service;
pub mod situation;
#[cfg(test)]
mod tests;
pub mod usage;
pub mod watch;
mod wording;

use std::collections::{BTreeMap, BTreeSet};

use self::service::Service;
use self::usage::join;
use crate::REASON_CHARS_MAX;
use crate::config::CHECKS_MAX;
use pilothouse_balancer_rules::judgement::{MajorityResult, ServiceFault, judge};
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::services::definitions::{Definition, Definitions};
use pilothouse_domain::services::{Address, ServiceName, Services};
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::{Applications, SessionsResponse};

/// The response of each member; `None` for one that did not respond.
pub type Answers = BTreeMap<ControllerId, Option<SessionsResponse>>;

#[derive(Debug, Default)]
pub struct Overview {
    pub services: Vec<Service>,
    /// Routers that have outputs, but are too old to follow verdicts.
    pub outdated: Option<RouterGroup>,
    /// Routers whose connections are not all counted.
    pub unreporting: Option<RouterGroup>,
    /// The names for which a controller expects a primary. A check in a file can come before its service.
    pub with_primary: BTreeSet<String>,
    /// The services whose check in a file has `primary = true`, each with the first controller that has such a file.
    pub primary_in_file: BTreeMap<ServiceName, ControllerId>,
    /// The services whose checks differ between controllers.
    pub(crate) differing: BTreeSet<ServiceName>,
    /// The controllers whose results differ from the decisions, and how.
    pub(crate) dissenting: BTreeMap<ControllerId, String>,
    /// The services whose checks have no effect, and why.
    pub(crate) ineffective: BTreeMap<ServiceName, String>,
    /// The servers whose names some controller cannot resolve, with the first such controller and its reason.
    pub(super) unresolved: BTreeMap<Address, (ControllerId, String)>,
}

impl Overview {
    /// The services as routers get them, but with the hosts that are drained now. The leader copies a host's drain into
    /// the services only a moment later.
    pub fn listed(state: &ClusterState) -> Services {
        state.services().published().with_drained(state.drained.clone())
    }

    pub fn of(state: &ClusterState, answers: &Answers) -> Self {
        Self::of_services(&Self::listed(state), &state.definitions, answers)
    }

    pub(super) fn of_services(services: &Services, definitions: &Definitions, answers: &Answers) -> Self {
        let known: Vec<_> = answers
            .values()
            .flatten()
            .filter_map(|answer| answer.applications.as_ref())
            .collect();
        let providers = services.providers().into_iter();
        let mut overview = Self {
            services: providers
                .map(|(name, members)| Service::of(name, &members, services, definitions, &known))
                .collect(),
            outdated: largest(known.iter().map(|applications| &applications.outdated)),
            with_primary: with_primary(&known),
            differing: differing_checks(&known),
            ..Self::default()
        };
        overview.add_unreporting(&known);
        overview.add_checks(answers);
        overview.mark_fallbacks();
        overview.add_states();
        overview.date_failures();
        overview
    }

    /// Finds the routers whose connections are not all counted: old ones, and those with a partial report.
    fn add_unreporting(&mut self, known: &[&Applications]) {
        let partial = largest(known.iter().map(|applications| &applications.partial));
        for group in self.outdated.iter().chain(&partial) {
            join(
                &mut self.unreporting,
                group.count,
                group.examples.iter().map(String::as_str),
            );
        }
    }

    pub fn service(&self, name: &ServiceName) -> Option<&Service> {
        self.services.iter().find(|service| service.name == *name)
    }

    /// The definition that the controllers' configuration files give a service.
    pub fn of_files(&self, name: &ServiceName) -> Definition {
        let service = self.service(name);
        let listed = service.iter().flat_map(|service| &service.addresses);
        Definition {
            addresses: listed.map(|listed| listed.address.clone()).collect(),
            check: None,
            primary: service.is_some_and(|service| service.primary),
            backups: BTreeSet::new(),
            failback: false,
        }
    }

    /// The addresses that pass the check of a service with a primary, except backups that only stand by.
    pub(crate) fn primaries(&self) -> BTreeSet<Address> {
        let services = self.services.iter().filter(|service| service.primary);
        let passing = services
            .flat_map(|service| &service.addresses)
            .filter(|listed| listed.facts.passes() && (listed.facts.is_primary || !listed.facts.is_backup));
        passing.map(|listed| listed.address.clone()).collect()
    }

    /// The servers whose ports the controllers should probe again.
    pub fn doubted(&self) -> Vec<String> {
        let servers = self.services.iter().flat_map(|service| &service.addresses);
        let doubted = servers.filter(|listed| listed.is_doubted());
        doubted.map(|listed| listed.address.to_string()).collect()
    }

    /// Corrects since when a former primary has been failing the check of a service for replicas. It has had a bad
    /// status there all along, but that is a fault only since its demotion.
    fn date_failures(&mut self) {
        let with_roles = self.services.iter().filter(|service| service.primary);
        let judged = with_roles
            .flat_map(|service| &service.addresses)
            .filter(|listed| listed.facts.checked.is_some());
        let role_ages_ms: BTreeMap<_, _> = judged
            .map(|listed| (listed.address.clone(), listed.verdict_age_ms))
            .collect();
        let balanced = self.services.iter_mut().filter(|service| !service.primary);
        for listed in balanced.flat_map(|service| &mut service.addresses) {
            if let Some(role_age_ms) = role_ages_ms.get(&listed.address)
                && listed.facts.checked == Some(MajorityResult::BadStatus)
            {
                listed.verdict_age_ms = listed.verdict_age_ms.min(*role_age_ms);
            }
        }
    }

    /// Adds what each controller says about its checks: which it has, where it dissents, and what does not work.
    fn add_checks(&mut self, answers: &Answers) {
        for (id, answer) in answers {
            let Some(applications) = answer.as_ref().and_then(|answer| answer.applications.as_ref()) else {
                continue;
            };
            for service in self
                .services
                .iter_mut()
                .filter(|service| applications.checks.contains_key(service.name.as_str()))
            {
                service.checked_by.insert(*id);
            }
            for listed in self.services.iter().flat_map(|service| &service.addresses) {
                if let Some(reason) = applications.unresolved.get(&listed.address.to_string()) {
                    self.unresolved
                        .entry(listed.address.clone())
                        .or_insert((*id, excerpt(reason, REASON_CHARS_MAX)));
                }
            }
            for name in applications
                .primary_in_file
                .iter()
                .take(CHECKS_MAX)
                .flat_map(|name| name.parse())
            {
                self.primary_in_file.entry(name).or_insert(*id);
            }
            if !applications.dissent.is_empty() {
                self.dissenting
                    .insert(*id, excerpt(&applications.dissent, 2 * REASON_CHARS_MAX));
            }
            for (name, reason) in applications.ineffective.iter().take(CHECKS_MAX) {
                self.ineffective
                    .extend(name.parse().map(|name| (name, excerpt(reason, REASON_CHARS_MAX))));
            }
        }
    }

    /// Marks the servers of services without a primary that are the working primary of another service. Routers fall
    /// back to them.
    fn mark_fallbacks(&mut self) {
        let servers = self.services.iter().flat_map(|service| &service.addresses);
        let working = servers.filter(|listed| listed.facts.is_primary && listed.facts.passes());
        let primaries: BTreeSet<_> = working.map(|listed| listed.address.clone()).collect();
        let balanced = self.services.iter_mut().filter(|service| !service.primary);
        for listed in balanced.flat_map(|service| &mut service.addresses) {
            listed.facts.is_fallback = primaries.contains(&listed.address);
        }
    }

    /// Judges each service, and sets the state of its servers. The fallbacks must be marked before.
    fn add_states(&mut self) {
        let primaries = self.primaries();
        for service in &mut self.services {
            for listed in &mut service.addresses {
                listed.facts.is_primary_elsewhere = !service.primary && primaries.contains(&listed.address);
            }
            let facts: Vec<_> = service.addresses.iter().map(|listed| listed.facts).collect();
            service.health = judge(&facts, service.primary);
            if service.cut_off.is_some() {
                service.health.add_cut_off_routers();
            }
            if service.has_lost_check {
                service.health.add_lost_check();
            }
            if !service.health.problems.contains(&ServiceFault::RoutersCutOff) {
                service.cut_off = None;
            }
            for (listed, state) in service.addresses.iter_mut().zip(&service.health.servers) {
                listed.state = *state;
            }
        }
    }
}

fn with_primary(known: &[&Applications]) -> BTreeSet<String> {
    let all = known.iter().flat_map(|applications| &applications.verdicts);
    let views = all.flat_map(|verdicts| &verdicts.services).filter(|view| view.primary);
    views.map(|view| view.name.clone()).collect()
}

/// The services for which the controllers have different checks.
fn differing_checks(known: &[&Applications]) -> BTreeSet<ServiceName> {
    let mut differing = BTreeSet::new();
    for name in known.iter().flat_map(|applications| applications.checks.keys()) {
        let first = known[0].checks.get(name);
        let differs = known.iter().any(|applications| applications.checks.get(name) != first);
        if differs && let Ok(name) = name.parse() {
            differing.insert(name);
        }
    }
    differing
}

/// Merges the groups that several controllers report. A router has sessions with several controllers, so the counts are
/// not added up. The result is the least number of routers that the groups can have.
fn largest<'a>(groups: impl Iterator<Item = &'a Option<RouterGroup>>) -> Option<RouterGroup> {
    let mut merged = None;
    let mut count = 0;
    for group in groups.flatten() {
        count = group.count.max(count);
        join(
            &mut merged,
            0,
            group
                .examples
                .iter()
                .map(String::as_str)
                .filter(|id| RouterId::new(*id).is_ok()),
        );
    }
    merged.map(|merged| RouterGroup {
        count: count.max(merged.examples.len() as u64),
        ..merged
    })
}
