//! Services: named groups of servers, to which routers forward their clients.
//!
//! # Why did this client go to that server?
//!
//! Ask these questions in order. Modules are those of this folder, and paths are below `src`.
//!
//! | question | the rule | where |
//! |---|---|---|
//! | Which servers did the router have? | Those in its list. A drained server leaves the list, unless its service has a primary. A server on a drained host stays, with a mark. | `definitions` |
//! | What did the health checks say? | Two attempts must agree, and then a majority of the controllers decides. | `checks::history`, `checks::votes` |
//! | Which server was the primary? | The controllers name it. Only they know which servers are backups. | `checks::succession` |
//! | What was sent to routers? | Beside a primary, all other servers are sent as failing. If all servers of a balanced service fail, one that is another service's primary is sent as passing. | `checks::decision` |
//! | Which controller did the router believe? | The one with the latest primary, and then with the latest change. Without any session it has no verdicts, but it keeps its primary. | `verdicts::merged`, `steering::Mode::next` |
//! | What had the router seen itself? | Whether the server accepted its last connection, and whether it answers. | `forwarding` |
//! | Which server came first? | The primary, and no other. In a balanced service, the best by `Preference`. Equal servers take turns, or have a fixed order in a sticky forwarder. | `steering::Mode::order`, `router/outputs/forward/affinity.rs` |
//! | Why not that first server? | It refused the connection, or took over 250 ms, and the next one was quicker. The client of a failed primary waits up to 5 s for a successor. | `connect` in `router/outputs/forward/mod.rs` |
//! | Why was the connection reset later? | The server failed, was no longer the primary, was drained, or fell silent. | `reset_reason` in `router/outputs/forward/targets.rs`, `steering::failure`, `silence` |
//!
//! # Who says that a server is healthy?
//!
//! Six enums do, each for another observer or reader. Only the left column steers clients.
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
//! that it fails. Health is not part of the list, and cannot take a service away (P14).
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
//! [`Services`] has the servers as the membership and the list state them. A service never becomes empty (P13).
//!
//! ```text
//! configuration ── Services::configured ──> membership ── Services::published ──> list ── Catalog::of ──> data plane
//!                  holds back a last address                                               keeps what a list lacks
//! ```

mod address;
#[doc(hidden)]
pub mod checks;
#[doc(hidden)]
pub mod definitions;
#[doc(hidden)]
pub mod drain_wait;
pub mod forwarding;
#[doc(hidden)]
pub mod guard;
#[doc(hidden)]
pub mod judgement;
#[doc(hidden)]
pub mod readiness;
#[doc(hidden)]
pub mod silence;
#[doc(hidden)]
pub mod steering;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod verdicts;
#[doc(hidden)]
pub mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

#[doc(hidden)]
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
    /// Whether it states nothing, as in all entries and lists below feature level 7.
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

    /// Replaces the retired services. Members keep their addresses, so that an operator can take it back.
    #[must_use]
    pub fn with_retired(self, retired: BTreeSet<ServiceName>) -> Self {
        Self { retired, ..self }
    }

    /// What it states about these members, and the retired services.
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

    /// What routers receive: no addresses of retired services.
    #[must_use]
    pub fn published(&self) -> Self {
        self.addresses
            .iter()
            .fold(self.clone(), |published, (member, addresses)| {
                published.with_addresses(*member, addresses.without(&self.retired))
            })
    }

    /// The services that `next` lacks without having retired them.
    #[must_use]
    pub fn lost_in(&self, next: &Self) -> BTreeSet<ServiceName> {
        let left = next.providers();
        let is_lost = |name: &ServiceName| !left.contains_key(name) && !next.retired.contains(name);
        self.providers().into_keys().filter(is_lost).collect()
    }

    /// A service that would have no address on a member in service without `leaving`.
    #[must_use]
    pub fn depending_on(&self, leaving: ControllerId) -> Option<ServiceName> {
        let has_other = |members: &BTreeSet<_>| members.difference(&self.drained).any(|id| *id != leaving);
        let mut providers = self.providers().into_iter();
        providers.find_map(|(name, members)| (members.contains(&leaving) && !has_other(&members)).then_some(name))
    }

    /// Takes over the members' configurations, except for the last addresses of a service. Also returns the services
    /// whose addresses stay for that reason.
    #[must_use]
    pub fn configured(&self, configured: &BTreeMap<ControllerId, ServiceAddresses>) -> (Self, BTreeSet<ServiceName>) {
        let mut next = configured.iter().fold(self.clone(), |next, (member, addresses)| {
            next.with_addresses(*member, addresses.clone())
        });
        let mut held_back = BTreeSet::new();
        // A member that has no room for both keeps its whole record, which can cost another service its new address.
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
