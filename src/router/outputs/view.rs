//! The list as the *data plane* reads it. The data plane is the programs on the router's host that use the list, such
//! as nginx.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;

use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::{Backend, Catalog, ControllerList};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName, Zone};
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::verdicts::Verdict;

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
    /// Whether the controllers have named it as the primary, also while it fails. The JSON file and templates lack this
    /// field too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub primary: bool,
}

impl AddressView {
    fn all(backends: &[Backend], zone: Option<&Zone>) -> Vec<Self> {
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
                primary: false,
            }
        };
        backends.iter().map(view).collect()
    }
}

impl ListView {
    /// Converts the held list, for a router without a zone.
    #[must_use]
    pub fn of(held: &HeldList) -> Self {
        Self::in_zone(held, None)
    }

    /// Converts the held list, for a router in this zone.
    #[must_use]
    pub fn in_zone(held: &HeldList, zone: Option<&Zone>) -> Self {
        Self::new(&held.list, held.digest.to_string(), zone)
    }

    pub(crate) fn add_verdicts(&mut self, view: &pilothouse_domain::services::verdicts::View) {
        for (name, addresses) in &mut self.services {
            let Some(service) = view.get(name) else { continue };
            for address in addresses {
                address.verdict = service.verdict(&address.backend.address);
                address.primary = service
                    .named
                    .as_ref()
                    .is_some_and(|named| named.address == address.backend.address);
            }
        }
    }

    fn new(list: &ControllerList, digest: String, zone: Option<&Zone>) -> Self {
        let service = |(name, backends): (&ServiceName, _)| (name.clone(), AddressView::all(backends, zone));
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
            services: Catalog::of(list).iter().map(service).collect(),
            kept_services: list.kept_services().iter().map(|(name, _)| name.clone()).collect(),
        }
    }
}

impl crate::list_store::ListView {
    /// The saved list as the data plane of a router in this zone reads it.
    #[must_use]
    pub fn for_data_plane(&self, zone: Option<&Zone>) -> ListView {
        ListView::new(&self.list, self.digest.to_string(), zone)
    }
}
