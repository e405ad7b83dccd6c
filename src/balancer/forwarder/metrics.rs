//! Prometheus metrics of the forwarders.

use strum::VariantArray as _;

use super::config::Forward;
use super::resets::Resets;
use pilothouse_balancer_rules::steering::ResetReason;
use pilothouse_domain::services::Address;
use pilothouse_ops::measuring::table::{Counter, Gauge, Registry};

pilothouse_ops::metrics! {
    /// The metrics of all forwarders.
    pub struct Families {
        up: Gauge[service, listen, address] = "pilothouse_router_forward_up",
            "1 if the forwarder has found no fault with the address";
        open: Gauge[service, listen, address] = "pilothouse_router_forward_open", "Open connections to the address";
        connections: Counter[service, listen, address] = "pilothouse_router_forward_connections_total",
            "Connections forwarded to the address";
        bytes: Counter[service, listen, address] = "pilothouse_router_forward_bytes_total",
            "Bytes forwarded to and from the address";
        resets: Counter[service, listen, address, reason] = "pilothouse_router_forward_resets_total",
            "Open connections that the forwarder has reset, by reason";
        refused: Counter[service, listen, reason] = "pilothouse_router_forward_refused_total",
            "Connections that were not forwarded, by reason";
    }
}

/// The metrics of all forwarders, with the labels of one. The labels are empty after `new`, and `of` sets them. Clones
/// share their values.
#[derive(Debug, Clone, Default)]
pub struct ForwardMetrics {
    all: Families,
    service: String,
    listen: String,
}

/// The metrics of one address.
#[derive(Debug)]
pub(super) struct AddressMetrics {
    pub(super) up: Gauge,
    pub(super) open: Gauge,
    pub(super) connections: Counter,
    pub(super) bytes: Counter,
    pub(super) resets: Resets,
}

impl ForwardMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        Self {
            all: Families::new(registry),
            ..Self::default()
        }
    }

    pub(super) fn of(&self, forward: &Forward) -> Self {
        Self {
            all: self.all.clone(),
            service: forward.service.to_string(),
            listen: forward.listen.to_string(),
        }
    }

    pub(super) fn refused(&self, reason: &str) {
        self.all.refused.of([&self.service, &self.listen, reason]).inc();
    }

    pub(super) fn add(&self, address: &Address) -> AddressMetrics {
        let labels: [&str; 3] = [&self.service, &self.listen, &address.to_string()];
        let counters = ResetReason::VARIANTS.iter().map(|reason| {
            (
                *reason,
                self.all.resets.of([labels[0], labels[1], labels[2], reason.into()]),
            )
        });
        AddressMetrics {
            up: self.all.up.of(labels),
            open: self.all.open.of(labels),
            connections: self.all.connections.of(labels),
            bytes: self.all.bytes.of(labels),
            resets: Resets {
                service: self.service.clone(),
                address: address.to_string(),
                counters: counters.collect(),
                unlogged: Default::default(),
            },
        }
    }

    /// Removes the series of an address, except for its resets. A removal resets connections, and a scrape must still
    /// see that, so `remove_resets` is called later.
    pub(super) fn remove(&self, address: &Address) {
        let labels: [&str; 3] = [&self.service, &self.listen, &address.to_string()];
        self.all.up.remove(labels);
        self.all.open.remove(labels);
        self.all.connections.remove(labels);
        self.all.bytes.remove(labels);
    }

    pub(super) fn remove_resets(&self, address: &Address) {
        for reason in ResetReason::VARIANTS {
            self.all
                .resets
                .remove([&self.service, &self.listen, &address.to_string(), reason.into()]);
        }
    }
}
