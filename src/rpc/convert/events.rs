//! Converts the events that routers report to controllers, and controllers to operators.
//!
//! A condition is sent as the event that started it. In this file, `source` names the process that raised an event,
//! such as `router edge-7`. `instance` is the random id of that process's current start, within which its events are
//! numbered.
//!
//! Terms: condition in `guide/concepts.md`.

use std::time::Duration;

use pilothouse_domain::timing::millis;
use pilothouse_ops::events::{EventRecord, NumberedEvent, Page, Phase, Severity};
use pilothouse_proto::admin;
use pilothouse_proto::router as wire;

/// Capability of controllers that accept events. Routers send events only to these.
pub const CAPABILITY: &str = "events";
/// Earliest accepted time of an event: the beginning of 2020, before the first build. It is a fixed date, because
/// conditions are reported again and again with the time at which they started.
const EARLIEST: Duration = Duration::from_secs(1_577_836_800);
/// Most events in one report, which stays below 256 KiB even with the longest texts.
pub const EVENTS_PER_REPORT_MAX: usize = 16;

/// Creates a report of the page's first events; `None` if the page has no events, and none were dropped.
pub fn report(page: &Page, instance: u64, source: &str) -> Option<wire::EventReport> {
    let first = page.events.iter().take(EVENTS_PER_REPORT_MAX);
    let events: Vec<_> = first
        .map(|recorded| to_wire(EventRecord::of(recorded, instance, source)))
        .collect();
    let has_news = !events.is_empty() || page.dropped > 0;
    has_news.then_some(wire::EventReport {
        instance,
        dropped: page.dropped,
        events,
    })
}

/// The events in a router's report. Their source is always the router of the session.
pub fn reported(report: wire::EventReport, source: &str, now: Duration) -> Vec<EventRecord> {
    let instance = report.instance;
    let first = report.events.into_iter().take(EVENTS_PER_REPORT_MAX);
    let records = first.filter_map(|event| from_wire(event, instance, source));
    records
        .map(|record| EventRecord {
            at: within_reason(record.at, now),
            ..record
        })
        .collect()
}

/// Creates the message with the active conditions of a process, as in a router's heartbeat. Conditions beyond
/// `EVENTS_PER_REPORT_MAX` are left out, but a router has fewer.
pub fn conditions(lasting: &[NumberedEvent], instance: u64, source: &str) -> wire::Conditions {
    let first = lasting.iter().take(EVENTS_PER_REPORT_MAX);
    let events = first
        .map(|recorded| to_wire(EventRecord::of(recorded, instance, source)))
        .collect();
    wire::Conditions { instance, events }
}

/// The active conditions in a router's heartbeat. Their source is always the router of the session.
pub fn conditions_from_wire(conditions: wire::Conditions, source: &str, now: Duration) -> Vec<EventRecord> {
    let wire::Conditions { instance, events } = conditions;
    reported(
        wire::EventReport {
            instance,
            dropped: 0,
            events,
        },
        source,
        now,
    )
}

/// Creates the message for an operator, with the controller that the event was reported to.
pub fn to_admin(record: EventRecord, reported_by: u64) -> admin::Event {
    admin::Event {
        instance: record.instance,
        source: record.source.clone(),
        reported_by,
        told: Some(to_wire(record)),
    }
}

/// Whether an event happened at `since_ms` or later, in milliseconds since 1970, and is from or about the router with
/// the id `router`. If `router` is `None`, only the time counts.
pub fn concerns(source: &str, event: &wire::ReportedEvent, router: Option<&str>, since_ms: u64) -> bool {
    let names = |text: &str| text.strip_prefix("router ") == router;
    event.at_ms >= since_ms && (router.is_none() || names(source) || names(&event.subject))
}

/// The event in a message for an operator; `None` if the event is missing, or has no number or no code.
pub fn kept(event: admin::Event) -> Option<EventRecord> {
    from_wire(event.told?, event.instance, &event.source)
}

fn to_wire(record: EventRecord) -> wire::ReportedEvent {
    wire::ReportedEvent {
        number: record.number,
        at_ms: millis(record.at),
        phase: record.phase.as_str().to_owned(),
        severity: record.severity.as_str().to_owned(),
        code: record.code,
        subject: record.subject,
        message: record.message,
        hint: record.hint,
        facts: record
            .facts
            .into_iter()
            .map(|(name, value)| wire::Fact { name, value })
            .collect(),
    }
}

/// Corrects the time of an event, because the clock of a router may be wrong. No event is later than its report.
fn within_reason(at: Duration, now: Duration) -> Duration {
    at.max(EARLIEST).min(now)
}

/// Returns `None` if the event has no number or no code.
fn from_wire(event: wire::ReportedEvent, instance: u64, source: &str) -> Option<EventRecord> {
    if event.number == 0 || event.code.is_empty() {
        return None;
    }
    let record = EventRecord {
        instance,
        number: event.number,
        at: Duration::from_millis(event.at_ms),
        // A newer build may use other names. The event is still worth showing.
        phase: Phase::from_name(&event.phase).unwrap_or(Phase::Occurred),
        severity: Severity::from_name(&event.severity).unwrap_or(Severity::Warning),
        code: event.code,
        source: source.to_owned(),
        subject: event.subject,
        message: event.message,
        hint: event.hint,
        facts: event.facts.into_iter().map(|fact| (fact.name, fact.value)).collect(),
    };
    Some(record.bounded())
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use pilothouse_ops::events::{Event, NumberedEvent};

    const NOW: Duration = Duration::from_secs(2_000_000_000);

    fn page(count: u64, message: &str) -> Page {
        let event = Event::FileSetAside {
            path: message.into(),
            kept_as: message.into(),
            message: message.into(),
        };
        let at = Duration::from_secs(1_800_000_000);
        let recorded = |number| NumberedEvent {
            number,
            at,
            phase: Phase::Occurred,
            event: event.clone(),
        };
        Page {
            events: (1..=count).map(recorded).collect(),
            dropped: 0,
        }
    }

    #[test]
    fn reported_events_equal_the_recorded_ones() {
        let page = page(2, "empty");
        let report = report(&page, 7, "router edge-1").unwrap();
        let records = reported(report, "router edge-1", NOW);
        assert_eq!(
            records,
            page.events
                .iter()
                .map(|one| EventRecord::of(one, 7, "router edge-1"))
                .collect::<Vec<_>>()
        );
        assert_eq!(kept(to_admin(records[0].clone(), 1)).as_ref(), Some(&records[0]));
        assert_eq!(super::report(&Page::default(), 7, "router edge-1"), None);
        assert!(
            super::report(
                &Page {
                    dropped: 1,
                    ..Page::default()
                },
                7,
                "router edge-1"
            )
            .is_some()
        );
    }

    #[test]
    fn size_of_a_report_is_bounded() {
        let report = report(&page(100, &"é".repeat(100_000)), 7, "router edge-1").unwrap();
        assert_eq!(report.events.len(), EVENTS_PER_REPORT_MAX);
        assert!(report.encoded_len() < 256 * 1024, "{}", report.encoded_len());
    }

    #[test]
    fn conditions_keep_their_start_time_and_are_bounded() {
        let lasting = NumberedEvent {
            phase: Phase::Started,
            ..page(1, "full").events[0].clone()
        };
        let records = conditions_from_wire(
            conditions(std::slice::from_ref(&lasting), 7, "router edge-1"),
            "router edge-1",
            NOW,
        );
        assert_eq!(records, [EventRecord::of(&lasting, 7, "router edge-1")]);
        let many = conditions(&page(100, &"é".repeat(100_000)).events, 7, "router edge-1");
        assert_eq!(many.events.len(), EVENTS_PER_REPORT_MAX);
        assert!(
            many.encoded_len() < 200 * 1024,
            "{}: the heartbeat needs some room as well",
            many.encoded_len()
        );
    }

    #[test]
    fn reported_events_belong_to_their_router_and_are_bounded() {
        let fact = wire::Fact {
            name: "x".repeat(9_999),
            value: "y".repeat(9_999),
        };
        let event = wire::ReportedEvent {
            number: 1,
            code: "of_a_newer_build".into(),
            severity: "catastrophic".into(),
            message: "z".repeat(9_999),
            facts: vec![fact; 99],
            ..wire::ReportedEvent::default()
        };
        let nothing = wire::ReportedEvent::default();
        let events = vec![event, nothing];
        let records = reported(
            wire::EventReport {
                instance: 7,
                dropped: 0,
                events,
            },
            "router edge-1",
            NOW,
        );
        assert_eq!(
            (records.len(), records[0].source.as_str(), records[0].severity),
            (1, "router edge-1", Severity::Warning)
        );
        assert!(records[0].message.chars().count() == 400 && records[0].facts.len() == 8);
    }

    #[test]
    fn event_times_are_corrected_to_a_plausible_range() {
        let heard = [0, 1, 2, 3].map(|times| within_reason(times * EARLIEST, 2 * EARLIEST));
        assert_eq!(heard, [1, 1, 2, 2].map(|times| times * EARLIEST));
    }
}
