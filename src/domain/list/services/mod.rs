//! Services: named groups of servers, to which routers forward their clients.
//!
//! A service either has a *primary*, which gets all clients, or is *balanced* over its servers. A *verdict* is the
//! controllers' decision on a server's health. A controller is *heard* if it has reported its check results recently. A
//! *mute* server accepts connections but sends nothing. A *sticky* forwarder sends all its clients to one server.
//!
//! # Why did this client go to that server?
//!
//! Ask these questions in order. Modules are those of this folder, and paths are below `src`.
//!
//! 1. **Which servers did the router have?** It had those in its list. A drained server leaves the list, unless its
//!    service has a primary. A server on a drained host stays in the list, with a mark. See `definitions`.
//! 2. **What did the health checks say?** A controller has a result when two attempts agree. A server fails if most of
//!    the controllers that are heard say so. "Unreachable" stays unconfirmed until most voters say so. See `checks`,
//!    with its modules `history`, `aggregator` and `votes`.
//! 3. **Which server was the primary?** The controllers name it, and only they know which servers are backups. See
//!    `checks::succession`.
//! 4. **What was sent to the routers?** In a service with a primary, all other servers are sent as failing. In a
//!    balanced service whose undrained servers all fail, a server is sent as passing if it responds, and works as the
//!    primary of another service. See `checks::decision`.
//! 5. **Which verdicts did the router use?** It takes the latest primary from a controller that is not outdated, and
//!    for each server the verdict that changed last. Verdicts end with their session, except for a short time after a
//!    reload. The primary stays, even across a restart, but clients then wait briefly for a first verdict. See
//!    `following`, `verdicts::merged`, `first_verdict` and `router/verdicts`.
//! 6. **What had the router seen itself?** A server is down after a failed or overtaken attempt to connect. It is mute
//!    for round robin after one unanswered connection, and for sticky forwarders and operators after three. See
//!    `forwarding::Observations` and `router/outputs/forward/target.rs`.
//! 7. **Which server came first?** A service with a primary uses no other server. A balanced service tries all servers
//!    in the order of `steering::Preference`, and the failing ones last. Equal servers take turns, unless the forwarder
//!    is sticky. See `steering::Mode::order` and `router/outputs/forward/affinity.rs`.
//! 8. **Why did the client not get that first server?** The attempt failed, or took over 250 ms and was overtaken by the
//!    next server of the same round. If the primary fails, a client waits up to 5 s for a successor, and then tries the
//!    failed primary. See `router/outputs/forward/dialing.rs`.
//! 9. **Why was the connection reset later?** `steering::ResetReason` lists the reasons. See `reset_reason` in
//!    `router/outputs/forward/targets.rs`, `steering::failure` and `silence`.
//!
//! # Who says that a server is healthy?
//!
//! Six enums do, each for another observer or reader. Routers get only the left column.
//!
//! ```text
//!                     CheckOutcome: what one controller's check has found
//!                           │
//!                           │ each controller counts all outcomes (checks::decision)
//!          ┌────────────────┴─────────────────────────────┐
//!          ▼                                              ▼
//! RoutingVerdict: what routers should do,        MajorityResult: what most controllers have
//! and how soon open connections end              found, and whether the server responds
//!          │                                              │
//!          ▼                                              │
//! Verdict: the same, as only passing or                   │
//! failing; the public API has this form                   │
//!          │                                              │
//!          │ ◄──── Health: what one router's ───────────► │ ServerFacts, with the sums over
//!          │       own connections show                   │ all routers (judgement)
//!          ▼                                              ▼
//! the order of the servers (steering)            ServerState: what operators are shown
//! ```
//!
//! The columns differ on purpose. A healthy backup has the `MajorityResult` that it passes, and the `RoutingVerdict`
//! that it fails. In step 4, it is the other way round for the primary that readers fall back to.
//!
//! No verdict is part of the list, or can take a balanced service away. That is P14 in `guide/promises.md`.
//!
//! # Is a planned change safe?
//!
//! | question | where |
//! |---|---|
//! | Could it take a service down? | `guard` |
//! | Will it move a primary? | `checks::forecast` |
//! | Which services can move to a new host, and in which order? | `definitions::moving` |
//! | Is a new or restarted server ready? | `readiness` |
//! | Does this router hold up a drain? | `waiting` |
//! | Should the command go on, wait or fail? | `drain_wait` |
//!
//! # This file
//!
//! [`Services`] has the servers as the membership and the list state them: filed under the members, which are the
//! controllers. A service never becomes empty (P13), but an operator can *retire* it, which ends it. The *data plane*
//! is what routes the clients: a router's forwarders, or a proxy that the router configures.
//!
//! ```text
//! configuration ── Services::configured ──> membership ── Services::published ──> list ── Catalog::of ──> data plane
//!                  holds back a last address                                               keeps what a list lacks
//! ```

mod address;
pub mod checks;
#[cfg(test)]
mod connection_tests;
pub mod definitions;
pub mod drain_wait;
pub mod first_verdict;
pub mod following;
pub mod forwarding;
pub mod guard;
pub mod judgement;
pub mod readiness;
pub mod silence;
pub mod steering;
#[cfg(test)]
mod tests;
pub mod verdicts;
pub mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

pub use self::address::Excess;
pub use self::address::{
    ADDRESSES_PER_CONTROLLER_MAX, Address, InvalidService, SERVICE_BYTES_PER_CONTROLLER_MAX,
    SERVICES_PER_CONTROLLER_MAX, ServiceAddresses, ServiceName,
};
use crate::identity::ids::ControllerId;

/// Most retired services. Every list names them.
pub const RETIRED_SERVICES_MAX: usize = 64;

/// The services of all members, as a membership entry or a list states them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Services {
    addresses: BTreeMap<ControllerId, ServiceAddresses>,
    drained: BTreeSet<ControllerId>,
    retired: BTreeSet<ServiceName>,
}

impl Services {
    /// Whether this value states nothing, as in all entries and lists below feature level 7.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The services of one member.
    #[must_use]
    pub fn of(&self, member: ControllerId) -> ServiceAddresses {
        self.addresses.get(&member).cloned().unwrap_or_default()
    }

    /// The members in maintenance.
    #[must_use]
    pub const fn drained(&self) -> &BTreeSet<ControllerId> {
        &self.drained
    }

    /// The services that an operator has ended.
    #[must_use]
    pub const fn retired(&self) -> &BTreeSet<ServiceName> {
        &self.retired
    }

    /// The members that have an address, for each service that is not retired.
    #[must_use]
    pub fn providers(&self) -> BTreeMap<ServiceName, BTreeSet<ControllerId>> {
        let mut providers = BTreeMap::<_, BTreeSet<_>>::new();
        for (member, services) in &self.addresses {
            for (name, _) in services.iter().filter(|(name, _)| !self.retired.contains(*name)) {
                providers.entry(name.clone()).or_default().insert(*member);
            }
        }
        providers
    }

    /// Replaces the services of one member.
    #[must_use]
    pub fn with_addresses(mut self, member: ControllerId, addresses: ServiceAddresses) -> Self {
        self.addresses.insert(member, addresses);
        self.addresses.retain(|_, addresses| !addresses.is_empty());
        self
    }

    /// Replaces the members in maintenance.
    #[must_use]
    pub fn with_drained(self, drained: BTreeSet<ControllerId>) -> Self {
        Self { drained, ..self }
    }

    /// Replaces the retired services. Members keep their addresses, so that an operator can undo a retirement.
    #[must_use]
    pub fn with_retired(self, retired: BTreeSet<ServiceName>) -> Self {
        Self { retired, ..self }
    }

    /// Keeps only what concerns the controllers that pass `is_member`, and the retired services.
    #[must_use]
    pub fn among(mut self, is_member: impl Fn(ControllerId) -> bool) -> Self {
        self.addresses.retain(|id, _| is_member(*id));
        self.drained.retain(|id| is_member(*id));
        self
    }

    /// Joins what two values state about different members.
    #[must_use]
    pub fn merged(mut self, other: Self) -> Self {
        self.addresses.extend(other.addresses);
        self.drained.extend(other.drained);
        self.retired.extend(other.retired);
        self
    }

    /// The services as routers receive them, without the addresses of retired services.
    #[must_use]
    pub fn published(&self) -> Self {
        let mut published = self.clone();
        for (member, addresses) in &self.addresses {
            published = published.with_addresses(*member, addresses.without(&self.retired));
        }
        published
    }

    /// The services that `next` lacks without having retired them.
    #[must_use]
    pub fn lost_in(&self, next: &Self) -> BTreeSet<ServiceName> {
        let left = next.providers();
        let names = self.providers().into_keys();
        names
            .filter(|name| !left.contains_key(name) && !next.retired.contains(name))
            .collect()
    }

    /// Returns a service that has an address on the member `leaving`, and on no other member that is in service.
    #[must_use]
    pub fn depending_on(&self, leaving: ControllerId) -> Option<ServiceName> {
        for (name, members) in self.providers() {
            let has_other = members.difference(&self.drained).any(|id| *id != leaving);
            if members.contains(&leaving) && !has_other {
                return Some(name);
            }
        }
        None
    }

    /// Takes over the services from the members' configuration files. If a service would lose its last addresses, they
    /// stay. The second result names those services.
    #[must_use]
    pub fn configured(&self, configured: &BTreeMap<ControllerId, ServiceAddresses>) -> (Self, BTreeSet<ServiceName>) {
        let mut next = self.clone();
        for (member, addresses) in configured {
            next = next.with_addresses(*member, addresses.clone());
        }
        let mut held_back = BTreeSet::new();
        // A member that has no room for both its new services and the kept one keeps its whole old record. That can
        // cost another service its new address, so this is a loop.
        while let Some(name) = self.lost_in(&next).pop_first() {
            for member in self.providers().remove(&name).unwrap_or_default() {
                let before = self.of(member);
                let both = next.of(member).with_service_of(&before, &name);
                next = next.with_addresses(member, both.unwrap_or(before));
            }
            held_back.insert(name);
        }
        (next, held_back)
    }
}
