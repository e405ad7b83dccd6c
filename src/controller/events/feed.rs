//! Events that a controller keeps besides its own: those from before its restart, those of its routers, and the audit
//! trail.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use pilothouse_domain::ids::RouterId;
use pilothouse_domain::rate_limit::{Bucket, KeyedLimiter, Rate};
use pilothouse_domain::timing::millis;
use pilothouse_ops::alerts::AlertSource;
use pilothouse_ops::events::{Archive, EventRecord, Section, since_1970};
use pilothouse_proto::router;
use pilothouse_rpc::convert::events::{conditions_from_wire, reported};

/// How often one router may report.
const REPORTS_PER_ROUTER: Rate = Rate {
    burst: 20,
    every_ms: 1_000,
};
/// How often all routers together may report to one controller. In a large outage, every router has events to report.
const REPORTS_OF_ALL: Rate = Rate {
    burst: 200,
    every_ms: 5,
};
/// Most routers whose rate is tracked.
const ROUTERS_PACED_MAX: usize = 4_096;

/// The events of a controller from before its start.
#[derive(Debug, Default)]
pub(crate) struct SavedEvents {
    pub(crate) archive: Archive,
    /// The conditions that were active when the last process ended, and that this process continues to watch: members
    /// that are down or behind, lost routers, and routers whose certificates end.
    pub(crate) members: Vec<EventRecord>,
}

/// Prefix of a router's id in the source of an event.
const ROUTER: &str = "router ";

/// Events that this controller keeps besides its own, and the rate limits for reports of routers.
#[derive(Debug)]
pub(crate) struct EventFeed {
    kept: Mutex<FeedState>,
    /// Wakes the task that saves the events, after a router's report was accepted.
    reported: Notify,
    /// Held while the events are saved.
    pub(super) saving: Mutex<()>,
    began: Instant,
    /// The senders of alerts, one for each Alertmanager.
    alerts: Vec<AlertSource>,
}

#[derive(Debug)]
struct FeedState {
    archive: Archive,
    /// The rate limit of each router.
    each: KeyedLimiter<RouterId>,
    /// The rate limit of all routers together.
    all: Bucket,
}

impl EventFeed {
    /// Starts with the events that the previous process saved.
    pub(crate) fn new(archive: Archive, alerts: Vec<AlertSource>) -> Self {
        let each = KeyedLimiter::new(REPORTS_PER_ROUTER, ROUTERS_PACED_MAX);
        let kept = Mutex::new(FeedState {
            archive,
            each,
            all: Bucket::default(),
        });
        Self {
            kept,
            saving: Mutex::default(),
            reported: Notify::new(),
            began: Instant::now(),
            alerts,
        }
    }

    pub(crate) fn read<T>(&self, f: impl FnOnce(&Archive) -> T) -> T {
        f(&self.kept.lock().archive)
    }

    /// Adds an event to the archive.
    pub(crate) fn keep(&self, section: Section, event: EventRecord) {
        self.kept.lock().archive.add(section, event);
    }

    /// Returns once routers have reported events since the last call.
    pub(crate) async fn reported(&self) {
        self.reported.notified().await;
    }

    /// Accepts a report from the router whose session delivered it. Returns the last accepted event number. Returns
    /// `None` if the report is empty, or if this router or all routers together report too often; the router then
    /// repeats it later.
    pub(crate) fn take(&self, router: &RouterId, report: router::EventReport) -> Option<u64> {
        let now_ms = millis(self.began.elapsed());
        let events = reported(report, &source_of(router), since_1970());
        let last = events.iter().map(|event| event.number).max()?;
        let mut kept = self.kept.lock();
        kept.each.take(router, now_ms).ok()?;
        if kept.all.take(REPORTS_OF_ALL, now_ms).is_err() {
            kept.each.give_back(router);
            return None;
        }
        for event in events {
            // `add` returns `false` for an event that is known already, so a repeated report is not passed to the
            // alerts again.
            if kept.archive.add(Section::Reported, event.clone()) {
                self.alerts.iter().for_each(|alerts| alerts.report(event.clone()));
            }
        }
        self.reported.notify_one();
        Some(last)
    }

    /// Sets the active conditions of the router whose session delivered them. Only alerts use them, because their
    /// starts and ends also arrive as events.
    pub(crate) fn set_conditions(&self, router: &RouterId, conditions: router::Conditions) {
        for alerts in &self.alerts {
            let source = source_of(router);
            alerts.set_conditions(&source, conditions_from_wire(conditions.clone(), &source, since_1970()));
        }
    }

    pub(crate) fn alert_sources(&self) -> &[AlertSource] {
        &self.alerts
    }
}

/// The text that names this router in `EventRecord::source`.
pub(crate) fn source_of(router: &RouterId) -> String {
    format!("{ROUTER}{router}")
}

/// The router that an event's source names; `None` if the source is not a router.
pub(crate) fn router_of(source: &str) -> Option<RouterId> {
    RouterId::new(source.strip_prefix(ROUTER)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(number: u64) -> router::EventReport {
        let event = router::ReportedEvent {
            number,
            code: "removed".into(),
            ..Default::default()
        };
        router::EventReport {
            instance: 7,
            dropped: 0,
            events: vec![event],
        }
    }

    #[test]
    fn rate_limits_one_router_without_affecting_others() {
        let event_feed = EventFeed::new(Archive::default(), Vec::new());
        let (loud, quiet) = (RouterId::new("loud").unwrap(), RouterId::new("quiet").unwrap());
        assert_eq!(
            event_feed.take(&loud, router::EventReport::default()),
            None,
            "the report is empty"
        );
        let taken = (1..=100)
            .filter(|number| event_feed.take(&loud, report(*number)) == Some(*number))
            .count();
        // The limiter admits one more for each second that this test takes.
        let burst = REPORTS_PER_ROUTER.burst as usize;
        assert!((burst..burst + 10).contains(&taken), "{taken}");
        assert_eq!(event_feed.take(&quiet, report(5)), Some(5));
    }

    #[test]
    fn rate_limits_all_routers_together() {
        let event_feed = EventFeed::new(Archive::default(), Vec::new());
        let router = |number: u32| RouterId::new(format!("edge-{number}")).unwrap();
        let many = 20 * REPORTS_OF_ALL.burst;
        let taken = (0..many)
            .filter(|number| event_feed.take(&router(*number), report(1)).is_some())
            .count();
        assert!(
            taken >= REPORTS_OF_ALL.burst as usize && taken < many as usize / 2,
            "{taken} of {many}"
        );
    }
}
