//! Sends this router's events to the cluster. `Events` keeps the latest events in a ring buffer, and this module tracks
//! up to which number controllers have acknowledged them. An event that leaves the buffer before that is only counted
//! as dropped. Active conditions, which are problems that last, are sent to every controller with a session.
//!
//! Only one report is in flight at a time, over any of the sessions. If the acknowledgement is lost with its session,
//! the report is sent again after a timeout. This module does not know how reports are transported.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use pilothouse_ops::events::Events;
use pilothouse_proto::router::{Conditions, EventReport};
use pilothouse_rpc::convert::events::{conditions, report};

/// A report that was not acknowledged within this time is sent again. It is several heartbeat intervals.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Event numbers of the conditions that one session has reported; `None` before its first report.
pub(super) type ReportedConditions = Option<Vec<u64>>;

/// Tracks which events the cluster has acknowledged. Shared by all sessions of a router.
#[derive(Debug)]
pub struct EventReporter {
    events: Events,
    source: String,
    delivery: Mutex<Delivery>,
}

/// How far the events have been delivered.
#[derive(Debug, Default)]
struct Delivery {
    /// The number of the last acknowledged event.
    acknowledged: u64,
    /// The report in flight: the number of its last event, and when it was sent.
    sent: Option<(u64, Instant)>,
}

impl Delivery {
    /// Number of the event after which the next report starts; `None` while an acknowledgement is pending.
    fn after(&self, now: Instant) -> Option<u64> {
        let waits = self.sent.is_some_and(|(_, at)| now.duration_since(at) < ACK_TIMEOUT);
        (!waits).then_some(self.acknowledged)
    }

    /// Handles an acknowledgement. Ignores one beyond what was sent. Returns whether the whole report was acknowledged.
    fn acknowledged(&mut self, number: u64) -> bool {
        let Some((last, _)) = self.sent else {
            return false;
        };
        if number > last || number < self.acknowledged {
            return false;
        }
        self.acknowledged = number;
        self.sent = None;
        number == last
    }
}

impl EventReporter {
    /// `source` names this router in its reports, as in `router edge-1`.
    pub fn new(events: Events, source: String) -> Self {
        Self {
            events,
            source,
            delivery: Mutex::default(),
        }
    }

    /// The events that are reported.
    pub const fn events(&self) -> &Events {
        &self.events
    }

    /// Passes the next report to `send`, if there is one and none is in flight. `send` returns whether the report was
    /// sent.
    pub fn next(&self, send: impl FnOnce(EventReport) -> bool) {
        let mut delivery = self.delivery.lock();
        let now = Instant::now();
        let Some(after) = delivery.after(now) else { return };
        let page = self.events.after(after);
        let Some(report) = report(&page, self.events.instance(), &self.source) else {
            return;
        };
        // A report without events only says how many were dropped, and ends at the last of those.
        let last = report.events.last().map_or(after + page.dropped, |last| last.number);
        if send(report) {
            delivery.sent = Some((last, now));
        }
    }

    /// Returns the active conditions if they differ from those in `reported`, and then records them there as sent.
    pub(super) fn conditions(&self, reported: &mut ReportedConditions) -> Option<Conditions> {
        let active = self.events.active_conditions();
        let now = Some(active.iter().map(|recorded| recorded.number).collect());
        if *reported == now {
            return None;
        }
        *reported = now;
        Some(conditions(&active, self.events.instance(), &self.source))
    }

    /// Handles a controller's acknowledgement of all events up to `number`. `instance` identifies the start of the
    /// router to which the number belongs. Returns whether the whole report in flight was acknowledged, so that the
    /// next one can follow.
    pub fn acknowledged(&self, instance: u64, number: u64) -> bool {
        let mut delivery = self.delivery.lock();
        instance == self.events.instance() && delivery.acknowledged(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_ops::events::{EVENTS_KEPT_MAX, Event, Kind, Subject};
    use pilothouse_rpc::convert::events::EVENTS_PER_REPORT_MAX;

    fn router(events: usize) -> EventReporter {
        let reporter = EventReporter::new(Events::default(), "router edge-1".into());
        for number in 0..events {
            reporter.events.raise(Event::SessionSuperseded {
                router: format!("edge-{number}"),
            });
        }
        reporter
    }

    fn next_report(reporter: &EventReporter) -> Option<EventReport> {
        let mut sent = None;
        reporter.next(|report| {
            sent = Some(report);
            true
        });
        sent
    }

    #[test]
    fn sends_one_report_at_a_time_until_it_is_acknowledged() {
        let reporter = router(EVENTS_PER_REPORT_MAX + 1);
        let instance = reporter.events.instance();
        reporter.next(|_| false);
        let first = next_report(&reporter).expect("a report that was not sent is not in flight");
        assert_eq!(first.events.len(), EVENTS_PER_REPORT_MAX);
        assert_eq!(next_report(&reporter), None, "an acknowledgement is pending");
        assert!(
            !reporter.acknowledged(instance + 1, 16),
            "instance of an earlier process"
        );
        assert!(!reporter.acknowledged(instance, 17), "more than was sent");
        assert!(reporter.acknowledged(instance, 16));
        let second = next_report(&reporter).unwrap();
        assert_eq!(second.events.iter().map(|event| event.number).collect::<Vec<_>>(), [17]);
        assert!(reporter.acknowledged(instance, 17));
        assert_eq!(next_report(&reporter), None, "everything was acknowledged");
    }

    #[test]
    fn sends_conditions_to_each_new_session_and_after_each_change() {
        let reporter = router(1);
        let (mut one, mut other) = (None, None);
        let codes = |reported: &mut ReportedConditions| {
            let sent = reporter.conditions(reported)?;
            assert_eq!(sent.instance, reporter.events.instance());
            Some(
                sent.events
                    .iter()
                    .map(|event| format!("{} {}", event.phase, event.message))
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(codes(&mut one), Some(vec![]), "a new session reports even an empty set");
        assert_eq!(codes(&mut one), None);
        let full = |message: &str| Event::NotSaved {
            message: message.to_owned(),
        };
        reporter.events.raise(full("full"));
        let began = Some(vec![
            "began the router cannot save its list, and holds it in memory only: full".to_owned(),
        ]);
        assert_eq!(
            (codes(&mut one), codes(&mut one), codes(&mut other)),
            (began.clone(), None, began)
        );
        reporter.events.raise(full("read only"));
        assert!(codes(&mut one).is_some(), "the message changed");
        reporter.events.resolve(Kind::NotSaved, &Subject::Itself);
        assert_eq!((codes(&mut one), codes(&mut other)), (Some(vec![]), Some(vec![])));
    }

    #[test]
    fn resends_a_report_after_the_acknowledgement_timeout() {
        let (now, mut delivery) = (Instant::now(), Delivery::default());
        delivery.sent = Some((5, now));
        assert_eq!(delivery.after(now + ACK_TIMEOUT - Duration::from_millis(1)), None);
        assert_eq!(delivery.after(now + ACK_TIMEOUT), Some(0));
        // A partial acknowledgement: the rest is sent again.
        assert!(!delivery.acknowledged(3));
        assert_eq!(delivery.after(now), Some(3));
    }

    #[test]
    fn reports_the_number_of_dropped_events() {
        let reporter = router(EVENTS_KEPT_MAX + 5);
        let first = next_report(&reporter).unwrap();
        assert_eq!((first.dropped, first.events[0].number), (5, 6));
        assert!(reporter.acknowledged(reporter.events.instance(), first.events.last().unwrap().number));
        assert_eq!(next_report(&reporter).unwrap().dropped, 0, "the number is sent once");
    }
}
