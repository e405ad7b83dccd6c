//! Passes the events and conditions of routers from their connections to the alert sender, without blocking the
//! connections.
//!
//! It is used on a controller, which sends alerts on behalf of its routers. A `source` is a router's name in its
//! records, such as `router edge-7`.
//!
//! Terms: condition in `guide/concepts.md`.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::metrics::AlertMetrics;
use super::outbox::ALERTS_WAITING_MAX;
use super::remote_conditions::{RemoteConditions, RouterLocation};
use crate::events::{EventRecord, Phase, Severity};
use pilothouse_domain::timing::millis;

/// Changes of conditions are gathered for this long. A fault of a whole fleet is then one alert from the start, and the
/// conditions of all routers are not grouped again for each of them.
const GATHERED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Shared {
    conditions: Mutex<RemoteConditions>,
    changed: Notify,
    began: Instant,
}

impl Shared {
    /// Locks the conditions, and also returns the monotonic time in milliseconds.
    fn lock(&self) -> (MutexGuard<'_, RemoteConditions>, u64) {
        (self.conditions.lock(), millis(self.began.elapsed()))
    }
}

/// The sending half, for the code that receives events of routers.
#[derive(Debug)]
pub struct AlertSource {
    events: mpsc::Sender<EventRecord>,
    shared: Arc<Shared>,
    metrics: AlertMetrics,
    /// The lowest severity that is passed on.
    least: Severity,
}

/// The receiving half, for an [`super::AlertSender`].
#[derive(Debug)]
pub struct RemoteAlerts {
    events: mpsc::Receiver<EventRecord>,
    shared: Arc<Shared>,
}

/// Creates both halves. Events below the severity `least` are ignored, so that they take no space.
pub fn remote_alerts(metrics: AlertMetrics, least: Severity) -> (AlertSource, RemoteAlerts) {
    let (sender, receiver) = mpsc::channel(ALERTS_WAITING_MAX);
    let shared = Arc::new(Shared {
        conditions: Mutex::default(),
        changed: Notify::new(),
        began: Instant::now(),
    });
    let source = AlertSource {
        events: sender,
        shared: shared.clone(),
        metrics,
        least,
    };
    let alerts = RemoteAlerts {
        events: receiver,
        shared,
    };
    (source, alerts)
}

impl AlertSource {
    /// Passes on an event, or the start or end of a condition.
    pub fn report(&self, record: EventRecord) {
        if record.severity < self.least {
            return;
        }
        let dropped = match record.phase {
            Phase::Occurred => u64::from(self.events.try_send(record).is_err()),
            Phase::Started => self.change(|conditions, now_ms| conditions.started(record, now_ms)),
            Phase::Resolved => {
                self.change(|conditions, _| conditions.resolved(&record));
                0
            }
        };
        self.metrics.dropped(dropped);
    }

    /// Replaces the conditions of `source` with those that are active now.
    pub fn set_conditions(&self, source: &str, mut records: Vec<EventRecord>) {
        records.retain(|record| record.severity >= self.least);
        let dropped = self.change(|conditions, now_ms| conditions.replace(source, records, now_ms));
        self.metrics.dropped(dropped);
    }

    /// The routers whose conditions are kept.
    pub fn sources(&self) -> Vec<String> {
        self.shared.lock().0.sources()
    }

    /// Records where a router is connected, which decides whether this controller goes on sending its alerts. The
    /// controller calls this periodically for the routers in `sources`.
    pub fn set_location(&self, source: &str, at: RouterLocation) {
        self.change(|conditions, now_ms| conditions.set_location(source, at, now_ms));
    }

    /// Changes the conditions under their lock, and wakes the alert sender.
    fn change<T>(&self, change: impl FnOnce(&mut RemoteConditions, u64) -> T) -> T {
        let (mut conditions, now_ms) = self.shared.lock();
        let changed = change(&mut conditions, now_ms);
        drop(conditions);
        self.shared.changed.notify_one();
        changed
    }
}

impl RemoteAlerts {
    /// The active conditions, and those for which this controller has stopped sending alerts since the last call. It
    /// also removes the conditions that have ended.
    pub(super) fn take(&self) -> (Vec<EventRecord>, Vec<EventRecord>) {
        let (mut conditions, now_ms) = self.shared.lock();
        conditions.take(now_ms)
    }

    /// The next event, or `None` after a change of conditions.
    pub(super) async fn next(&mut self) -> Option<EventRecord> {
        tokio::select! {
            Some(record) = self.events.recv() => Some(record),
            () = self.shared.changed.notified() => {
                tokio::time::sleep(GATHERED_FOR).await;
                None
            }
        }
    }
}
