//! Services that the cluster stores. They win over the controllers' files. Their addresses go into the members' records,
//! so the list keeps its shape, and every released router follows them.

pub mod moving;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{Address, Excess, ServiceAddresses, ServiceName, Services};
use crate::feature::FeatureLevel;
use crate::ids::ControllerId;
use crate::membership::Membership;

/// The services of the members' files.
pub type Configured = BTreeMap<ControllerId, ServiceAddresses>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definitions {
    pub services: BTreeMap<ServiceName, Definition>,
    /// Addresses in maintenance, each since this time in milliseconds since 1970.
    pub drained: BTreeMap<Address, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definition {
    pub addresses: Vec<Address>,
    /// Without one, the check of each controller's file applies.
    pub check: Option<StoredCheck>,
    pub primary: bool,
    /// Those of the addresses that become the primary only if no regular server in service passes.
    pub backups: BTreeSet<Address>,
}

/// A health check without a command, a path or a key. Otherwise an admin, or one stolen controller, could run code on all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredCheck {
    pub url: String,
    pub liveness_url: Option<String>,
    pub server_name: Option<String>,
    /// Certificates in DER.
    pub ca: Vec<Vec<u8>>,
    pub insecure: bool,
    pub interval_s: u64,
    pub timeout_s: u64,
    pub resets: bool,
}

/// Whether the URL of a check asks only for a connection.
#[must_use]
pub fn is_tcp(url: &str) -> bool {
    url.trim().split("://").next() == Some("tcp")
}

impl Definitions {
    /// The feature level from which every controller understands these definitions.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        let mut checks = self.services.values().flat_map(|service| &service.check);
        if checks.any(|check| is_tcp(&check.url)) || self.services.values().any(|service| !service.backups.is_empty()) {
            FeatureLevel::NINE
        } else {
            FeatureLevel::EIGHT
        }
    }

    #[must_use]
    pub fn has_address(&self, address: &Address) -> bool {
        self.services
            .values()
            .any(|service| service.addresses.contains(address))
    }

    /// Sets or removes a definition. A drain lasts as long as any service has its address.
    #[must_use]
    pub fn with(&self, name: &ServiceName, definition: Option<Definition>) -> Self {
        let mut next = self.clone();
        next.services.remove(name);
        next.services
            .extend(definition.map(|definition| (name.clone(), definition)));
        let kept = self
            .drained
            .clone()
            .into_iter()
            .filter(|(address, _)| next.has_address(address));
        next.drained = kept.collect();
        next
    }

    /// Drains the addresses on a member's host, except the last of a service. Without its member, a host's drain would end.
    #[must_use]
    pub fn with_host_drained(&self, member: ControllerId, membership: &Membership, now_ms: u64) -> Self {
        let mut next = self.clone();
        let all = self.services.values().flat_map(|service| &service.addresses);
        for address in all.filter(|address| owner(address, membership) == Some(member)) {
            let mut own = self
                .services
                .values()
                .filter(|service| service.addresses.contains(address));
            if own.all(|service| {
                service
                    .addresses
                    .iter()
                    .any(|other| other != address && !next.drained.contains_key(other))
            }) {
                next.drained.entry(address.clone()).or_insert(now_ms);
            }
        }
        next
    }

    /// The addresses that routers get. A service with a primary keeps its drained ones: the application may promote one.
    #[must_use]
    pub fn listed(&self, definition: &Definition) -> Vec<Address> {
        let all = definition.addresses.iter().cloned();
        all.filter(|address| definition.primary || !self.drained.contains_key(address))
            .collect()
    }

    /// The members' records for these files and the definitions, and the services that keep a last address which the files
    /// have lost. No stored address depends on `leaving`.
    ///
    /// # Errors
    /// If all stored addresses do not fit beside the services of some member's file. That member may be the last one.
    pub fn records(
        &self,
        membership: &Membership,
        configured: &Configured,
        leaving: Option<ControllerId>,
    ) -> Result<(Services, BTreeSet<ServiceName>), Excess> {
        let defined: BTreeSet<_> = self.services.keys().cloned().collect();
        let mut current = membership.services().clone();
        for member in membership.members() {
            current = current.with_addresses(member.id, membership.services().of(member.id).without(&defined));
        }
        let visible = configured.iter().map(|(id, own)| (*id, own.without(&defined)));
        let (mut next, held_back) = current.configured(&visible.collect());
        for member in membership.members() {
            let mut record: BTreeMap<_, _> = next
                .of(member.id)
                .iter()
                .map(|(name, all)| (name.clone(), all.to_vec()))
                .collect();
            let mut largest = record.clone();
            for (name, definition) in &self.services {
                let mut own = self.listed(definition);
                own.retain(|address| {
                    owner(address, membership).is_none_or(|id| id == member.id || Some(id) == leaving)
                });
                record.insert(name.clone(), own);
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

/// The member whose zone and drain an address takes: the only one that advertises its host. Without one, all list it.
#[must_use]
pub fn owner(address: &Address, membership: &Membership) -> Option<ControllerId> {
    let host = address.endpoint().host();
    let mut there = membership
        .members()
        .filter(|member| member.endpoints().any(|at| at.host() == host));
    there.next().filter(|_| there.next().is_none()).map(|member| member.id)
}
