//! Joins what all controllers know about the applications, for operators and guards. Pure. Routers never get it.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::REASON_CHARS_MAX;
use super::usage::join;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::services::verdicts::Verdict;
use pilothouse_domain::services::working::{AddressState, Evidence, ServiceState, states};
use pilothouse_domain::services::{Address, ServiceName, Services};
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::{AddressStatus, RouterGroup, ServiceStatus};
use pilothouse_proto::relay::{AddressUse, Applications, SessionsResponse};
use pilothouse_rpc::convert::verdicts;

/// The response of each member; `None` for one that did not respond.
pub(crate) type Answers = BTreeMap<ControllerId, Option<SessionsResponse>>;

#[derive(Debug, Default)]
pub(crate) struct Overview {
    pub(crate) services: Vec<Service>,
    /// Routers with outputs that cannot follow verdicts.
    pub(crate) outdated: Option<RouterGroup>,
    /// Routers whose connections are not all counted.
    pub(crate) unreporting: Option<RouterGroup>,
    /// The services whose checks differ between controllers.
    pub(crate) differing: BTreeSet<ServiceName>,
}

#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) name: ServiceName,
    pub(crate) checked: bool,
    pub(crate) primary: bool,
    pub(crate) state: ServiceState,
    pub(crate) addresses: Vec<Listed>,
}

#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) address: Address,
    /// The members that list it.
    pub(crate) members: BTreeSet<ControllerId>,
    pub(crate) state: AddressState,
    pub(crate) evidence: Evidence,
    routers: u64,
    verdict_age_ms: u64,
    reason: String,
}

impl Overview {
    /// The services that the state has. Its own `drained` follow a drain a moment later.
    pub(crate) fn listed(state: &ClusterState) -> Services {
        state.services().published().with_drained(state.drained.clone())
    }

    pub(crate) fn of(services: &Services, answers: &Answers) -> Self {
        let known: Vec<_> = answers
            .values()
            .flatten()
            .filter_map(|answer| answer.applications.as_ref())
            .collect();
        let each = services.providers().into_iter();
        let mut overview = Self {
            services: each
                .map(|(name, members)| Service::of(name, &members, services, &known))
                .collect(),
            outdated: largest(known.iter().map(|one| &one.outdated)),
            ..Self::default()
        };
        let partial = largest(known.iter().map(|one| &one.partial));
        for group in overview.outdated.iter().chain(&partial) {
            join(
                &mut overview.unreporting,
                group.count,
                group.examples.iter().map(String::as_str),
            );
        }
        for (id, answer) in answers {
            let older = answer
                .as_ref()
                .filter(|answer| answer.applications.is_none() && answer.count > 0);
            if let Some(answer) = older {
                join(
                    &mut overview.unreporting,
                    answer.count,
                    [format!("those of controller {id}").as_str()],
                );
            }
        }
        let differs = |name: &&String| {
            known
                .iter()
                .any(|one| one.checks.get(*name) != known[0].checks.get(*name))
        };
        let checked = known.iter().flat_map(|one| one.checks.keys());
        overview.differing = checked.filter(differs).filter_map(|name| name.parse().ok()).collect();
        overview
    }

    pub(crate) fn to_wire(&self) -> Vec<ServiceStatus> {
        let service = |service: &Service| ServiceStatus {
            name: service.name.to_string(),
            checked: service.checked,
            primary: service.primary,
            state: <&str>::from(service.state).to_owned(),
            addresses: service.addresses.iter().map(Listed::to_wire).collect(),
        };
        self.services.iter().map(service).collect()
    }
}

/// A router has sessions with several controllers, so this is the least number of routers in the groups.
fn largest<'a>(groups: impl Iterator<Item = &'a Option<RouterGroup>>) -> Option<RouterGroup> {
    let (mut all, mut count) = (None, 0);
    for group in groups.flatten() {
        count = group.count.max(count);
        join(
            &mut all,
            0,
            group
                .examples
                .iter()
                .map(String::as_str)
                .filter(|id| RouterId::new(*id).is_ok()),
        );
    }
    all.map(|all| RouterGroup {
        count: count.max(all.examples.len() as u64),
        ..all
    })
}

impl Service {
    fn of(name: ServiceName, members: &BTreeSet<ControllerId>, services: &Services, known: &[&Applications]) -> Self {
        let views = known.iter().flat_map(|one| &one.verdicts).flat_map(|all| &all.services);
        let views: Vec<_> = views.filter(|view| view.name == name.as_str()).collect();
        let mut listing = BTreeMap::<Address, BTreeSet<_>>::new();
        for member in members {
            let own = services.of(*member);
            for address in own
                .iter()
                .filter(|(of, _)| **of == name)
                .flat_map(|(_, addresses)| addresses)
            {
                listing.entry(address.clone()).or_default().insert(*member);
            }
        }
        let listed = |(address, members): (Address, BTreeSet<_>)| {
            let text = address.to_string();
            let verdicts = views
                .iter()
                .flat_map(|view| &view.verdicts)
                .filter(|one| one.address == text);
            // As routers do.
            let latest = verdicts.clone().min_by_key(|one| one.age_ms);
            // A controller that has just started knows it for the shortest time.
            let agreeing = verdicts.filter(|one| Some(one.passing) == latest.map(|latest| latest.passing));
            let uses = known.iter().flat_map(|one| &one.uses);
            let uses: Vec<_> = uses
                .filter(|one| one.service == name.as_str() && one.address == text)
                .collect();
            let sum = |of: fn(&AddressUse) -> f64| whole(uses.iter().map(|one| of(one)).sum());
            Listed {
                evidence: Evidence {
                    verdict: latest.map(|one| Verdict::of(one.passing)),
                    silent: latest.is_some_and(|one| !one.passing && !one.standby),
                    drained: members.is_subset(services.drained()),
                    up: sum(|one| one.up),
                    down: sum(|one| one.down),
                    dependent: sum(|one| one.dependent),
                    connections: sum(|one| one.connections),
                },
                routers: sum(|one| one.routers),
                verdict_age_ms: agreeing.map(|one| one.age_ms).max().unwrap_or(0),
                reason: latest
                    .map(|one| excerpt(&one.reason, REASON_CHARS_MAX))
                    .unwrap_or_default(),
                state: AddressState::Unknown,
                address,
                members,
            }
        };
        let mut addresses: Vec<_> = listing.into_iter().map(listed).collect();
        addresses.sort_by_key(|one| one.members.first().copied());
        let primary = views.iter().any(|view| view.primary);
        let (state, each) = states(&Vec::from_iter(addresses.iter().map(|one| one.evidence)), primary);
        addresses
            .iter_mut()
            .zip(each)
            .for_each(|(one, state)| one.state = state);
        Self {
            name,
            checked: !views.is_empty(),
            primary,
            state,
            addresses,
        }
    }
}

/// Rounds a sum of shares. It is not 0 if any report has a part in it, even if a copy of that report is missing.
fn whole(sum: f64) -> u64 {
    u64::from((sum.round() as u32).max((sum > 0.0).into()))
}

impl Listed {
    /// Why it does not work.
    pub(crate) fn fault(&self) -> String {
        match self.state {
            AddressState::Unreachable => format!("it is down for {} of {} routers", self.evidence.down, self.routers),
            _ => self.reason.clone(),
        }
    }

    fn to_wire(&self) -> AddressStatus {
        AddressStatus {
            address: self.address.to_string(),
            controllers: self.members.iter().map(|id| id.get()).collect(),
            drained: self.evidence.drained,
            state: <&str>::from(self.state).to_owned(),
            verdict: verdicts::name(self.evidence.verdict),
            verdict_age_ms: self.verdict_age_ms,
            reason: self.reason.clone(),
            routers: self.routers,
            routers_up: self.evidence.up,
            routers_down: self.evidence.down,
            routers_dependent: self.evidence.dependent,
            connections: self.evidence.connections,
        }
    }
}
