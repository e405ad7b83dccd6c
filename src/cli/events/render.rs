//! Output of `events`. The JSON field names are stable.

use std::collections::BTreeMap;

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use pilothouse_console::output::console::{Style, Tone, paint};
use pilothouse_console::output::table::{Table, fold};
use pilothouse_console::output::text::object;
use pilothouse_domain::text::is_unprintable;
use pilothouse_ops::events::{AUDIT, CLUSTER, Phase, Severity};
use pilothouse_proto::admin::{self, NotAsked};
use pilothouse_proto::router::ReportedEvent;

/// The events of several controllers.
#[derive(Debug)]
pub(crate) struct MergedEvents {
    /// Sorted by time.
    pub events: Vec<SourcedEvent>,
    /// Controllers whose events are missing.
    pub not_asked: Vec<NotAsked>,
    /// Number of events that were already evicted.
    pub dropped: u64,
}

/// An event with its source. It is unique by source, instance and number.
#[derive(Debug)]
pub(crate) struct SourcedEvent {
    /// The process that has raised the event, as in `router edge-7`, or `cluster` for an event that several controllers
    /// may report.
    pub source: String,
    /// A random id of that process's start.
    pub instance: u64,
    /// The id of the controller that has returned the event.
    pub reported_by: u64,
    pub record: ReportedEvent,
}

/// Events, as `events -o json` prints them.
pub(crate) fn as_json(merged: &MergedEvents) -> impl Serialize {
    object! {
        events: merged.events.iter().map(event_json).collect::<Vec<_>>(),
        not_asked: merged.not_asked.iter().map(|gap| object! {
            controller: gap.controller,
            why: &gap.why,
        }).collect::<Vec<_>>(),
        dropped: merged.dropped,
    }
}

/// An event, as `events --follow -o json` prints it on one line.
pub(crate) fn event_json(event: &SourcedEvent) -> impl Serialize {
    let record = &event.record;
    object! {
        time: rfc3339(record.at_ms),
        at_ms: record.at_ms,
        severity: &record.severity,
        phase: &record.phase,
        code: &record.code,
        source: &event.source,
        subject: &record.subject,
        message: &record.message,
        hint: &record.hint,
        facts: record.facts.iter().map(|fact| (&fact.name, &fact.value)).collect::<BTreeMap<_, _>>(),
        reported_by: event.reported_by,
        instance: format!("{:016x}", event.instance),
        number: record.number,
    }
}

impl SourcedEvent {
    fn of(event: admin::Event) -> Option<Self> {
        Some(Self {
            source: event.source,
            instance: event.instance,
            reported_by: event.reported_by,
            record: event.told?,
        })
    }

    pub(crate) fn is_audit(&self) -> bool {
        self.record.code == AUDIT
    }

    /// Whether the event reports the end of a condition, which is a problem that lasts.
    fn is_over(&self) -> bool {
        self.record.phase == Phase::Resolved.as_str()
    }

    fn tone(&self) -> Tone {
        match Severity::from_name(&self.record.severity) {
            _ if self.is_over() => Tone::Plain,
            Some(Severity::Error) => Tone::Bad,
            Some(Severity::Warning) => Tone::Doubtful,
            _ => Tone::Plain,
        }
    }

    /// The source, with the reporting controller if that differs. Events of the cluster are the same on every
    /// controller.
    fn who(&self) -> String {
        let own = self.source == CLUSTER || self.source == format!("controller {}", self.reported_by);
        if own {
            self.source.clone()
        } else {
            format!("{} (reported by {})", self.source, self.reported_by)
        }
    }

    /// The hint to show. Only an event that needs the operator shows one, so that rows stay short.
    fn hint(&self) -> &str {
        if self.tone() == Tone::Plain {
            ""
        } else {
            &self.record.hint
        }
    }

    fn what(&self) -> String {
        if self.is_over() {
            format!("resolved: {}", self.record.message)
        } else {
            self.record.message.clone()
        }
    }
}

/// Merges the responses of several controllers, sorted by time, without events below the severity `least`.
pub(crate) fn merge(responses: Vec<admin::EventsResponse>, least: Severity) -> MergedEvents {
    let mut merged = MergedEvents {
        events: Vec::new(),
        not_asked: Vec::new(),
        dropped: 0,
    };
    for response in responses {
        let matters =
            |event: &SourcedEvent| Severity::from_name(&event.record.severity).is_none_or(|found| found >= least);
        merged
            .events
            .extend(response.events.into_iter().filter_map(SourcedEvent::of).filter(matters));
        // Each response names all controllers that were missing when it was gathered, so the last response counts.
        merged.not_asked = response.not_asked;
        merged.dropped += response.dropped;
    }
    merged.events.sort_by_key(|event| event.record.at_ms);
    merged
}

/// Formats events as a table; empty if there are none.
pub(crate) fn table(events: &[SourcedEvent], style: Style) -> String {
    if events.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["TIME", "SEVERITY", "WHO", "WHAT", "HINT"]);
    for event in events {
        let record = &event.record;
        let cells = [
            time_column(record.at_ms),
            record.severity.clone(),
            event.who(),
            event.what(),
            event.hint().to_owned(),
        ];
        table.row(event.tone(), cells.into());
    }
    if table.fits(style) {
        return table.render(style);
    }
    // A table that does not fit would be printed as blocks, which take six lines for each event.
    events
        .iter()
        .map(|event| paint(style.colour, event.tone(), &folded(event, style)) + "\n")
        .collect()
}

/// An event's line, wrapped so that only the time of each event stands at the left edge.
fn folded(event: &SourcedEvent, style: Style) -> String {
    let indented = fold(style, "    ", line(event, Style::PLAIN).trim_end());
    indented.trim_start().to_owned()
}

/// Formats one event of `--follow`. Its columns are not aligned, because later events are not known yet.
pub(crate) fn line(event: &SourcedEvent, style: Style) -> String {
    let ReportedEvent { at_ms, severity, .. } = &event.record;
    let hint = event.hint();
    let text = format!(
        "{}  {severity:7}  {}  {}",
        time_column(*at_ms),
        event.who(),
        event.what()
    );
    let hint = if hint.is_empty() {
        String::new()
    } else {
        format!("  (hint: {hint})")
    };
    paint(style.colour, event.tone(), &(text + &hint).replace(is_unprintable, " ")) + "\n"
}

/// A time in RFC 3339 that always has three decimals, so that all times have one width.
fn time_column(at_ms: u64) -> String {
    let milliseconds = at_ms % 1_000;
    let whole_seconds = rfc3339(at_ms - milliseconds);
    whole_seconds.replace('Z', &format!(".{milliseconds:03}Z"))
}

pub(crate) fn rfc3339(at_ms: u64) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000);
    at.ok()
        .and_then(|at| at.format(&Rfc3339).ok())
        .unwrap_or_else(|| "-".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::golden;
    use pilothouse_console::output::text::{json, json_line};
    use pilothouse_proto::router::Fact;

    fn event(at_ms: u64, severity: &str, phase: &str, source: &str) -> admin::Event {
        let record = ReportedEvent {
            number: at_ms,
            at_ms: 1_700_000_000_000 + at_ms,
            phase: phase.into(),
            severity: severity.into(),
            code: "not_saved".into(),
            subject: source.into(),
            message: "adopted a list in memory only: the disk\nis full".into(),
            hint: "free space".into(),
            facts: vec![Fact {
                name: "disk".into(),
                value: "full".into(),
            }],
        };
        admin::Event {
            instance: 0xab,
            source: source.into(),
            reported_by: 2,
            told: Some(record),
        }
    }

    fn responses() -> Vec<admin::EventsResponse> {
        let gap = NotAsked {
            controller: 3,
            why: "its build is older and does not report events".into(),
        };
        let (late, early) = (
            event(9_000, "error", "over", "router edge-1"),
            event(1_000, "error", "began", "router edge-1"),
        );
        let first = admin::EventsResponse {
            events: vec![late],
            not_asked: vec![gap.clone()],
            dropped: 4,
        };
        let own = event(2_000, "info", "once", "controller 2");
        vec![
            first,
            admin::EventsResponse {
                events: vec![own, early],
                not_asked: vec![gap],
                dropped: 0,
            },
        ]
    }

    #[test]
    fn merges_events_in_order_of_time() {
        let merged = merge(responses(), Severity::Info);
        golden("events.txt", &table(&merged.events, Style::PLAIN));
        golden("events.json", &json(&as_json(&merged)));
        assert_eq!(table(&[], Style::PLAIN), "");
    }

    #[test]
    fn narrow_terminal_shows_only_times_at_the_left_edge() {
        let events = [1_000, 1_500, 1_025]
            .map(|at_ms| SourcedEvent::of(event(at_ms, "error", "began", "router edge-1")).unwrap());
        let style = Style {
            colour: false,
            columns: 80,
        };
        let shown = table(&events, style);
        let unindented = shown.lines().filter(|line| !line.starts_with("    "));
        let times = Vec::from_iter(unindented.filter_map(|line| line.split(' ').next()));
        assert_eq!(
            times,
            [
                "2023-11-14T22:13:21.000Z",
                "2023-11-14T22:13:21.500Z",
                "2023-11-14T22:13:21.025Z"
            ]
        );
        assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
    }

    #[test]
    fn omits_events_below_the_requested_severity() {
        let sources = |least| {
            merge(responses(), least)
                .events
                .iter()
                .map(|event| event.record.at_ms % 10_000)
                .collect::<Vec<_>>()
        };
        assert_eq!(sources(Severity::Info), [1_000, 2_000, 9_000]);
        assert_eq!(sources(Severity::Warning), [1_000, 9_000]);
    }

    #[test]
    fn a_followed_event_is_always_one_line() {
        let merged = merge(responses(), Severity::Info);
        for event in &merged.events {
            assert_eq!(line(event, Style::PLAIN).matches('\n').count(), 1);
            assert_eq!(json_line(&event_json(event)).matches('\n').count(), 1);
        }
        assert_eq!(
            line(&merged.events[0], Style::PLAIN),
            "2023-11-14T22:13:21.000Z  error    router edge-1 (reported by 2)  adopted a list in memory only: the disk is \
             full  (hint: free space)\n"
        );
    }
}
