//! Metrics of the alert sender. Names are added, never changed.

crate::metrics! {
    /// Counters of the alert sender. Clones share their values.
    pub struct AlertMetrics {
        posted: Counter = "pilothouse_alerts_posted_total", "Alerts that the webhook accepted";
        failed: Counter[reason] = "pilothouse_alerts_posts_failed_total", "Requests that failed, by reason";
        dropped: Counter = "pilothouse_alerts_dropped_total", "Events that were dropped before they could be posted";
        waiting: Gauge = "pilothouse_alerts_waiting", "Alerts that wait or are active";
    }
}

impl AlertMetrics {
    pub(super) fn posted(&self, alerts: usize) {
        self.posted.inc_by(alerts as u64);
    }

    pub(super) fn failed(&self, reason: &'static str) {
        self.failed.of([reason]).inc();
    }

    /// Counts events that were dropped before they could be posted.
    pub fn dropped(&self, events: u64) {
        self.dropped.inc_by(events);
    }

    /// Senders share the gauge, so each adds its own change.
    pub(super) fn waiting(&self, before: usize, now: usize) {
        self.waiting.inc_by(now as i64 - before as i64);
    }
}
