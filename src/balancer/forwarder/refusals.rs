//! Counts and reports the clients that a forwarder cannot serve.
//!
//! A *shortage* is a refusal for lack of a resource on this host: room under the connection limit, descriptors, or
//! source ports. It raises the condition `clients_refused`.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::metrics::ForwardMetrics;
use pilothouse_ops::KeyedLogThrottle;
use pilothouse_ops::events::{Event, Events, Kind, Subject};

/// Time without a shortage after which the condition ends.
const SHORTAGE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientRefusal {
    Unreachable,
    NoPrimary,
    /// A reload or an upgrade could not take the connection over.
    Handover,
    Limit,
    Descriptors,
    Ports,
}

impl ClientRefusal {
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Unreachable => "no server has accepted the connection",
            Self::NoPrimary => "the router knows no primary",
            Self::Handover => "the handover has failed",
            Self::Limit => "the limit of connections is reached",
            Self::Descriptors => "the limit of open files is reached",
            Self::Ports => "this host has no free port",
        }
    }
}

pub(super) struct Refusals {
    listen: SocketAddr,
    metrics: ForwardMetrics,
    events: Events,
    log_throttle: KeyedLogThrottle,
    last_shortage: Mutex<Option<Instant>>,
}

impl Refusals {
    pub(super) fn new(listen: SocketAddr, metrics: ForwardMetrics, events: Events) -> Self {
        Self {
            listen,
            metrics,
            events,
            log_throttle: KeyedLogThrottle::new(),
            last_shortage: Mutex::default(),
        }
    }

    /// Counts a refusal. A shortage on this host also raises a condition, and any other refusal is only logged.
    pub(super) fn add(&self, refusal: ClientRefusal) {
        // `label` is for the metric. `reason` tells the condition what has run out, where "places" stands for room
        // under the connection limit.
        let (label, reason, hint) = match refusal {
            ClientRefusal::Unreachable => return self.log("unreachable", "`pilothouse status` shows the addresses"),
            ClientRefusal::NoPrimary => return self.log("no_primary", "`pilothouse cluster services` shows why"),
            ClientRefusal::Handover => return self.log("handover", "it was reset, and its client has to reconnect"),
            ClientRefusal::Limit => ("limit", "places", "raise connections_max, or the limit of open files"),
            ClientRefusal::Descriptors => ("descriptors", "descriptors", "raise the limit of open files"),
            ClientRefusal::Ports => (
                "ports",
                "ports",
                "widen net.ipv4.ip_local_port_range, or let clients reuse connections",
            ),
        };
        self.metrics.refused(label);
        *self.last_shortage.lock() = Some(Instant::now());
        let at = self.listen.to_string();
        self.events.raise(Event::ClientsRefused { at, reason, hint });
    }

    fn log(&self, reason: &'static str, hint: &str) {
        self.metrics.refused(reason);
        if let Some(count) = self.log_throttle.allow(reason) {
            tracing::warn!(listen = %self.listen, reason, count, hint, "cannot forward a connection");
        }
    }

    /// Resolves the condition once the shortage is over. The forwarder calls it about once a second.
    pub(super) fn check(&self) {
        let mut last = self.last_shortage.lock();
        if last.take_if(|at| at.elapsed() >= SHORTAGE_INTERVAL).is_some() {
            let subject = Subject::Address(self.listen.to_string());
            self.events.resolve(Kind::ClientsRefused, &subject);
        }
    }
}
