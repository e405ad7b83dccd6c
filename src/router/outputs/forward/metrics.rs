//! Prometheus metrics of the forwarders.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::config::Forward;
use pilothouse_domain::services::Address;

type Labels = Vec<(&'static str, String)>;

/// The families of all forwarders, with the labels of one. Clones share their values.
#[derive(Debug, Clone, Default)]
pub(in crate::outputs) struct ForwardMetrics {
    labels: Labels,
    up: Family<Labels, Gauge>,
    open: Family<Labels, Gauge>,
    connections: Family<Labels, Counter>,
    bytes: Family<Labels, Counter>,
    refused: Family<Labels, Counter>,
}

/// The metrics of one address.
#[derive(Debug)]
pub(super) struct AddressMetrics {
    pub(super) up: Gauge,
    pub(super) open: Gauge,
    pub(super) connections: Counter,
    pub(super) bytes: Counter,
}

impl ForwardMetrics {
    /// Registers them as `pilothouse_router_forward_…`.
    pub(in crate::outputs) fn new(registry: &mut Registry) -> Self {
        let (registry, new) = (
            registry.sub_registry_with_prefix("pilothouse_router_forward"),
            Self::default(),
        );
        registry.register(
            "up",
            "1 if the forwarder has found no fault with the address",
            new.up.clone(),
        );
        registry.register("open", "Open connections to the address", new.open.clone());
        registry.register(
            "connections",
            "Connections forwarded to the address",
            new.connections.clone(),
        );
        registry.register("bytes", "Bytes forwarded to and from the address", new.bytes.clone());
        registry.register(
            "refused",
            "Connections that were not forwarded, by reason",
            new.refused.clone(),
        );
        new
    }

    pub(super) fn of(&self, forward: &Forward) -> Self {
        Self {
            labels: vec![
                ("service", forward.service.to_string()),
                ("listen", forward.listen.to_string()),
            ],
            ..self.clone()
        }
    }

    pub(super) fn refused(&self, reason: &str) {
        self.refused.get_or_create(&self.with("reason", &reason)).inc();
    }

    pub(super) fn add(&self, address: &Address) -> AddressMetrics {
        let labels = self.with("address", address);
        AddressMetrics {
            up: self.up.get_or_create_owned(&labels),
            open: self.open.get_or_create_owned(&labels),
            connections: self.connections.get_or_create_owned(&labels),
            bytes: self.bytes.get_or_create_owned(&labels),
        }
    }

    pub(super) fn remove(&self, address: &Address) {
        let labels = self.with("address", address);
        self.up.remove(&labels);
        self.open.remove(&labels);
        self.connections.remove(&labels);
        self.bytes.remove(&labels);
    }

    fn with(&self, name: &'static str, value: &dyn ToString) -> Labels {
        self.labels.iter().cloned().chain([(name, value.to_string())]).collect()
    }
}
