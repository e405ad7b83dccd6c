//! Turns events into alerts for the Alertmanager.
//!
//! The labels identify an alert there, so everything that can change goes into annotations. The severity is a label
//! nevertheless, because operators route by it: a condition that gets worse becomes another alert, and the milder one
//! is resolved.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::config::AlertsConfig;
use crate::events::EventRecord;
use pilothouse_domain::text::excerpt;

/// Longest value of an annotation, in characters. Routers control some of them.
const TEXT_CHARS_MAX: usize = 400;

/// The process whose events become alerts.
#[derive(Clone)]
pub struct Reporter {
    /// The process, for example `router edge-7`.
    pub instance: String,
    /// The cluster id, once it is known.
    pub cluster: Arc<dyn Fn() -> Option<String> + Send + Sync>,
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter")
            .field("instance", &self.instance)
            .finish_non_exhaustive()
    }
}

/// An alert without its end, which is added when it is posted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// When the event happened or the condition started, since 1970.
    pub starts_at: Duration,
}

/// The alert for an event, if its severity is high enough.
pub(super) fn alert(record: &EventRecord, reporter: &Reporter, config: &AlertsConfig) -> Option<Alert> {
    if record.severity < config.severity {
        return None;
    }
    let mut labels = config.labels.clone();
    labels.extend(
        [
            ("alertname", camel_case(&record.code)),
            ("severity", record.severity.as_str().to_owned()),
            ("subject", record.subject.clone()),
            ("instance", record.source.clone()),
            ("cluster", (reporter.cluster)().unwrap_or_else(|| "unknown".to_owned())),
        ]
        .map(|(name, value)| (name.to_owned(), value)),
    );
    let facts = record
        .facts
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect::<Vec<_>>();
    let mut annotations: BTreeMap<String, String> = [
        ("summary", format!("{}: {}", record.source, record.message)),
        ("description", record.message.clone()),
        ("hint", record.hint.clone()),
        ("facts", facts.join(" ")),
    ]
    .map(|(name, value)| (name.to_owned(), excerpt(&value, TEXT_CHARS_MAX)))
    .into();
    annotations.retain(|_, value| !value.is_empty());
    Some(Alert {
        labels,
        annotations,
        starts_at: record.at,
    })
}

/// Converts `offer_refused` to `OfferRefused`, the usual form of alert names. Routers can send any code.
fn camel_case(code: &str) -> String {
    let name: String = code.split('_').map(capitalize).collect();
    if name.is_empty() { "Event".to_owned() } else { name }
}

/// Keeps only the ASCII letters and digits of a word, and writes the first in upper case.
fn capitalize(word: &str) -> String {
    let mut letters = word.chars().filter(char::is_ascii_alphanumeric);
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::{Event, NumberedEvent, Phase, Severity, Subject};

    fn of(event: Event) -> Option<Alert> {
        let reporter = Reporter {
            instance: "router edge-7".into(),
            cluster: Arc::new(|| Some("c".into())),
        };
        let mut config = AlertsConfig::to("http://127.0.0.1:9093".parse().unwrap());
        config.labels = [("team".to_owned(), "edge".to_owned())].into();
        let recorded = NumberedEvent {
            number: 1,
            at: Duration::from_secs(9),
            phase: Phase::Occurred,
            event,
        };
        alert(&EventRecord::of(&recorded, 7, &reporter.instance), &reporter, &config)
    }

    #[test]
    fn an_alert_names_the_process_the_event_and_the_remedy() {
        let alert = of(Event::NotSaved {
            message: "the disk\nis full".into(),
        })
        .unwrap();
        let labels: Vec<_> = alert
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(
            labels,
            [
                "alertname=NotSaved",
                "cluster=c",
                "instance=router edge-7",
                "severity=error",
                "subject=router edge-7",
                "team=edge"
            ]
        );
        assert_eq!(
            alert.annotations["summary"],
            "router edge-7: the router cannot save its list, and holds it in memory only: the disk is full"
        );
        assert!(alert.annotations["hint"].starts_with("free disk space"));
        assert_eq!(alert.starts_at, Duration::from_secs(9));
    }

    #[test]
    fn events_below_the_configured_severity_cause_no_alert() {
        assert!(of(Event::Removed).is_none());
        assert_eq!(Event::Removed.severity(), Severity::Info);
        let refused = |late| Event::OfferRefused {
            from: Subject::Controller("2".into()),
            at: "http://10.0.0.2:7002".into(),
            reason: "stale",
            message: "older".into(),
            hint: "look".into(),
            late,
        };
        assert!(of(refused(true)).is_none());
        let alert = of(refused(false)).unwrap();
        assert_eq!(
            (&*alert.labels["subject"], &*alert.labels["severity"]),
            ("controller 2", "warning")
        );
        assert_eq!(
            alert.annotations["facts"],
            "from=controller 2 at=http://10.0.0.2:7002 reason=stale late=false"
        );
    }

    #[test]
    fn any_code_of_a_router_becomes_a_valid_name() {
        let names = ["offer_refused", "", "__", "é_ü", "ärger_mit_x", "a\"b{c}"].map(camel_case);
        assert_eq!(names, ["OfferRefused", "Event", "Event", "Event", "RgerMitX", "Abc"]);
    }

    #[test]
    fn annotations_have_a_limited_length() {
        let alert = of(Event::NotSaved {
            message: "é".repeat(100_000),
        })
        .unwrap();
        assert!(
            alert
                .annotations
                .values()
                .all(|value| value.chars().count() <= TEXT_CHARS_MAX)
        );
    }
}
