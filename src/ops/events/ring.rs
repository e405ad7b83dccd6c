//! The recent events and active conditions of a process. The caller passes the time.
//!
//! The ring is not strictly first in, first out: when it is full, the most frequent kind loses its oldest event, so the
//! numbers of the kept events can have gaps.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::declarations::{Event, Kind};
use super::subject::Subject;

/// Most events that a process keeps. The oldest event of the most frequent kind goes first.
pub const EVENTS_KEPT_MAX: usize = 256;
/// Most active conditions of a process, far more than it can have in practice. Further ones are kept as events and
/// never resolved.
pub const ACTIVE_CONDITIONS_MAX: usize = 128;

/// Whether an entry is an event, or the start or end of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
pub enum Phase {
    /// An event without duration.
    #[strum(serialize = "once")]
    Occurred,
    /// A condition started or changed.
    #[strum(serialize = "began")]
    Started,
    #[strum(serialize = "over")]
    Resolved,
}

impl Phase {
    /// The stable name.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NumberedEvent {
    /// Counts the events since the start of the process, from 1.
    pub number: u64,
    /// Time of the event since the Unix epoch.
    pub at: Duration,
    pub phase: Phase,
    pub event: Event,
}

/// The events after a given number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The kept events, oldest first.
    pub events: Vec<NumberedEvent>,
    /// Number of events after the given number that are no longer kept.
    pub dropped: u64,
}

#[derive(Debug, Default)]
pub(super) struct EventRing {
    kept: VecDeque<NumberedEvent>,
    /// The active conditions, each with the time at which it started. They stay even if `kept` drops their events.
    lasting: BTreeMap<(Kind, Subject), NumberedEvent>,
    /// The number of the newest event; 0 before the first.
    newest: u64,
}

impl EventRing {
    /// Adds an event and returns its number. Returns `None` if it repeats an active condition without news.
    pub(super) fn raise(&mut self, event: Event, at: Duration) -> Option<u64> {
        if !event.kind().is_condition() {
            return Some(self.keep(Phase::Occurred, event, at).number);
        }
        let name = (event.kind(), event.subject());
        if let Some(before) = self
            .lasting
            .get_mut(&name)
            .filter(|before| event.repeats(&before.event))
        {
            // A repetition is no new event, but operators must see the current values.
            before.event = event;
            return None;
        }
        let before = self.lasting.get(&name);
        // A changed message does not change the time at which the condition started.
        let began = before.map_or(at, |before| before.at);
        let has_room = before.is_some() || self.lasting.len() < ACTIVE_CONDITIONS_MAX;
        let kept = self.keep(Phase::Started, event, at);
        let number = kept.number;
        if has_room {
            let lasting = NumberedEvent {
                at: began,
                ..kept.clone()
            };
            self.lasting.insert(name, lasting);
        }
        Some(number)
    }

    /// Ends a condition and returns the entry for its end. Returns `None` if the condition is not active.
    pub(super) fn resolve(&mut self, kind: Kind, subject: &Subject, at: Duration) -> Option<NumberedEvent> {
        let lasted = self.lasting.remove(&(kind, subject.clone()))?;
        Some(self.keep(Phase::Resolved, lasted.event, at).clone())
    }

    pub(super) fn after(&self, number: u64) -> Page {
        let events: Vec<_> = self.kept.iter().filter(|kept| kept.number > number).cloned().collect();
        let raised = self.newest.saturating_sub(number);
        Page {
            dropped: raised.saturating_sub(events.len() as u64),
            events,
        }
    }

    pub(super) fn active_conditions(&self) -> Vec<NumberedEvent> {
        self.lasting.values().cloned().collect()
    }

    pub(super) fn count_active(&self, kind: Kind) -> i64 {
        let count = self
            .lasting
            .keys()
            .filter(|(active_kind, _)| *active_kind == kind)
            .count();
        i64::try_from(count).unwrap_or(i64::MAX)
    }

    fn keep(&mut self, phase: Phase, event: Event, at: Duration) -> &NumberedEvent {
        if self.kept.len() == EVENTS_KEPT_MAX {
            self.make_room();
        }
        self.newest += 1;
        self.kept.push_back(NumberedEvent {
            number: self.newest,
            at,
            phase,
            event,
        });
        self.kept.back().expect("one was just put there")
    }

    /// Removes the oldest event of the most frequent kind. Remote peers can cause some kinds at will, such as requests
    /// with unknown tokens, and must not displace other events.
    fn make_room(&mut self) {
        let mut counts: BTreeMap<Kind, usize> = BTreeMap::new();
        for kept in &self.kept {
            *counts.entry(kept.event.kind()).or_default() += 1;
        }
        let highest = counts.values().max().copied();
        let oldest = self
            .kept
            .iter()
            .position(|kept| counts.get(&kept.event.kind()).copied() == highest);
        if let Some(oldest) = oldest {
            self.kept.remove(oldest);
        }
    }
}
