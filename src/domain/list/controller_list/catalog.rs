//! The services that a router passes on to its outputs, such as forwarders and templates.
//!
//! They are the services of its list, and the *kept* services. A router keeps the last addresses of a service that a
//! new list lacks, so that a bad list cannot take a service away. The exception is a retired service. The list files
//! each address under a member.
//!
//! Terms: retired in `guide/concepts.md`.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ControllerList;
use crate::identity::ids::{ControllerId, ControllerName, Zone};
use crate::list::services::{Address, ServiceName};

/// Most services that a router keeps although its list lacks them.
const KEPT_SERVICES_MAX: usize = 64;
/// The most addresses that a router keeps of all such services, so that they fit into the file of the list.
const KEPT_ADDRESSES_MAX: usize = 1024;

/// One address of a service, with the member that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Backend {
    /// Where the application listens.
    pub address: Address,
    /// Id of the member.
    pub controller: ControllerId,
    /// Name of the member.
    pub name: ControllerName,
    /// Zone of the member.
    pub zone: Option<Zone>,
    /// Whether the member is in maintenance, so that new connections should avoid it.
    pub drained: bool,
}

impl Backend {
    /// An address on a member that has no zone and is not drained.
    pub const fn new(address: Address, controller: ControllerId, name: ControllerName) -> Self {
        Self {
            address,
            controller,
            name,
            zone: None,
            drained: false,
        }
    }

    /// A key that orders addresses for a router in `zone`. The router's own zone comes first, then other zones, and
    /// drained members come last. For a router without a zone, all zones are equal.
    pub fn rank(&self, zone: Option<&Zone>) -> impl Ord + Copy + use<> {
        (self.drained, zone.is_some() && self.zone.as_ref() != zone)
    }
}

/// Services with their addresses. Each service has at least one, and no address twice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Catalog(BTreeMap<ServiceName, Vec<Backend>>);

impl Catalog {
    /// The services of a list, and those that the router has kept beside it.
    pub fn of(list: &ControllerList) -> Self {
        let services = list.services();
        let mut listed = Vec::new();
        for controller in list.controllers() {
            for (name, addresses) in services.of(controller.id).iter() {
                for address in addresses {
                    let mut backend = Backend::new(address.clone(), controller.id, controller.name.clone());
                    backend.zone.clone_from(&controller.zone);
                    backend.drained = services.drained().contains(&controller.id);
                    listed.push((name.clone(), backend));
                }
            }
        }
        let mut catalog = Self::from_iter(listed);
        catalog.0.extend(list.kept_services().0.clone());
        catalog
    }

    /// The part that a router keeps when it adopts `next`: the services which that list neither has nor retires.
    #[must_use]
    pub fn missing_in(self, next: &ControllerList) -> Self {
        let services = next.services();
        let listed = services.providers();
        let missing = self
            .0
            .into_iter()
            .filter(|(name, _)| !listed.contains_key(name) && !services.retired().contains(name));
        let mut kept: BTreeMap<_, _> = missing.take(KEPT_SERVICES_MAX).collect();
        // With equal shares, one huge service cannot push out the others.
        let share = KEPT_ADDRESSES_MAX / kept.len().max(1);
        for backends in kept.values_mut() {
            backends.truncate(share);
        }
        Self(kept)
    }

    /// What differs from an earlier catalog, in words; empty if nothing does.
    pub fn changes_since(&self, before: &Self) -> String {
        let now = self.drained_by_address();
        let before = before.drained_by_address();
        let mut changes = Vec::new();
        for key @ (name, address) in before.keys() {
            if !now.contains_key(key) {
                changes.push(format!("{name} loses {address}"));
            }
        }
        for (key @ (name, address), is_drained) in &now {
            match (before.get(key), is_drained) {
                (None, _) => changes.push(format!("{name} gains {address}")),
                (Some(false), true) => changes.push(format!("{name} drains {address}")),
                (Some(true), false) => changes.push(format!("{name} undrains {address}")),
                _ => {}
            }
        }
        changes.join(", ")
    }

    /// For each address of each service, whether it is drained.
    fn drained_by_address(&self) -> BTreeMap<(&ServiceName, &Address), bool> {
        let mut drained = BTreeMap::new();
        for (name, backends) in self.iter() {
            for backend in backends {
                drained.insert((name, &backend.address), backend.drained);
            }
        }
        drained
    }

    /// The addresses of a service, ordered by member; `None` if there is no such service.
    pub fn get(&self, name: &ServiceName) -> Option<&[Backend]> {
        self.0.get(name).map(Vec::as_slice)
    }

    /// All services, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&ServiceName, &[Backend])> {
        self.0.iter().map(|(name, backends)| (name, backends.as_slice()))
    }

    /// The names of the services, for a message: `api, web`, or `none`.
    pub fn names(&self) -> String {
        let names: Vec<_> = self.0.keys().map(ServiceName::as_str).collect();
        if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        }
    }

    /// Whether there is no service.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(ServiceName, Backend)> for Catalog {
    fn from_iter<T: IntoIterator<Item = (ServiceName, Backend)>>(backends: T) -> Self {
        let mut catalog = BTreeMap::<_, Vec<Backend>>::new();
        for (name, backend) in backends {
            let known = catalog.entry(name).or_default();
            let Some(same) = known.iter_mut().find(|known| known.address == backend.address) else {
                known.push(backend);
                continue;
            };
            // An address that several members share serves as long as one of them does, and has a zone only if they agree.
            let zone = same.zone.take().filter(|zone| backend.zone.as_ref() == Some(zone));
            if same.drained && !backend.drained {
                *same = backend;
            }
            same.zone = zone;
        }
        Self(catalog)
    }
}
