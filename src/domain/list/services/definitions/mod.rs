//! The definitions of services that the cluster stores. They take precedence over the services in the controllers'
//! files. Their addresses are copied into the members' records, so the list keeps its shape, and every released router
//! follows them.
//!
//! A member's *record* is its part of the Raft membership, from which the list is derived. It has the addresses that
//! routers get under that member. A stored address goes into the record of its *owner*, the member on the same host, or
//! into all records if it has no owner. A server is *in service* if neither it nor its host is drained.

pub mod moving;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{Address, Excess, ServiceAddresses, ServiceName, Services};
use crate::feature::FeatureLevel;
use crate::ids::ControllerId;
use crate::membership::Membership;

/// The services in each member's configuration file.
pub type Configured = BTreeMap<ControllerId, ServiceAddresses>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definitions {
    pub services: BTreeMap<ServiceName, Definition>,
    /// The addresses in maintenance, each with the start of its drain in milliseconds since 1970.
    pub drained: BTreeMap<Address, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definition {
    pub addresses: Vec<Address>,
    /// Without a stored check, the check in each controller's file applies.
    pub check: Option<StoredCheck>,
    /// Whether routers send all connections to one server.
    pub primary: bool,
    /// Those of the addresses that become the primary only if no regular server in service passes.
    pub backups: BTreeSet<Address>,
    /// Whether the clients leave a working backup as soon as a regular server is healthy again.
    pub failback: bool,
}

/// A health check that the cluster stores. It has no command, path or key, because an admin or one stolen controller
/// could otherwise run code on all controllers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredCheck {
    /// What to request, with placeholders such as `{address}`. A `tcp` URL only tests the port.
    pub url: String,
    /// A second URL, which is requested while `url` fails. It tells a broken server from one that shuts down.
    pub liveness_url: Option<String>,
    /// The name to expect in the server's certificate; `None` for the host of the URL.
    pub server_name: Option<String>,
    /// The CA certificates that verify the server, in DER.
    pub ca: Vec<Vec<u8>>,
    /// Whether any server certificate is accepted.
    pub insecure: bool,
    pub interval_s: u64,
    pub timeout_s: u64,
    /// Whether a failure resets the open connections at once, instead of letting them finish.
    pub resets: bool,
}

/// Whether the URL of a check asks only for a connection.
pub fn is_tcp(url: &str) -> bool {
    url.trim().split("://").next() == Some("tcp")
}

impl Definitions {
    /// The feature level from which every controller understands these definitions.
    pub fn level(&self) -> FeatureLevel {
        if self.services.values().any(|service| service.failback) {
            return FeatureLevel::TEN;
        }
        let mut checks = self.services.values().flat_map(|service| &service.check);
        if checks.any(|check| is_tcp(&check.url)) || self.services.values().any(|service| !service.backups.is_empty()) {
            FeatureLevel::NINE
        } else {
            FeatureLevel::EIGHT
        }
    }

    pub fn has_address(&self, address: &Address) -> bool {
        self.services
            .values()
            .any(|service| service.addresses.contains(address))
    }

    /// Sets a definition, or removes it with `None`. A drain lasts as long as any service has its address.
    #[must_use]
    pub fn with(&self, name: &ServiceName, definition: Option<Definition>) -> Self {
        let mut next = self.clone();
        next.services.remove(name);
        next.services
            .extend(definition.map(|definition| (name.clone(), definition)));
        next.drained = self
            .drained
            .iter()
            .filter(|(address, _)| next.has_address(address))
            .map(|(address, since_ms)| (address.clone(), *since_ms))
            .collect();
        next
    }

    /// Drains each address on a member's host, except for the last address of a service. This keeps the host drained
    /// once its member is removed.
    #[must_use]
    pub fn with_host_drained(&self, member: ControllerId, membership: &Membership, now_ms: u64) -> Self {
        let mut next = self.clone();
        for address in self.services.values().flat_map(|service| &service.addresses) {
            if owner(address, membership) == Some(member) && !next.is_last_of_a_service(address) {
                next.drained.entry(address.clone()).or_insert(now_ms);
            }
        }
        next
    }

    /// Whether some service has this address, and no other address that is in service.
    fn is_last_of_a_service(&self, address: &Address) -> bool {
        self.services.values().any(|service| {
            let has_other = service
                .addresses
                .iter()
                .any(|other| other != address && !self.drained.contains_key(other));
            service.addresses.contains(address) && !has_other
        })
    }

    /// The addresses that routers get. A service with a primary keeps its drained addresses, because the application
    /// may promote one of them.
    pub fn listed(&self, definition: &Definition) -> Vec<Address> {
        let all = definition.addresses.iter().cloned();
        all.filter(|address| definition.primary || !self.drained.contains_key(address))
            .collect()
    }

    /// Builds the members' records from their `configured` files and these definitions. The second result names the
    /// services that keep a last address which the files have lost. The stored addresses on the host of `leaving` go
    /// into every record, so that they outlast that member.
    ///
    /// # Errors
    /// Fails unless all stored addresses fit beside the services of each member's file, because any member may become
    /// the last one.
    pub fn records(
        &self,
        membership: &Membership,
        configured: &Configured,
        leaving: Option<ControllerId>,
    ) -> Result<(Services, BTreeSet<ServiceName>), Excess> {
        // First the files are applied, but only for the services that have no stored definition.
        let defined: BTreeSet<_> = self.services.keys().cloned().collect();
        let mut current = membership.services().clone();
        for member in membership.members() {
            current = current.with_addresses(member.id, membership.services().of(member.id).without(&defined));
        }
        let visible = configured
            .iter()
            .map(|(id, addresses)| (*id, addresses.without(&defined)));
        let (mut next, held_back) = current.configured(&visible.collect());
        // Then each record gets its share of the stored addresses.
        for member in membership.members() {
            let mut record: BTreeMap<_, _> = next
                .of(member.id)
                .iter()
                .map(|(name, addresses)| (name.clone(), addresses.to_vec()))
                .collect();
            // This is the record as it would be with all stored addresses. It only serves to check the limits.
            let mut largest = record.clone();
            for (name, definition) in &self.services {
                let mut addresses = self.listed(definition);
                addresses.retain(|address| {
                    owner(address, membership).is_none_or(|id| id == member.id || Some(id) == leaving)
                });
                record.insert(name.clone(), addresses);
                largest.insert(name.clone(), definition.addresses.clone());
            }
            Excess::check(&largest)?;
            next = next.with_addresses(
                member.id,
                ServiceAddresses::new(record).expect("it is part of the largest"),
            );
        }
        Ok((next, held_back))
    }
}

/// Returns the member whose zone and drain apply to an address. That is the only member that advertises the address's
/// host. An address without such a member is in every member's record.
pub fn owner(address: &Address, membership: &Membership) -> Option<ControllerId> {
    let host = address.endpoint().host();
    let mut members_there = membership
        .members()
        .filter(|member| member.endpoints().any(|at| at.host() == host));
    let first = members_there.next()?;
    if members_there.next().is_some() {
        return None;
    }
    Some(first.id)
}
