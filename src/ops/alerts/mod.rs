//! Alerts: posts events and active conditions to an Alertmanager, or to any server with its API. That server is called
//! the *webhook*.
//!
//! ```text
//! events ── alert: selects and describes ── outbox: groups and limits the rate ── webhook: posts over HTTP
//! ```
//!
//! | module | what it is |
//! |---|---|
//! | `alert` | which events become alerts, and with which labels |
//! | `groups` | one alert for many routers |
//! | `remote_conditions` | conditions of routers for which this controller sends alerts |
//! | `remote_alerts` | the channel from the connections of routers to the alert sender |
//! | `outbox` | alerts that wait, are active or were resolved |
//! | `webhook` | posts them over HTTP |
//! | `metrics` | counters of posted, failed and dropped alerts |
//!
//! A separate task follows the events, so a slow webhook delays nothing else.
//!
//! Terms: condition in `guide/concepts.md`.

mod alert;
mod groups;
mod metrics;
mod outbox;
mod remote_alerts;
mod remote_conditions;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::time::{Instant, sleep_until};

pub use alert::{Alert, Reporter};
pub use metrics::AlertMetrics;
pub use outbox::{ALERTS_PER_POST_MAX, ALERTS_WAITING_MAX, FIRING_MIN, RESEND_INTERVAL};
pub use remote_alerts::{AlertSource, RemoteAlerts, remote_alerts};
pub use remote_conditions::{AWAY_MAX, RouterLocation};
pub use webhook::{ANSWER_BYTES_MAX, Dial, POST_TIMEOUT, check_authorization};

use alert::alert;
use groups::Bursts;
use outbox::Outbox;
use webhook::{PostError, Webhook};

use super::LogThrottle;
use super::config::AlertsConfig;
use super::events::{Event, EventRecord, Events, Kind, NumberedEvent, Phase, Subject, since_1970};
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_domain::timing::millis;

/// Number of failed posts in a row that raise no condition yet, because a webhook may just be restarting.
const FAILURES_TOLERATED: u32 = 3;
/// Delay between attempts while the webhook fails. It may be down for hours.
const RETRY: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};

/// Posts the alerts of this process to one webhook. A daemon runs one sender for each configured URL.
pub struct AlertSender {
    pub config: AlertsConfig,
    pub reporter: Reporter,
    /// The events of this process.
    pub events: Events,
    /// The alerts of routers, on a controller; `None` on a router.
    pub remote: Option<RemoteAlerts>,
    pub dial: Dial,
    pub metrics: AlertMetrics,
    /// Returns a random number, uniform over all of `u32`, for the jitter of retries.
    pub random: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// Timeout of a post: [`POST_TIMEOUT`], except in tests.
    pub within: Duration,
}

impl std::fmt::Debug for AlertSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AlertSender")
            .field("config", &self.config)
            .field("reporter", &self.reporter)
            .finish_non_exhaustive()
    }
}

impl AlertSender {
    /// Posts alerts until it is dropped. Active alerts then expire at the webhook.
    pub async fn run(mut self) {
        let began = Instant::now();
        let webhook = Webhook::new(&self.config, self.dial.clone(), self.within);
        let mut outbox = Outbox::default();
        let mut bursts = Bursts::default();
        let mut newest = self.events.newest();
        // The number of the last event that was collected.
        let mut seen = 0;
        // The number of posts in a row that have failed, and the earliest time of the next post.
        let mut attempt = 0_u32;
        let mut not_before = began;
        let throttle = LogThrottle::new();
        // This sender's share of the gauge of waiting alerts.
        let mut waiting = 0;
        let elapsed_ms = || millis(began.elapsed());
        loop {
            let now_ms = elapsed_ms();
            // This comes before `collect`, so that an event which is raised meanwhile wakes the `select!` below.
            newest.mark_unchanged();
            self.collect(&mut outbox, &mut bursts, &mut seen, now_ms);
            self.metrics.waiting(waiting, outbox.waiting());
            waiting = outbox.waiting();
            if Instant::now() >= not_before {
                let batch = outbox.batch(now_ms, since_1970());
                if !batch.is_empty() {
                    match webhook.send(&batch).await {
                        Ok(()) => {
                            attempt = 0;
                            let to = Subject::Address(self.config.to.to_string());
                            self.events.resolve(Kind::AlertsUndelivered, &to);
                            self.metrics.posted(batch.len());
                            outbox.acked(&batch, elapsed_ms());
                        }
                        Err(failure) => {
                            self.report_failure(&failure, attempt, &throttle);
                            outbox.failed(&batch, elapsed_ms(), matches!(failure, PostError::Rejected { .. }));
                            not_before = Instant::now() + retry::delay(RETRY, attempt, (self.random)());
                            attempt = attempt.saturating_add(1);
                        }
                    }
                    continue;
                }
            }
            // Nothing can be posted now, so the loop sleeps until there is news, or until the next alert is due.
            let next = outbox
                .next_ms()
                .map(|ms| (began + Duration::from_millis(ms)).max(not_before));
            tokio::select! {
                changed = newest.changed() => if changed.is_err() { return },
                event = next_remote(&mut self.remote) => if let Some(record) = event {
                    self.push_event(&mut outbox, &mut bursts, record, elapsed_ms());
                },
                Some(()) = OptionFuture::from(next.map(sleep_until)) => {}
            }
        }
    }

    /// Adds the events after the number `seen` to the outbox, advances `seen`, and sets the conditions that are active
    /// now. A condition that started and ended since the last call causes no alert. An active condition is not lost if
    /// the buffer of recent events has dropped its start.
    fn collect(&self, outbox: &mut Outbox, bursts: &mut Bursts, seen: &mut u64, now_ms: u64) {
        let page = self.events.after(*seen);
        self.metrics.dropped(page.dropped);
        for event in page.events.iter().filter(|event| event.phase == Phase::Occurred) {
            self.push_event(outbox, bursts, self.own_record(event), now_ms);
        }
        *seen = page.events.last().map_or(*seen + page.dropped, |last| last.number);
        // The alerts of released conditions are dropped without being resolved, because another controller or the alert
        // of a group may continue them.
        let (of_routers, released) = self.remote.as_ref().map(RemoteAlerts::take).unwrap_or_default();
        for alert in released.iter().filter_map(|record| self.alert(record)) {
            outbox.release(&alert.labels);
        }
        let own_conditions = self.events.active_conditions();
        let webhook = Subject::Address(self.config.to.to_string());
        let active = own_conditions
            .iter()
            // The failure of this webhook is not posted to it, because that failure is over once it responds.
            .filter(|own| own.event.kind() != Kind::AlertsUndelivered || own.event.subject() != webhook)
            .map(|own| self.own_record(own))
            // The conditions of routers come last, so that they cannot displace those of this process.
            .chain(of_routers)
            .filter_map(|record| self.alert(&record));
        outbox.set_active(active.collect(), now_ms, since_1970());
    }

    fn own_record(&self, event: &NumberedEvent) -> EventRecord {
        EventRecord::of(event, self.events.instance(), &self.reporter.instance)
    }

    fn push_event(&self, outbox: &mut Outbox, bursts: &mut Bursts, record: EventRecord, now_ms: u64) {
        if record.severity >= self.config.severity
            && let Some(alert) = self.alert(&bursts.fold(record, now_ms))
        {
            self.metrics.dropped(outbox.push_event(alert, now_ms));
        }
    }

    fn alert(&self, record: &EventRecord) -> Option<Alert> {
        alert(record, &self.reporter, &self.config)
    }

    fn report_failure(&self, failure: &PostError, attempt: u32, throttle: &LogThrottle) {
        if attempt >= FAILURES_TOLERATED {
            self.events.raise(Event::AlertsUndelivered {
                to: self.config.to.to_string(),
                message: failure.to_string(),
            });
        }
        self.metrics.failed(failure.code());
        if throttle.allow() {
            tracing::warn!(url = %self.config.to, reason = failure.code(), "cannot post alerts, will retry: {failure}");
        }
    }
}

/// The next event of a router, or `None` after a change of the routers' conditions. Waits forever if `remote` is
/// `None`.
async fn next_remote(remote: &mut Option<RemoteAlerts>) -> Option<EventRecord> {
    match remote {
        Some(remote) => remote.next().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
