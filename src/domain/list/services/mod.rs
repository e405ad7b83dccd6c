//! Services: named groups of servers, to which routers forward their clients. This folder has only what the list and
//! the replicated state contain. The rules that decide on a server are in `balancer/rules`.
//!
//! [`Services`] has the servers as the membership and the list state them: filed under the members, which are the
//! controllers. A service never becomes empty (P13), but an operator can retire it.
//!
//! ```text
//! configuration ── Services::configured ──> membership ── Services::published ──> list ── Catalog::of ──> data plane
//!                  holds back a last address                                               keeps what a list lacks
//! ```
//!
//! Terms: retired in `guide/concepts.md`; data plane in `router/outputs/mod.rs`.

mod address;
pub mod definitions;
#[cfg(test)]
mod tests;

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
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The services of one member.
    pub fn of(&self, member: ControllerId) -> ServiceAddresses {
        self.addresses.get(&member).cloned().unwrap_or_default()
    }

    /// The members in maintenance.
    pub const fn drained(&self) -> &BTreeSet<ControllerId> {
        &self.drained
    }

    /// The services that an operator has ended.
    pub const fn retired(&self) -> &BTreeSet<ServiceName> {
        &self.retired
    }

    /// The members that have an address, for each service that is not retired.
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
    pub fn lost_in(&self, next: &Self) -> BTreeSet<ServiceName> {
        let left = next.providers();
        let names = self.providers().into_keys();
        names
            .filter(|name| !left.contains_key(name) && !next.retired.contains(name))
            .collect()
    }

    /// Returns a service that has an address on the member `leaving`, and on no other member that is in service.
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
