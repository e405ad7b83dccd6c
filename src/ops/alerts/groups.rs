//! One alert for the same event or condition of many routers. The caller passes a monotonic time in milliseconds.
//!
//! A *group* is a made-up record with the source `many routers`. `Bursts` groups events, and the first routers keep
//! their own alerts. `remote_conditions` calls `group` for conditions, and the group's alert then replaces those of the
//! single routers.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::BTreeMap;

use strum::VariantArray as _;

use super::outbox::EVENT_FIRES_FOR;
use crate::events::{EventRecord, Kind};
use pilothouse_domain::timing::millis;

/// Most routers that get alerts of their own for one kind; beyond that, one alert stands for many routers.
pub(super) const GROUP_ABOVE: usize = 16;
/// Number of routers that such an alert names.
const EXAMPLES: usize = 3;
/// The source and subject of such an alert.
const MANY: &str = "many routers";

/// What a record is grouped by. Routers can send any code, so those that this build does not know are one kind.
pub(super) fn kind_of(record: &EventRecord) -> &'static str {
    Kind::VARIANTS
        .iter()
        .map(|kind| kind.as_str())
        .find(|code| *code == record.code)
        .unwrap_or("unknown_kind")
}

/// The router that a record concerns. That is the source of the record, unless a controller has raised it: then the
/// router is its subject.
fn router(record: &EventRecord) -> &str {
    if record.source.starts_with("controller") {
        &record.subject
    } else {
        &record.source
    }
}

/// One record that stands for `routers` routers. `records` may be only some of theirs, and gives the examples, the
/// message and the severity. Returns `None` if `records` is empty.
pub(super) fn group<'r>(records: impl Iterator<Item = &'r EventRecord> + Clone, routers: usize) -> Option<EventRecord> {
    let first = records.clone().next()?;
    let severity = records.clone().map(|record| record.severity).max()?;
    let mut examples: Vec<&str> = records.map(router).collect();
    examples.dedup();
    examples.truncate(EXAMPLES);
    Some(EventRecord {
        code: kind_of(first).to_owned(),
        source: MANY.to_owned(),
        subject: MANY.to_owned(),
        severity,
        message: format!(
            "{routers} routers, among them {}: {}",
            examples.join(", "),
            first.message
        ),
        facts: vec![("routers".to_owned(), routers.to_string())],
        ..first.clone()
    })
}

/// The recent events by kind. A burst begins with the first event of a kind, and lasts while its alert fires.
#[derive(Debug, Default)]
pub(super) struct Bursts(BTreeMap<&'static str, Burst>);

#[derive(Debug, Default)]
struct Burst {
    until_ms: u64,
    /// One event of each of the first routers, which get alerts of their own.
    first: Vec<EventRecord>,
    /// Number of further events. A router that repeats one counts again.
    others: usize,
}

impl Bursts {
    /// Counts an event in its burst, and returns the record to send an alert for: the event itself, or its group once
    /// too many routers have events of its kind.
    pub(super) fn fold(&mut self, record: EventRecord, now_ms: u64) -> EventRecord {
        self.0.retain(|_, burst| burst.until_ms > now_ms);
        let burst = self.0.entry(kind_of(&record)).or_insert_with(|| Burst {
            until_ms: now_ms + millis(EVENT_FIRES_FOR),
            ..Burst::default()
        });
        if burst.first.iter().any(|known| router(known) == router(&record)) {
            return record;
        }
        if burst.first.len() < GROUP_ABOVE {
            burst.first.push(record.clone());
            return record;
        }
        burst.others += 1;
        group([&record].into_iter().chain(&burst.first), GROUP_ABOVE + burst.others).unwrap_or(record)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::events::{Event, NumberedEvent, Phase};

    #[test]
    fn an_event_of_a_whole_fleet_causes_few_alerts() {
        let event = NumberedEvent {
            number: 1,
            at: Duration::ZERO,
            phase: Phase::Occurred,
            event: Event::Removed,
        };
        let of = |router: usize| EventRecord::of(&event, 7, &format!("router {router}"));
        let mut bursts = Bursts::default();
        for subject in (0..99).map(|number| format!("subject {number}")) {
            assert_eq!(
                bursts.fold(EventRecord { subject, ..of(0) }, 0).source,
                "router 0",
                "one router is not many"
            );
        }
        let folded: Vec<_> = (0..10_000).map(|router| bursts.fold(of(router), 0)).collect();
        assert_eq!(
            BTreeSet::from_iter(folded.iter().map(|record| &record.source)).len(),
            GROUP_ABOVE + 1
        );
        assert!(
            folded[9_999]
                .message
                .starts_with("10000 routers, among them router 9999, router 0, router 1: ")
        );
        assert_eq!(bursts.fold(of(0), 1), of(0), "its alert is firing already");
        assert_eq!(bursts.fold(of(99), millis(EVENT_FIRES_FOR)), of(99));
    }
}
