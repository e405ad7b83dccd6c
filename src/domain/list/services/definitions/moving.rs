//! Plans how stored services move to a new host. While a service moves, it has both its old and its new server. The
//! number of addresses is limited, so the services may have to move in several batches.
//!
//! `cluster replace` uses this. The *successor server* of a server on the old host is the one that replaces it on the
//! new host. The limits apply to each member's record.
//!
//! Terms: record in `domain/list/services/definitions/mod.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Definition, Definitions};
use crate::services::{Address, Excess, ServiceAddresses, ServiceName};

/// Each old address, with its successor.
#[derive(Debug, Clone, Default)]
pub struct Moves(pub BTreeMap<Address, Address>);

/// The services that move at the same time.
pub type Batch = BTreeSet<ServiceName>;

/// These services exceed a limit while they move, even if no other service moves.
#[derive(Debug, PartialEq, Eq)]
pub struct NoRoom(pub Batch, pub Excess);

impl Moves {
    /// The old addresses of a service, with their successors.
    pub fn of<'a>(&'a self, definition: &'a Definition) -> impl Iterator<Item = (&'a Address, &'a Address)> {
        self.0.iter().filter(|(old, _)| definition.addresses.contains(old))
    }

    /// The addresses of a service while it moves.
    pub fn during(&self, definition: &Definition) -> Vec<Address> {
        let mut addresses = definition.addresses.clone();
        for (_, new) in self.of(definition) {
            if !addresses.contains(new) {
                addresses.push(new.clone());
            }
        }
        addresses
    }

    /// The addresses of a service once it has moved.
    pub fn after(&self, definition: &Definition) -> Vec<Address> {
        let mut addresses = self.during(definition);
        addresses.retain(|address| !self.0.contains_key(address));
        addresses
    }

    /// Whether only the operator may move a service. Where there is a backup, every running server passes the check, so
    /// nothing shows whether a new server has the data.
    pub fn needs_operator(&self, definition: &Definition) -> bool {
        !definition.backups.is_empty() && self.of(definition).next().is_some()
    }

    /// The backups once the service has moved. A server that is regular, or succeeds a regular one, is no backup.
    pub fn backups_after(&self, definition: &Definition) -> Vec<Address> {
        let mut backups = self.after(definition);
        for regular in definition
            .addresses
            .iter()
            .filter(|address| !definition.backups.contains(address))
        {
            let successor = self.0.get(regular).unwrap_or(regular);
            backups.retain(|address| address != successor);
        }
        backups
    }

    /// Divides the services into batches that fit, in the order of their moves. `records` are those of all members,
    /// with the services of their files.
    ///
    /// # Errors
    /// If some services cannot move at all.
    pub fn batches(&self, definitions: &Definitions, records: &[ServiceAddresses]) -> Result<Vec<Batch>, NoRoom> {
        let mut batches = Vec::new();
        let mut current = Batch::new();
        for group in self.groups(definitions) {
            if self
                .check_room(&(&current | &group), &batches, definitions, records)
                .is_err()
            {
                batches.push(std::mem::take(&mut current));
                self.check_room(&group, &batches, definitions, records)
                    .map_err(|excess| NoRoom(group.clone(), excess))?;
            }
            current.extend(group);
        }
        batches.push(current);
        batches.retain(|batch| !batch.is_empty());
        Ok(batches)
    }

    /// Returns the groups of services that must move together. Services that share an address are one group, because a
    /// drain covers every service with that address.
    ///
    /// Groups that have begun to move come first. Then come those with a primary, which an operator may switch over to
    /// the new host.
    fn groups(&self, definitions: &Definitions) -> Vec<Batch> {
        let mut groups: Vec<Batch> = Vec::new();
        for old in self.0.keys() {
            let sharing = definitions
                .services
                .iter()
                .filter(|(_, service)| service.addresses.contains(old));
            let sharing: Batch = sharing.map(|(name, _)| name.clone()).collect();
            let joined: Batch = groups
                .extract_if(.., |group| !group.is_disjoint(&sharing))
                .flatten()
                .collect();
            groups.push(&joined | &sharing);
        }
        groups.sort_by_key(|group| {
            let mut services = group.iter().map(|name| &definitions.services[name]);
            // A service has begun to move if it already has all its new addresses. `false` sorts first.
            let is_untouched = services
                .clone()
                .all(|service| self.during(service) != service.addresses);
            (is_untouched, !services.any(|service| service.primary))
        });
        groups
    }

    /// Checks that every member's record has room while the services in `moving` have both their addresses. The
    /// services in `moved` have only their new addresses by then, and all others only their old ones.
    fn check_room(
        &self,
        moving: &Batch,
        moved: &[Batch],
        definitions: &Definitions,
        records: &[ServiceAddresses],
    ) -> Result<(), Excess> {
        for record in records {
            let mut largest: BTreeMap<_, _> = record.iter().map(|(name, own)| (name.clone(), own.to_vec())).collect();
            for (name, definition) in &definitions.services {
                let addresses = if moving.contains(name) {
                    self.during(definition)
                } else if moved.iter().any(|batch| batch.contains(name)) {
                    self.after(definition)
                } else {
                    definition.addresses.clone()
                };
                largest.insert(name.clone(), addresses);
            }
            Excess::check(&largest)?;
        }
        Ok(())
    }
}
