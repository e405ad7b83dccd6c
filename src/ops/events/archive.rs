//! Events that a controller keeps beside the recent events of its own process, which are in `ring`: events from before
//! its start, events that routers reported, and the audit log. Each section has its own limit, so that none can
//! displace another.

use std::collections::{BTreeMap, VecDeque};

use super::record::EventRecord;
use super::ring::EVENTS_KEPT_MAX;

/// Most events kept that routers reported; the oldest goes first.
pub const REPORTED_KEPT_MAX: usize = 1_024;
/// Most events kept of one router, so that it cannot displace those of others.
pub const REPORTED_OF_ONE_MAX: usize = 64;
/// Most audit entries kept. The oldest entry of the most frequent action goes first.
pub const AUDIT_KEPT_MAX: usize = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    /// Events from before the start of the process. The oldest of the most frequent kind goes first.
    Earlier,
    /// Events that routers reported.
    Reported,
    /// The audit log. The first fact of an entry is the action.
    Audit,
}

#[derive(Debug)]
struct Entry {
    /// The arrival number, which counts the entries of all sections from 1.
    arrival: u64,
    section: Section,
    record: EventRecord,
}

/// Events in the order of their arrival.
#[derive(Debug, Default)]
pub struct Archive {
    kept: VecDeque<Entry>,
    newest: u64,
}

impl Archive {
    /// Adds an event and returns `true`, unless it is known already: a reporter that got no answer sends an event
    /// again. If the section is full, an older entry is dropped.
    pub fn add(&mut self, section: Section, record: EventRecord) -> bool {
        if self.of(section).any(|kept| is_same_event(kept, &record)) {
            return false;
        }
        if let Some(position) = self.position_to_drop(section, &record) {
            self.kept.remove(position);
        }
        self.newest += 1;
        self.kept.push_back(Entry {
            arrival: self.newest,
            section,
            record,
        });
        true
    }

    /// Up to `limit` events that arrived after the given arrival number, oldest first, each with its arrival number.
    pub fn after(&self, arrival: u64, limit: usize) -> impl Iterator<Item = (u64, &EventRecord)> {
        let later = self.kept.iter().filter(move |kept| kept.arrival > arrival);
        later.map(|kept| (kept.arrival, &kept.record)).take(limit)
    }

    /// All events of a section, oldest first.
    pub fn of(&self, section: Section) -> impl DoubleEndedIterator<Item = &EventRecord> {
        self.kept
            .iter()
            .filter(move |kept| kept.section == section)
            .map(|kept| &kept.record)
    }

    /// The events of a section that arrived after the given arrival number, oldest first, each with its arrival number.
    pub fn of_after(&self, section: Section, arrival: u64) -> impl Iterator<Item = (u64, &EventRecord)> {
        let later = self
            .kept
            .iter()
            .filter(move |kept| kept.section == section && kept.arrival > arrival);
        later.map(|kept| (kept.arrival, &kept.record))
    }

    /// The position of the entry that must go before `new` can be added, if the section is full.
    fn position_to_drop(&self, section: Section, new: &EventRecord) -> Option<usize> {
        let count = self.of(section).count();
        match section {
            Section::Earlier if count >= EVENTS_KEPT_MAX => self.oldest_of_most_frequent(section, |kept| &kept.code),
            Section::Audit if count >= AUDIT_KEPT_MAX => self.oldest_of_most_frequent(section, action),
            Section::Earlier | Section::Audit => None,
            Section::Reported => {
                let count_of_source = self.of(section).filter(|kept| kept.source == new.source).count();
                if count_of_source >= REPORTED_OF_ONE_MAX {
                    self.oldest(section, |kept| kept.source == new.source)
                } else if count >= REPORTED_KEPT_MAX {
                    self.oldest(section, |_| true)
                } else {
                    None
                }
            }
        }
    }

    /// The position of the oldest entry of a section whose kind is the most frequent there.
    fn oldest_of_most_frequent(&self, section: Section, kind_of: fn(&EventRecord) -> &str) -> Option<usize> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for kept in self.of(section) {
            *counts.entry(kind_of(kept)).or_default() += 1;
        }
        let highest = counts.values().max();
        self.oldest(section, |kept| counts.get(kind_of(kept)) == highest)
    }

    /// The position of the oldest entry of a section that matches.
    fn oldest(&self, section: Section, matches: impl Fn(&EventRecord) -> bool) -> Option<usize> {
        self.kept
            .iter()
            .position(|kept| kept.section == section && matches(&kept.record))
    }
}

fn is_same_event(one: &EventRecord, other: &EventRecord) -> bool {
    one.source == other.source && one.instance == other.instance && one.number == other.number
}

fn action(record: &EventRecord) -> &str {
    record.facts.first().map_or("", |(_, action)| action)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::events::{Event, NumberedEvent, Phase};

    fn record(source: &str, instance: u64, number: u64) -> EventRecord {
        let at = Duration::from_secs(1);
        EventRecord::of(
            &NumberedEvent {
                number,
                at,
                phase: Phase::Occurred,
                event: Event::Removed,
            },
            instance,
            source,
        )
    }

    fn numbers(archive: &Archive) -> Vec<u64> {
        archive.after(0, usize::MAX).map(|(_, record)| record.number).collect()
    }

    #[test]
    fn keeps_a_repeated_event_once() {
        let mut archive = Archive::default();
        for number in [1, 2, 1, 2, 3] {
            archive.add(Section::Reported, record("router a", 7, number));
        }
        assert_eq!(numbers(&archive), [1, 2, 3]);
        archive.add(Section::Reported, record("router a", 8, 1));
        archive.add(Section::Reported, record("router b", 7, 1));
        assert_eq!(
            numbers(&archive),
            [1, 2, 3, 1, 1],
            "another start of the router, and another router"
        );
        assert_eq!(archive.after(3, 1).map(|(arrival, _)| arrival).collect::<Vec<_>>(), [4]);
    }

    #[test]
    fn limits_the_events_of_each_router_and_of_all_routers() {
        let mut archive = Archive::default();
        archive.add(Section::Reported, record("router quiet", 1, 1));
        archive.add(Section::Earlier, record("controller 1", 1, 1));
        for number in 0..2 * REPORTED_KEPT_MAX as u64 {
            archive.add(Section::Reported, record("router loud", 1, number));
        }
        assert_eq!(archive.of(Section::Reported).count(), REPORTED_OF_ONE_MAX + 1);
        assert_eq!(numbers(&archive)[0], 1, "the event of the quiet router stays");
        for router in 0..REPORTED_KEPT_MAX {
            archive.add(Section::Reported, record(&format!("router {router}"), 1, 1));
        }
        assert_eq!(
            [Section::Reported, Section::Earlier].map(|of| archive.of(of).count()),
            [REPORTED_KEPT_MAX, 1]
        );
    }

    #[test]
    fn a_flood_of_one_action_displaces_no_other_audit_entry() {
        let mut archive = Archive::default();
        let entry = |number, action: &str| EventRecord {
            facts: vec![("action".into(), action.into())],
            ..record("controller 1", 1, number)
        };
        archive.add(Section::Audit, entry(1, "remove_controller"));
        for number in 2..2 * AUDIT_KEPT_MAX as u64 {
            archive.add(Section::Audit, entry(number, "renew_certificate"));
        }
        assert_eq!(
            (archive.of(Section::Audit).count(), numbers(&archive)[0]),
            (AUDIT_KEPT_MAX, 1)
        );
        assert_eq!(numbers(&archive).last(), Some(&(2 * AUDIT_KEPT_MAX as u64 - 1)));
    }

    #[test]
    fn a_flood_of_one_kind_displaces_no_other_earlier_event() {
        let mut archive = Archive::default();
        archive.add(Section::Earlier, record("controller 1", 1, 1));
        for number in 2..2 * EVENTS_KEPT_MAX as u64 {
            archive.add(
                Section::Earlier,
                EventRecord {
                    code: "enrolment_refused".into(),
                    ..record("controller 1", 1, number)
                },
            );
        }
        assert_eq!((numbers(&archive).len(), numbers(&archive)[0]), (EVENTS_KEPT_MAX, 1));
    }
}
