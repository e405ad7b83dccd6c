//! Alerts that wait to be posted, with limits on their rate. The caller passes two times: `now_ms` is monotonic, and
//! `wall` is the time since 1970. It takes a `batch`, posts it, and reports the result with `acked` or `failed` before
//! it changes the outbox again.
//!
//! Labels identify an alert, as in the Alertmanager. The alert of an event is posted once. The alert of an active
//! condition is posted again every minute, each time with an end a few minutes ahead, so that it expires if this
//! process stops. A resolved alert is posted once more with its end, but not before it has fired for [`FIRING_MIN`].
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::alert::Alert;
use pilothouse_domain::rate_limit::{Bucket, KeyedLimiter, Rate};
use pilothouse_domain::timing::millis;

/// Most alerts that wait or are active. A further one displaces the oldest event.
pub const ALERTS_WAITING_MAX: usize = 256;
/// Most alerts in one request: about 100 KiB, far below the limit of an Alertmanager.
pub const ALERTS_PER_POST_MAX: usize = 64;
/// Interval at which an active alert is posted again.
pub const RESEND_INTERVAL: Duration = Duration::from_secs(60);
/// An active alert expires this long after its last post, so that it survives three failed posts.
const EXPIRES_AFTER: Duration = Duration::from_secs(4 * 60);
/// How long the alert of an event fires: the usual interval at which an Alertmanager sends notifications for a group.
pub(super) const EVENT_FIRES_FOR: Duration = Duration::from_secs(5 * 60);
/// Shortest time that an alert fires. An Alertmanager usually waits 30 s before the first notification of a group, and
/// never mentions alerts that were resolved by then. It must be shorter than `EXPIRES_AFTER`, or the alert would
/// expire before it is resolved.
pub const FIRING_MIN: Duration = Duration::from_secs(60);
/// Rate of posts for one alert. The burst covers its start, changes and end.
const RATE_PER_ALERT: Rate = Rate {
    burst: 4,
    every_ms: 30_000,
};
/// Rate of posts for all alerts together.
const RATE_TOTAL: Rate = Rate {
    burst: 128,
    every_ms: 500,
};

pub(super) type Labels = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// An event.
    Occurred,
    /// A condition that still lasts.
    Active,
    /// A condition that ended at this time.
    Resolved(Duration),
}

#[derive(Debug)]
struct Entry {
    alert: Alert,
    state: State,
    /// When it is to be posted next.
    due_ms: u64,
    /// Counts the alerts in the order of their arrival.
    order: u64,
    /// When it was first posted successfully as an active condition.
    posted_ms: Option<u64>,
}

/// An alert in the format of the Alertmanager API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AlertPayload {
    pub(super) labels: Labels,
    annotations: BTreeMap<String, String>,
    starts_at: String,
    pub(super) ends_at: String,
}

#[derive(Debug)]
pub(super) struct Outbox {
    entries: BTreeMap<Labels, Entry>,
    per_alert_limit: KeyedLimiter<Labels>,
    total_limit: Bucket,
    /// Until then, the total limit allows no post.
    not_before_ms: u64,
    order: u64,
    /// Number of the next posts that carry only one alert, because the webhook has rejected a larger batch.
    one_by_one: usize,
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            per_alert_limit: KeyedLimiter::new(RATE_PER_ALERT, 2 * ALERTS_WAITING_MAX),
            total_limit: Bucket::default(),
            not_before_ms: 0,
            order: 0,
            one_by_one: 0,
        }
    }
}

impl Outbox {
    /// Adds the alert of an event, and returns how many alerts were dropped. A full outbox drops the alert of its
    /// oldest event. If it holds only conditions, it drops the new alert.
    pub(super) fn push_event(&mut self, alert: Alert, now_ms: u64) -> u64 {
        let known = self.entries.contains_key(&alert.labels);
        let mut dropped = 0;
        if !known && self.entries.len() >= ALERTS_WAITING_MAX {
            dropped = 1;
            if !self.drop_oldest() {
                return dropped;
            }
        }
        self.put(alert, State::Occurred, now_ms);
        dropped
    }

    /// Drops an active alert without resolving it. Another controller may continue the alert, and would have to undo
    /// its end.
    pub(super) fn release(&mut self, labels: &Labels) {
        if self
            .entries
            .get(labels)
            .is_some_and(|entry| entry.state == State::Active)
        {
            self.entries.remove(labels);
        }
    }

    /// Sets which conditions are active. New ones start to fire, and missing ones are resolved.
    pub(super) fn set_active(&mut self, alerts: Vec<Alert>, now_ms: u64, wall: Duration) {
        for entry in self.entries.values_mut().filter(|entry| entry.state == State::Active) {
            if !alerts.iter().any(|alert| alert.labels == entry.alert.labels) {
                let fired_long_enough_ms = entry
                    .posted_ms
                    .map_or(now_ms, |posted_ms| posted_ms + millis(FIRING_MIN));
                entry.state = State::Resolved(wall);
                entry.due_ms = fired_long_enough_ms.max(now_ms);
            }
        }
        // An alert that was never posted as firing needs no end.
        self.entries
            .retain(|_, entry| entry.posted_ms.is_some() || !matches!(entry.state, State::Resolved(_)));
        for alert in alerts {
            let known = self.entries.get(&alert.labels);
            if known.is_some_and(|entry| entry.state == State::Active && entry.alert == alert) {
                continue;
            }
            // If the outbox is full of active alerts, this one waits until another is resolved.
            if known.is_some() || self.entries.len() < ALERTS_WAITING_MAX || self.drop_oldest() {
                self.put(alert, State::Active, now_ms);
            }
        }
    }

    /// The alerts to post now; empty if none is due. The call charges them to the rate limits, and postpones those that
    /// exceed a limit. The alerts stay in the outbox.
    pub(super) fn batch(&mut self, now_ms: u64, wall: Duration) -> Vec<AlertPayload> {
        let mut due: Vec<_> = self
            .entries
            .values_mut()
            .filter(|entry| entry.due_ms <= now_ms && self.not_before_ms <= now_ms)
            .collect();
        due.sort_by_key(|entry| entry.order);
        let mut batch = Vec::new();
        let batch_max = if self.one_by_one > 0 { 1 } else { ALERTS_PER_POST_MAX };
        self.one_by_one = self.one_by_one.saturating_sub(1);
        for entry in due {
            if batch.len() == batch_max {
                break;
            }
            if let Err(wait) = self.per_alert_limit.take(&entry.alert.labels, now_ms) {
                entry.due_ms = now_ms + wait.retry_after_ms;
                continue;
            }
            if let Err(wait) = self.total_limit.take(RATE_TOTAL, now_ms) {
                self.per_alert_limit.give_back(&entry.alert.labels);
                self.not_before_ms = now_ms + wait.retry_after_ms;
                break;
            }
            batch.push(entry.payload(wall));
        }
        batch
    }

    /// Handles a batch that the webhook has accepted.
    pub(super) fn acked(&mut self, batch: &[AlertPayload], now_ms: u64) {
        self.settle(batch, now_ms, true);
    }

    /// Schedules the next post of each active alert of a batch, and forgets the other alerts. An alert that was never
    /// `accepted` has not fired, so it needs no end.
    fn settle(&mut self, batch: &[AlertPayload], now_ms: u64, accepted: bool) {
        for payload in batch {
            match self.entries.get_mut(&payload.labels) {
                Some(entry) if entry.state == State::Active => {
                    if accepted && entry.posted_ms.is_none() {
                        entry.posted_ms = Some(now_ms);
                    }
                    entry.due_ms = now_ms + millis(RESEND_INTERVAL);
                }
                _ => {
                    self.entries.remove(&payload.labels);
                }
            }
        }
    }

    /// Handles a batch that failed. It stays in the outbox and does not count against the rates.
    ///
    /// If the batch was `rejected`, the webhook would reject it again, so its alerts are posted one by one. If an alert
    /// is rejected alone, the alert of an event is dropped, and an active alert is posted again later.
    pub(super) fn failed(&mut self, batch: &[AlertPayload], now_ms: u64, rejected: bool) {
        if rejected && batch.len() == 1 {
            self.settle(batch, now_ms, false);
            return;
        }
        if rejected {
            self.one_by_one = batch.len();
        }
        for payload in batch {
            self.per_alert_limit.give_back(&payload.labels);
            self.total_limit.give_back(RATE_TOTAL);
        }
    }

    /// When the next alert is due, in milliseconds.
    pub(super) fn next_ms(&self) -> Option<u64> {
        let due = self.entries.values().map(|entry| entry.due_ms).min()?;
        Some(due.max(self.not_before_ms))
    }

    /// Number of alerts that wait or are active.
    pub(super) fn waiting(&self) -> usize {
        self.entries.len()
    }

    fn put(&mut self, alert: Alert, state: State, due_ms: u64) {
        self.order += 1;
        // An alert that is already waiting keeps its position. That of an event also keeps its time, which the rate
        // limit may have postponed.
        if let Some(entry) = self.entries.get_mut(&alert.labels) {
            if entry.state != State::Occurred {
                entry.due_ms = due_ms;
            }
            entry.alert = alert;
            entry.state = state;
            return;
        }
        let labels = alert.labels.clone();
        let entry = Entry {
            alert,
            state,
            due_ms,
            order: self.order,
            posted_ms: None,
        };
        self.entries.insert(labels, entry);
    }

    /// Drops the alert of the oldest event to make room, and returns whether there was one. Active alerts stay, and so
    /// do resolved alerts, which would otherwise fire until they expire.
    fn drop_oldest(&mut self) -> bool {
        let of_events = self.entries.values().filter(|entry| entry.state == State::Occurred);
        let oldest = of_events
            .min_by_key(|entry| entry.order)
            .map(|entry| entry.alert.labels.clone());
        oldest.is_some_and(|labels| self.entries.remove(&labels).is_some())
    }
}

impl Entry {
    fn payload(&self, wall: Duration) -> AlertPayload {
        let ends_at = match self.state {
            State::Occurred => wall + EVENT_FIRES_FOR,
            State::Active => wall + EXPIRES_AFTER,
            State::Resolved(at) => at,
        };
        AlertPayload {
            labels: self.alert.labels.clone(),
            annotations: self.alert.annotations.clone(),
            starts_at: rfc3339(self.alert.starts_at),
            // The wall clock may have gone back, but an alert must not end before it starts.
            ends_at: rfc3339(ends_at.max(self.alert.starts_at + Duration::from_millis(1))),
        }
    }
}

pub(super) fn rfc3339(since_1970: Duration) -> String {
    let nanos = i128::try_from(since_1970.as_nanos()).unwrap_or(i128::MAX);
    let at = OffsetDateTime::from_unix_timestamp_nanos(nanos).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    at.format(&Rfc3339).unwrap_or_default()
}

#[cfg(test)]
mod tests;
