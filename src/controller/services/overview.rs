//! Joins what all controllers know about the services into one overview, for operators and for the guard that refuses
//! risky commands. Routers never get it. Nothing here does I/O.
//!
//! Each controller contributes an `Applications` message, with its verdicts (the decisions on the health checks), its
//! probes of ports, and the sums of its routers' reports. `known` is the messages of the controllers that sent one.

use std::collections::{BTreeMap, BTreeSet};

use super::checks::REASON_CHARS_MAX;
use super::reachability::{self, whole};
use super::usage::join;
use crate::config::checks::CHECKS_MAX;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::services::definitions::{Definition, Definitions};
use pilothouse_domain::services::guard::UnusableServers;
use pilothouse_domain::services::judgement::{
    Drain, MajorityResult, Port, Problem, ServerFacts, ServerState, ServiceHealth, judge,
};
use pilothouse_domain::services::{Address, ServiceName, Services};
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::{AddressUse, Applications, SessionsResponse};
use pilothouse_proto::router::{ServiceVerdicts, Verdict};

/// The response of each member; `None` for one that did not respond.
pub(crate) type Answers = BTreeMap<ControllerId, Option<SessionsResponse>>;

#[derive(Debug, Default)]
pub(crate) struct Overview {
    pub(crate) services: Vec<Service>,
    /// Routers that have outputs, but are too old to follow verdicts.
    pub(crate) outdated: Option<RouterGroup>,
    /// Routers whose connections are not all counted.
    pub(crate) unreporting: Option<RouterGroup>,
    /// The names for which a controller expects a primary. A check in a file can come before its service.
    pub(crate) with_primary: BTreeSet<String>,
    /// The services whose checks differ between controllers.
    pub(crate) differing: BTreeSet<ServiceName>,
    /// The controllers whose results differ from the decisions, and how.
    pub(crate) dissenting: BTreeMap<ControllerId, String>,
    /// The services whose checks have no effect, and why.
    pub(crate) ineffective: BTreeMap<ServiceName, String>,
    /// The servers whose names some controller cannot resolve, with the first such controller and its reason.
    pub(super) unresolved: BTreeMap<Address, (ControllerId, String)>,
}

/// What all controllers and their routers know about one service.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) name: ServiceName,
    /// Whether a controller reports verdicts on it.
    pub(crate) checked: bool,
    /// The controllers that have a check for it.
    pub(crate) checked_by: BTreeSet<ControllerId>,
    /// Whether it sends all clients to one server, its primary.
    pub(crate) primary: bool,
    /// See [`Problem::CheckLost`].
    pub(crate) has_lost_check: bool,
    /// Its verdicts do not rest on a majority.
    pub(super) is_unconfirmed: bool,
    pub(crate) health: ServiceHealth,
    pub(crate) addresses: Vec<ListedServer>,
    /// The routers of [`Problem::RoutersCutOff`].
    pub(crate) cut_off: Option<RouterGroup>,
    pub(super) unusable_by_router: BTreeSet<UnusableServers>,
}

/// What the controllers and their routers know about one server of a service.
#[derive(Debug)]
pub(crate) struct ListedServer {
    pub(crate) address: Address,
    /// The members under which the list names the address. A drained address that has left the list has none.
    pub(crate) members: BTreeSet<ControllerId>,
    pub(crate) state: ServerState,
    pub(crate) facts: ServerFacts,
    /// The number of routers that connect to it, while the servers of the other undrained members are down for them.
    pub(crate) dependent: u64,
    pub(crate) connections: u64,
    /// When the address itself was drained, in milliseconds since 1970; `None` if it is not, even on a drained host.
    pub(super) drained_since_ms: Option<u64>,
    /// The number of routers whose reports name it.
    pub(super) routers: u64,
    pub(super) verdict_age_ms: u64,
    /// Why it fails its check, according to the newest verdict.
    pub(super) reason: String,
    /// Whether the controllers have found its port open since its verdict last changed.
    pub(super) is_still_open: bool,
}

impl Overview {
    /// The services as routers get them, but with the hosts that are drained now. The leader copies a host's drain into
    /// the services only a moment later.
    pub(crate) fn listed(state: &ClusterState) -> Services {
        state.services().published().with_drained(state.drained.clone())
    }

    pub(crate) fn of(state: &ClusterState, answers: &Answers) -> Self {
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
        overview.add_unreporting(&known, answers);
        overview.add_checks(answers);
        // An older controller does not send routers to a primary in place of failed replicas.
        if known.iter().all(|applications| applications.sends_fallback) {
            overview.mark_fallbacks();
        }
        overview.add_states();
        overview.date_failures();
        overview
    }

    /// Finds the routers whose connections are not all counted: old ones, those with a partial report, and all routers
    /// of an old controller.
    fn add_unreporting(&mut self, known: &[&Applications], answers: &Answers) {
        let partial = largest(known.iter().map(|applications| &applications.partial));
        for group in self.outdated.iter().chain(&partial) {
            join(
                &mut self.unreporting,
                group.count,
                group.examples.iter().map(String::as_str),
            );
        }
        for (id, answer) in answers {
            if let Some(answer) = answer
                && answer.applications.is_none()
                && answer.count > 0
            {
                join(
                    &mut self.unreporting,
                    answer.count,
                    [format!("those of controller {id}").as_str()],
                );
            }
        }
    }

    pub(crate) fn service(&self, name: &ServiceName) -> Option<&Service> {
        self.services.iter().find(|service| service.name == *name)
    }

    /// The definition that the controllers' configuration files give a service.
    pub(crate) fn of_files(&self, name: &ServiceName) -> Definition {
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
    pub(crate) fn doubted(&self) -> Vec<String> {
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
            if !service.health.problems.contains(&Problem::RoutersCutOff) {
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

impl Service {
    pub(crate) fn address(&self, address: &Address) -> Option<&ListedServer> {
        self.addresses.iter().find(|listed| listed.address == *address)
    }

    fn of(
        name: ServiceName,
        members: &BTreeSet<ControllerId>,
        services: &Services,
        definitions: &Definitions,
        known: &[&Applications],
    ) -> Self {
        let views = views_of(name.as_str(), known);
        let mut listing = listing(&name, members, services);
        let stored = definitions
            .services
            .get(&name)
            .map_or(&[][..], |definition| &definition.addresses);
        // A drained address may have left the list, but the overview still shows it.
        for address in stored
            .iter()
            .filter(|address| definitions.drained.contains_key(address))
        {
            listing.entry(address.clone()).or_default();
        }
        let mut addresses = Vec::new();
        for (address, members) in listing {
            let mut listed = ListedServer::of(&name, address, members, &views, known);
            if stored.contains(&listed.address) {
                listed.facts.is_backup = definitions.services[&name].backups.contains(&listed.address);
                listed.facts.has_failback = definitions.services[&name].failback;
                listed.drained_since_ms = definitions.drained.get(&listed.address).copied();
            }
            if listed.drained_since_ms.is_some() {
                listed.facts.drain = Some(Drain::Address);
            } else if listed.members.is_subset(services.drained()) {
                listed.facts.drain = Some(Drain::Host);
            }
            addresses.push(listed);
        }
        // Stored addresses keep the operator's order, and the others are sorted by member.
        addresses.sort_by_key(|listed| {
            (
                stored.iter().position(|address| *address == listed.address),
                listed.members.first().copied(),
            )
        });
        let definition = definitions.services.get(&name);
        let primary = definition.map_or_else(|| views.iter().any(|view| view.primary), |stored| stored.primary);
        // A stored definition decides for a check from a file whether it asks for a primary.
        let has_check = |applications: &&Applications| {
            let is_plain = definition.is_none() && applications.plain_checks.iter().any(|plain| plain == name.as_str());
            applications.checks.contains_key(name.as_str()) && !is_plain
        };
        let has_stored_check = definition.is_some_and(|stored| stored.check.is_some());
        let has_results = views.iter().any(|view| !view.verdicts.is_empty());
        let is_checked = has_stored_check || has_results || known.iter().any(has_check);
        Self {
            has_lost_check: primary && !is_checked,
            cut_off: reachability::cut_off(name.as_str(), known),
            unusable_by_router: reachability::unusable_by_router(name.as_str(), known),
            is_unconfirmed: !views.is_empty()
                && !known
                    .iter()
                    .any(|applications| has_majority(applications, name.as_str())),
            primary,
            name,
            checked_by: BTreeSet::new(),
            checked: !views.is_empty(),
            health: ServiceHealth::default(),
            addresses,
        }
    }
}

fn has_majority(applications: &Applications, name: &str) -> bool {
    applications.decided.iter().any(|decided| decided == name)
}

/// The controllers' verdicts on a service. If any rest on a majority, only those count, because the others come from
/// controllers that are cut off, or that run 0.7.
fn views_of<'a>(name: &str, known: &[&'a Applications]) -> Vec<&'a ServiceVerdicts> {
    let mut sources: Vec<_> = known
        .iter()
        .filter(|applications| has_majority(applications, name))
        .collect();
    if sources.is_empty() {
        sources.extend(known);
    }
    let views = sources
        .into_iter()
        .flat_map(|applications| &applications.verdicts)
        .flat_map(|all| &all.services);
    views.filter(|view| view.name == name).collect()
}

/// The members that list each address of a service.
fn listing(
    name: &ServiceName,
    members: &BTreeSet<ControllerId>,
    services: &Services,
) -> BTreeMap<Address, BTreeSet<ControllerId>> {
    let mut listing = BTreeMap::<Address, BTreeSet<_>>::new();
    for member in members {
        let own = services.of(*member);
        for address in own
            .iter()
            .filter(|(of, _)| *of == name)
            .flat_map(|(_, addresses)| addresses)
        {
            listing.entry(address.clone()).or_default().insert(*member);
        }
    }
    listing
}

const fn checked(verdict: &Verdict) -> MajorityResult {
    match verdict {
        Verdict { passing: true, .. } => MajorityResult::Passes,
        Verdict { standby: true, .. } => MajorityResult::BadStatus,
        _ => MajorityResult::NoResponse,
    }
}

impl ListedServer {
    /// Whether the server's port should be probed again: a router finds the server down, or a router connects although
    /// the check gets no response or the probes do not show the port as open.
    fn is_doubted(&self) -> bool {
        let ServerFacts {
            up,
            down,
            checked,
            port,
            ..
        } = self.facts;
        down > 0 || (up > 0 && (checked == Some(MajorityResult::NoResponse) || port != Port::Open))
    }

    /// What the controllers and their routers see of an address.
    fn of(
        name: &ServiceName,
        address: Address,
        members: BTreeSet<ControllerId>,
        views: &[&ServiceVerdicts],
        known: &[&Applications],
    ) -> Self {
        // The term rises with each new primary, so this view names the newest one.
        let named = views.iter().max_by_key(|view| view.primary_term);
        let text = address.to_string();
        let verdicts = views
            .iter()
            .flat_map(|view| &view.verdicts)
            .filter(|verdict| verdict.address == text);
        // The newest verdict counts, as it does for routers.
        let latest = verdicts.clone().min_by_key(|verdict| verdict.age_ms);
        // The age is the longest among the controllers that agree, because one that has just started has known the
        // verdict for a shorter time.
        let agreeing = verdicts.filter(|verdict| Some(checked(verdict)) == latest.map(checked));
        let uses = known.iter().flat_map(|applications| &applications.uses);
        let uses: Vec<_> = uses
            .filter(|used| used.service == name.as_str() && used.address == text)
            .collect();
        let sum = |share: fn(&AddressUse) -> f64| whole(uses.iter().map(|used| share(used)).sum());
        let verdict_age_ms = agreeing.map(|verdict| verdict.age_ms).max().unwrap_or(0);
        Self {
            is_still_open: reachability::port(&text, verdict_age_ms, known) == Port::Open,
            drained_since_ms: None,
            facts: ServerFacts {
                checked: latest.map(checked),
                is_primary: named.is_some_and(|view| view.primary_address == text),
                port: reachability::port(&text, u64::MAX, known),
                up: sum(|used| used.up - used.mute),
                mute: sum(|used| used.mute),
                untried: sum(|used| used.routers - used.up - used.down),
                down: sum(|used| used.down),
                ..ServerFacts::default()
            },
            dependent: sum(|used| used.dependent),
            connections: sum(|used| used.connections),
            routers: sum(|used| used.routers),
            verdict_age_ms,
            reason: latest
                .map(|verdict| excerpt(&verdict.reason, REASON_CHARS_MAX))
                .unwrap_or_default(),
            state: ServerState::Unknown,
            address,
            members,
        }
    }
}
