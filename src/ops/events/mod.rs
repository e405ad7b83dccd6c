//! Events that an operator may need to know. They are logged, counted, and kept in a bounded ring.
//!
//! ```text
//! raise(event), resolve(kind, subject) ── ring ──┬── log, metrics
//!                                                └── subscribers, which ask for events after a number
//! ```
//!
//! | module | what it is |
//! |---|---|
//! | `declarations` | each event with its message, facts, severity and hint, in the file of its subject |
//! | `kinds`, `severity`, `subject`, `properties` | the types in a declaration, and what follows from them |
//! | `ring` | recent events and active conditions |
//! | `record` | an event as it is sent to other processes |
//! | `archive` | events from before the start, events of routers, and the audit log |
//!
//! A condition is identified by its kind and its *subject*, which is what it is about. The *ring* is the buffer of the
//! recent events of this process, which are numbered from 1.
//!
//! Terms: condition in `guide/concepts.md`.

mod archive;
mod declarations;
mod kinds;
mod properties;
mod record;
mod ring;
mod severity;
mod subject;

use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use strum::VariantArray as _;
use tokio::sync::watch;

pub use archive::{AUDIT_KEPT_MAX, Archive, REPORTED_KEPT_MAX, REPORTED_OF_ONE_MAX, Section};
pub use declarations::{Event, Kind};
pub use properties::FACTS_MAX;
pub use ring::{ACTIVE_CONDITIONS_MAX, EVENTS_KEPT_MAX, NumberedEvent, Page, Phase};
pub use severity::Severity;
pub use subject::Subject;

pub use record::{AUDIT, CLUSTER, EventRecord, NAME_CHARS_MAX, TEXT_CHARS_MAX};

use crate::KeyedLogThrottle;
use crate::OpaqueArc;
use ring::EventRing;

crate::metrics! {
    pub struct EventMetrics {
        counted: Counter[kind] = "pilothouse_events_total", "Events by kind";
        lasting: Gauge[kind] = "pilothouse_events_lasting", "Conditions that last now, by kind";
    }
}

/// Receives the events of a process. Clones share one ring.
#[derive(Debug, Clone)]
pub struct Events {
    /// A random number by which subscribers detect a restart, after which event numbers begin again.
    instance: u64,
    ring: OpaqueArc<Mutex<EventRing>>,
    /// The number of the newest event, which subscribers watch.
    newest: OpaqueArc<watch::Sender<u64>>,
    metrics: EventMetrics,
    log_throttle: OpaqueArc<KeyedLogThrottle>,
}

impl Default for Events {
    fn default() -> Self {
        Self {
            instance: rand::random(),
            ring: OpaqueArc::default(),
            newest: OpaqueArc::new(watch::Sender::new(0)),
            metrics: EventMetrics::default(),
            log_throttle: OpaqueArc::default(),
        }
    }
}

impl Events {
    /// Creates a ring and registers `pilothouse_events_total{kind}` and `pilothouse_events_lasting{kind}`.
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = EventMetrics::new(registry);
        // Exports every kind as 0 first, because a rate needs a value from before the first event.
        for kind in Kind::VARIANTS {
            metrics.counted.of([kind.as_str()]);
            metrics.lasting.of([kind.as_str()]);
        }
        Self {
            metrics,
            ..Self::default()
        }
    }

    /// Logs, counts and keeps an event. If it repeats an active condition without news, it is counted and logged at the
    /// debug level, but subscribers get no new event.
    pub fn raise(&self, event: Event) {
        let kind = event.kind();
        self.metrics.counted.of([kind.as_str()]).inc();
        let number = {
            let mut ring = self.ring.lock();
            let number = ring.raise(event.clone(), since_1970());
            self.metrics.lasting.of([kind.as_str()]).set(ring.count_active(kind));
            number
        };
        let Some(number) = number else {
            tracing::debug!(kind = kind.as_str(), "still so: {event}");
            return;
        };
        self.log(&event);
        self.announce(number);
    }

    /// Logs and keeps the end of a condition. Does nothing if the condition is not active.
    pub fn resolve(&self, kind: Kind, subject: &Subject) {
        let resolved = {
            let mut ring = self.ring.lock();
            let resolved = ring.resolve(kind, subject, since_1970());
            self.metrics.lasting.of([kind.as_str()]).set(ring.count_active(kind));
            resolved
        };
        if let Some(resolved) = resolved {
            tracing::info!(kind = kind.as_str(), "resolved: {}", resolved.event);
            self.announce(resolved.number);
        }
    }

    /// The recent events, oldest first.
    pub fn kept(&self) -> Vec<NumberedEvent> {
        self.after(0).events
    }

    /// The events after a number, oldest first, as far as they are kept.
    pub fn after(&self, number: u64) -> Page {
        self.ring.lock().after(number)
    }

    /// The active conditions, with the time at which each started.
    pub fn active_conditions(&self) -> Vec<NumberedEvent> {
        self.ring.lock().active_conditions()
    }

    /// Identifies this start of the process, to which the event numbers belong.
    pub const fn instance(&self) -> u64 {
        self.instance
    }

    /// Follows the number of the newest event; 0 if there is none.
    pub fn newest(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// Logs an event. Events that a client can cause at will, or a whole fleet at once, get one line per minute.
    fn log(&self, event: &Event) {
        let kind = event.kind().as_str();
        let hint = event.hint();
        let throttled_as = match event {
            Event::EnrolmentRefused { reason, .. } => Some(*reason),
            Event::SessionSuperseded { .. } => Some(kind),
            // A late offer is harmless, and must not take the line of a serious refusal.
            Event::RouterRefused { .. } => Some(event.severity().as_str()),
            _ => None,
        };
        // If the line is allowed, `count` is the number of events that it stands for.
        let count = throttled_as.and_then(|key| self.log_throttle.allow(key));
        if throttled_as.is_some() && count.is_none() {
            tracing::debug!(kind, "{event}");
            return;
        }
        match event.severity() {
            Severity::Info => tracing::info!(kind, hint, count, "{event}"),
            Severity::Warning => tracing::warn!(kind, hint, count, "{event}"),
            Severity::Error => tracing::error!(kind, hint, count, "{event}"),
        }
    }

    /// Wakes the subscribers for the event with this number. Threads may call this out of order, but the number never
    /// decreases.
    fn announce(&self, number: u64) {
        self.newest.send_if_modified(|newest| {
            let rises = number > *newest;
            *newest = number.max(*newest);
            rises
        });
    }
}

/// The time since 1970 that this host's clock shows, or zero if it shows an earlier one.
pub fn since_1970() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
