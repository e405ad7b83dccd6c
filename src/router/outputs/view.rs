//! The list as the data plane reads it.
//!
//! Terms: data plane in `router/outputs/mod.rs`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;

use pilothouse_balancer_forwarder::verdicts::{PrimaryAddresses, Routing, Selection};
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_domain::controller_list::{Backend, Catalog, ControllerList};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName, Zone};
use pilothouse_domain::services::{Address, ServiceName};

/// The value in [`ListView::kinds`] for a service with a primary.
pub(super) const KIND_PRIMARY: &str = "primary";

/// A list as the data plane reads it, in the JSON file, in templates and from `/api/v1/controllers`. New fields may
/// be added; existing ones never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListView {
    /// The cluster that published the list.
    pub cluster: ClusterId,
    /// Version as `EPOCH.INDEX`.
    pub version: String,
    /// First bytes of the list's digest, in hexadecimal, as in logs.
    pub digest: String,
    /// The listed controllers, ordered by id. Never empty.
    pub controllers: Vec<ControllerView>,
    /// The addresses of each service, ordered by controller. No service is empty.
    pub services: BTreeMap<ServiceName, Vec<AddressView>>,
    /// The names in `services` that the list lacks, although the cluster has not retired them. The router keeps such a
    /// service with its last known addresses.
    pub kept_services: Vec<ServiceName>,
    /// The kind of each service: `primary` if clients may reach only the server with the flag `primary`, or else `plain`.
    pub kinds: BTreeMap<ServiceName, &'static str>,
    /// Changes whenever a kind or a primary does, which needs no new `version`.
    pub primaries_tag: String,
}

/// A controller in the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ControllerView {
    /// Id, unique within the cluster and never reused.
    pub id: ControllerId,
    /// Name that the operator gave it.
    pub name: ControllerName,
    /// `voter` or `learner`.
    pub role: String,
    /// Addresses of its router service, in order of preference.
    pub endpoints: Vec<Endpoint>,
    /// Where it runs.
    pub zone: Option<Zone>,
    /// Whether it is in maintenance.
    pub drained: bool,
}

/// One address of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AddressView {
    /// The address, and the controller under which the list has it.
    #[serde(flatten)]
    pub backend: Backend,
    /// The host of the address; an IPv6 address is in brackets.
    pub host: String,
    /// The IP address without brackets; `None` if the host is a name.
    pub ip: Option<IpAddr>,
    /// The port of the address.
    pub port: u16,
    /// Whether this router has better addresses: in its own zone, or not drained. At least one address is no backup.
    pub backup: bool,
    /// What the controllers' health checks say. The JSON file and templates lack this field, because their programs
    /// would be reloaded at every change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// Whether it is the last primary that the router knows, also while it fails.
    pub primary: bool,
}

impl AddressView {
    fn all(backends: &[Backend], primary: Option<&Address>, zone: Option<&Zone>) -> Vec<Self> {
        let best = backends.iter().map(|backend| backend.rank(zone)).min();
        let view = |backend: &Backend| {
            let at = backend.address.endpoint();
            Self {
                backend: backend.clone(),
                host: at.host().to_owned(),
                ip: at.address(),
                port: at.port(),
                backup: Some(backend.rank(zone)) != best,
                verdict: None,
                primary: primary == Some(&backend.address),
            }
        };
        backends.iter().map(view).collect()
    }
}

impl ListView {
    /// The view for the files and commands of a router in this zone.
    pub(crate) fn of(selection: &Selection, zone: Option<&Zone>) -> Self {
        let Selection { held, primaries } = selection;
        Self::new(&held.list, held.digest.to_string(), primaries, zone)
    }

    /// The view for programs that ask the router; `None` before the first list.
    pub(crate) fn with_verdicts(routing: &Routing, zone: Option<&Zone>) -> Option<Self> {
        let mut list = Self::of(routing.selection.as_ref()?, zone);
        for (name, service) in routing.view.iter().flatten() {
            for address in list.services.get_mut(name).into_iter().flatten() {
                address.verdict = service.verdict(&address.backend.address);
            }
        }
        Some(list)
    }

    fn new(list: &ControllerList, digest: String, primaries: &PrimaryAddresses, zone: Option<&Zone>) -> Self {
        let mut services = BTreeMap::new();
        let mut kinds = BTreeMap::new();
        for (name, backends) in Catalog::of(list).iter() {
            let primary = primaries.get(name);
            kinds.insert(name.clone(), if primary.is_some() { KIND_PRIMARY } else { "plain" });
            let addresses = AddressView::all(backends, primary.and_then(Option::as_ref), zone);
            services.insert(name.clone(), addresses);
        }
        let controllers = list.controllers().iter().map(|controller| ControllerView {
            id: controller.id,
            name: controller.name.clone(),
            role: controller.role.to_string(),
            endpoints: controller.endpoints.clone(),
            zone: controller.zone.clone(),
            drained: list.services().drained().contains(&controller.id),
        });
        Self {
            cluster: list.identity().cluster,
            version: list.version().to_string(),
            digest,
            controllers: controllers.collect(),
            services,
            kept_services: list.kept_services().iter().map(|(name, _)| name.clone()).collect(),
            kinds,
            primaries_tag: primaries_tag(primaries),
        }
    }
}

pub(crate) fn primaries_tag(primaries: &PrimaryAddresses) -> String {
    let text = serde_json::to_vec(primaries).expect("names and addresses are strings");
    format!("{:08x}", crc32c::crc32c(&text))
}

impl crate::list_store::SavedListView {
    /// The saved list as the data plane of a router in this zone reads it.
    pub fn for_data_plane(&self, zone: Option<&Zone>) -> ListView {
        ListView::new(&self.list, self.digest.to_string(), &self.primaries, zone)
    }
}
