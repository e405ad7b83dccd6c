//! One service of the overview, and its servers, joined from the messages of all controllers.

use std::collections::{BTreeMap, BTreeSet};

use super::reachability::{self, whole};
use crate::REASON_CHARS_MAX;
use pilothouse_balancer_rules::guard::UnusableServers;
use pilothouse_balancer_rules::judgement::{
    Drain, MajorityResult, PortResult, ServerFacts, ServerState, ServiceHealth,
};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::services::{Address, ServiceName, Services};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::{AddressUse, Applications};
use pilothouse_proto::router::{ServiceVerdicts, Verdict};

/// What all controllers and their routers know about one service.
#[derive(Debug)]
pub struct Service {
    pub name: ServiceName,
    /// Whether a controller reports verdicts on it.
    pub(crate) checked: bool,
    /// The controllers that have a check for it.
    pub checked_by: BTreeSet<ControllerId>,
    /// Whether it sends all clients to one server, its primary.
    pub primary: bool,
    /// See `Problem::CheckLost`.
    pub has_lost_check: bool,
    /// Its verdicts do not rest on a majority.
    pub(super) is_unconfirmed: bool,
    pub health: ServiceHealth,
    pub addresses: Vec<ListedServer>,
    /// The routers of `Problem::RoutersCutOff`.
    pub cut_off: Option<RouterGroup>,
    pub(super) unusable_by_router: BTreeSet<UnusableServers>,
}

/// What the controllers and their routers know about one server of a service.
#[derive(Debug)]
pub struct ListedServer {
    pub address: Address,
    /// The members under which the list names the address. A drained address that has left the list has none.
    pub members: BTreeSet<ControllerId>,
    pub state: ServerState,
    pub facts: ServerFacts,
    /// The number of routers that connect to it, while the servers of the other undrained members are down for them.
    pub(crate) dependent: u64,
    pub connections: u64,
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

impl Service {
    pub(crate) fn address(&self, address: &Address) -> Option<&ListedServer> {
        self.addresses.iter().find(|listed| listed.address == *address)
    }

    pub(super) fn of(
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
    pub(super) fn is_doubted(&self) -> bool {
        let ServerFacts {
            up,
            down,
            checked,
            port,
            ..
        } = self.facts;
        down > 0 || (up > 0 && (checked == Some(MajorityResult::NoResponse) || port != PortResult::Open))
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
            is_still_open: reachability::port(&text, verdict_age_ms, known) == PortResult::Open,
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
