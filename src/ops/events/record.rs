//! An event as it is sent to other processes: plain texts of limited length.

use std::time::Duration;

use super::properties::FACTS_MAX;
use super::ring::{NumberedEvent, Phase};
use super::severity::Severity;
use super::subject::Subject;
use pilothouse_domain::text::excerpt;

/// Longest message or hint, in characters.
pub const TEXT_CHARS_MAX: usize = 400;
/// Longest code, source, subject, or name or value of a fact, in characters.
pub const NAME_CHARS_MAX: usize = 120;

/// The source of events that several controllers may report.
pub const CLUSTER: &str = "cluster";

/// The code of entries in the audit log.
pub const AUDIT: &str = "audit";

/// An event with its source and its rendered texts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRecord {
    /// Identifies the start of the reporting process. For an event that every controller notices, such as a new leader,
    /// it is a checksum of the code and the subject instead, which is the same on each controller.
    pub instance: u64,
    /// Number of the event within that instance. For an event that every controller notices, it is a number that they
    /// share, such as a term or a log index.
    pub number: u64,
    /// Time since 1970 by the clock of the reporting process.
    pub at: Duration,
    pub phase: Phase,
    pub severity: Severity,
    /// Stable name of the kind. A newer build may send one that is unknown here.
    pub code: String,
    /// The process that raised it, for example `router edge-7`; `cluster` if several controllers may report it.
    pub source: String,
    /// What the event is about. It equals `source` if the event is about the reporter itself.
    pub subject: String,
    pub message: String,
    /// What the operator should do.
    pub hint: String,
    /// The event's values for programs, as names and values.
    pub facts: Vec<(String, String)>,
}

impl EventRecord {
    /// Creates the record of an event that `source`, this process, raised. `instance` identifies its present start.
    pub fn of(recorded: &NumberedEvent, instance: u64, source: &str) -> Self {
        let event = &recorded.event;
        let source = if event.is_cluster_wide() { CLUSTER } else { source };
        let subject = match event.subject() {
            Subject::Itself => source.to_owned(),
            other => other.to_string(),
        };
        let facts = event
            .facts()
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        let (instance, number) = match event.occasion() {
            // All controllers must give this event the same identity, so that their reports merge.
            Some(occasion) => {
                let checksum = crc32c::crc32c(format!("{} {subject}", event.code()).as_bytes());
                (checksum.into(), occasion)
            }
            None => (instance, recorded.number),
        };
        let record = Self {
            instance,
            number,
            at: recorded.at,
            phase: recorded.phase,
            severity: event.severity(),
            code: event.code().to_owned(),
            source: source.to_owned(),
            subject,
            message: event.to_string(),
            hint: event.hint().to_owned(),
            facts,
        };
        record.bounded()
    }

    /// Cuts all texts to their limits, so that a page of events fits into one message.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        for text in [&mut self.message, &mut self.hint] {
            *text = excerpt(text, TEXT_CHARS_MAX);
        }
        for name in [&mut self.code, &mut self.source, &mut self.subject] {
            *name = excerpt(name, NAME_CHARS_MAX);
        }
        self.facts.truncate(FACTS_MAX);
        for (name, value) in &mut self.facts {
            *name = excerpt(name, NAME_CHARS_MAX);
            *value = excerpt(value, NAME_CHARS_MAX);
        }
        self
    }
}
