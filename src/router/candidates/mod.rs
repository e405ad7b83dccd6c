//! Orders the addresses at which a router tries to open a session. They come from these sources, best first:
//!
//! - The held list comes first.
//! - The reserve has controllers of earlier lists. It is kept until a member of the newest list has answered.
//! - The *previous list* is the one before the held list.
//! - Hints come from controllers that speak only protocol 1.
//! - Seeds come from the router's configuration.
//!
//! The order is a pure function of its arguments, which include random numbers. A router that keeps trying the
//! candidates finds a controller as long as one is alive at one of their addresses.
//!
//! Terms: hints, reserve, seed in `guide/concepts.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use crate::list_store::ReserveController;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};

/// How the router knows a candidate, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, strum::Display, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Tier {
    /// From the list in use.
    Held,
    /// From the reserve: held since the last contact with a member of the newest list.
    Reserve,
    /// From the list before the one in use.
    Previous,
    /// From addresses in protocol 1 offers.
    Hints,
    /// From the router's configuration.
    Seeds,
}

impl Tier {
    /// Stable name, in the status and in events.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Every controller address that a router knows.
#[derive(Debug, Clone, Default)]
pub struct KnownControllers {
    /// The router's cluster; `None` before the first list, unless it is configured.
    pub cluster: Option<ClusterId>,
    /// The list in use.
    pub list: Option<Arc<ControllerList>>,
    /// Controllers held since the last contact with a member of the newest list; the newest last.
    pub reserve: Vec<ReserveController>,
    /// The list before the one in use.
    pub previous: Option<Arc<ControllerList>>,
    /// Addresses from protocol 1 offers.
    pub hints: BTreeSet<Endpoint>,
    /// Seeds from the router's configuration.
    pub seeds: Vec<Endpoint>,
    /// Controllers that were removed from the cluster.
    pub retired: BTreeSet<ControllerId>,
    /// Whether to try removed controllers as well, because too few others have responded for a long time. If the
    /// cluster was restored from a backup older than their removal, they are members again.
    pub last_resort: bool,
}

/// Which controllers the router's other sessions use, and the results of earlier attempts.
#[derive(Debug, Clone, Default)]
pub struct Circumstances {
    /// Controllers that another session is connected to, or connecting to.
    pub busy: BTreeSet<ControllerId>,
    /// Endpoints that another session is connected to, or connecting to.
    pub busy_endpoints: BTreeSet<Endpoint>,
    /// Controllers that responded at endpoints which no list assigns to them.
    pub aliases: BTreeMap<Endpoint, ControllerId>,
    /// Number of consecutive failures of each endpoint.
    pub failures: BTreeMap<Endpoint, u32>,
    /// Controllers in the router's own zone.
    pub near: BTreeSet<ControllerId>,
    /// The controller to which another one has just asked the router to move.
    pub suggested: Option<ControllerId>,
}

/// An endpoint to try.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Address to connect to.
    pub endpoint: Endpoint,
    /// The controller expected there, if known.
    pub controller: Option<ControllerId>,
    /// How the router knows this endpoint.
    pub tier: Tier,
}

impl KnownControllers {
    /// Whether the list in use names this controller of this cluster.
    pub fn is_member(&self, cluster: Option<ClusterId>, id: ControllerId) -> bool {
        self.list
            .as_ref()
            .is_some_and(|list| cluster == Some(list.identity().cluster) && list.get(id).is_some())
    }

    /// Whether `cluster` is known and differs from the router's own.
    pub fn is_foreign(&self, cluster: Option<ClusterId>) -> bool {
        self.cluster
            .is_some_and(|ours| cluster.is_some_and(|theirs| theirs != ours))
    }

    /// Whether to avoid this controller because it was removed from the cluster.
    pub fn is_shunned(&self, id: ControllerId) -> bool {
        !self.last_resort && self.retired.contains(&id)
    }

    /// All candidates, best first: by tier, then a suggested controller, then by consecutive failures, then the own
    /// zone, then by the controller's own order of preference, then at random. Leaves out controllers that another
    /// session uses, and duplicate endpoints. Unless `last_resort` is set, a removed controller's address is a
    /// candidate only if it is a hint or a seed.
    pub fn candidates(&self, now: &Circumstances, mut random: impl FnMut() -> u32) -> Vec<Candidate> {
        let mut seen = BTreeSet::new();
        let mut ranked = Vec::new();
        for (candidate, rank) in self.all() {
            if now.uses(&candidate) || !seen.insert(candidate.endpoint.clone()) {
                continue;
            }
            let failures = now.failures.get(&candidate.endpoint).copied().unwrap_or(0);
            let suggested = now.suggested.is_some() && candidate.controller == now.suggested;
            let near = candidate.controller.is_some_and(|id| now.near.contains(&id));
            // `false` sorts first.
            let order = (candidate.tier, !suggested, failures, !near, rank, random());
            ranked.push((order, candidate));
        }
        ranked.sort_by_key(|(order, _)| *order);
        ranked.into_iter().map(|(_, candidate)| candidate).collect()
    }

    /// Every candidate with its rank among its controller's endpoints, best tier first.
    fn all(&self) -> Vec<(Candidate, usize)> {
        let mut candidates = Vec::new();
        for controller in self.list.iter().flat_map(|list| list.controllers()) {
            candidates.extend(ranked(Tier::Held, controller.id, &controller.endpoints));
        }
        for controller in &self.reserve {
            candidates.extend(ranked(Tier::Reserve, controller.id, &controller.endpoints));
        }
        for controller in self.previous.iter().flat_map(|list| list.controllers()) {
            candidates.extend(ranked(Tier::Previous, controller.id, &controller.endpoints));
        }
        candidates.retain(|(candidate, _)| !candidate.controller.is_some_and(|id| self.is_shunned(id)));

        let hints = self.hints.iter().map(|endpoint| (Tier::Hints, endpoint));
        let seeds = self.seeds.iter().map(|endpoint| (Tier::Seeds, endpoint));
        for (tier, endpoint) in hints.chain(seeds) {
            let candidate = Candidate {
                endpoint: endpoint.clone(),
                controller: self.owner(endpoint),
                tier,
            };
            candidates.push((candidate, 0));
        }
        candidates
    }

    /// The controller at an endpoint according to the list in use.
    fn owner(&self, endpoint: &Endpoint) -> Option<ControllerId> {
        self.list
            .as_ref()?
            .controllers()
            .iter()
            .find(|controller| controller.endpoints.contains(endpoint))
            .map(|controller| controller.id)
    }
}

fn ranked(tier: Tier, id: ControllerId, endpoints: &[Endpoint]) -> impl Iterator<Item = (Candidate, usize)> {
    endpoints.iter().enumerate().map(move |(rank, endpoint)| {
        let candidate = Candidate {
            endpoint: endpoint.clone(),
            controller: Some(id),
            tier,
        };
        (candidate, rank)
    })
}

impl Circumstances {
    /// Whether another session uses this endpoint, or the controller behind it.
    fn uses(&self, candidate: &Candidate) -> bool {
        self.busy_endpoints.contains(&candidate.endpoint)
            || candidate
                .controller
                .is_some_and(|controller| self.busy.contains(&controller))
            || self
                .aliases
                .get(&candidate.endpoint)
                .is_some_and(|controller| self.busy.contains(controller))
    }
}

#[cfg(test)]
mod tests;
