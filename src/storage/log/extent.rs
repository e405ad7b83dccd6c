//! Which indexes a log contains: the arithmetic of appends, truncations and purges, without the entries.
//!
//! A *truncation* removes the newest entries, and a purge removes the oldest ones. Each engine, which is an
//! implementation of `Log`, keeps an [`Extent`] in memory and updates it together with the stored entries.
//!
//! Terms: purge in `storage/log/mod.rs`.

use super::PURGE_STEP_ENTRIES;
use super::Record;
use crate::error::LogError;
use pilothouse_domain::state::LogPosition;

/// A log contains the entries after `purged` up to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Extent {
    /// Position of the last purged entry; `None` if the log was never purged.
    pub(crate) purged: Option<LogPosition>,
    /// Index of the last entry; `None` if the log has no entries.
    pub(crate) last: Option<u64>,
    /// The index at which the log begins, as long as it was never purged. That is 0, except in test suites.
    pub(crate) begin: u64,
    /// Lowest index that may still be stored. Purged entries below [`Extent::first`] are hidden until they are removed.
    pub(crate) stored_from: u64,
}

impl Extent {
    /// Index of the first readable entry.
    pub(crate) fn first(&self) -> u64 {
        self.purged.map_or(self.begin, |purged| purged.index.saturating_add(1))
    }

    /// Index of the last entry that the log must have reached, purged entries included.
    pub(crate) fn end(&self) -> Option<u64> {
        self.last.max(self.purged.map(|purged| purged.index))
    }

    /// The index that the next entry must have. It is `None` for an empty log that was never purged.
    fn next_index(&self) -> Option<u64> {
        match self.last {
            Some(last) => Some(last.saturating_add(1)),
            None if self.purged.is_some() => Some(self.first()),
            None => None,
        }
    }

    /// The extent after an append. An empty log that was never purged accepts any first index.
    pub(crate) fn after_append(self, records: &[Record]) -> Result<Self, LogError> {
        let mut next = self;
        for record in records {
            let expected = next.next_index();
            if let Some(expected) = expected.filter(|expected| *expected != record.index) {
                return Err(LogError::Gap {
                    expected,
                    found: record.index,
                });
            }
            if expected.is_none() {
                next.begin = record.index;
            }
            next.last = Some(record.index);
        }
        Ok(next)
    }

    /// The extent after all entries with an index above `index` are removed. `None` removes all entries.
    pub(crate) fn after_truncation(self, index: Option<u64>) -> Self {
        let kept = index.filter(|index| *index >= self.first());
        Self {
            last: self.last.and_then(|last| kept.map(|kept| kept.min(last))),
            ..self
        }
    }

    /// The extent after all entries up to `position` are purged. An older position changes nothing.
    pub(crate) fn after_purge(self, position: LogPosition) -> Self {
        if self.purged.is_some_and(|purged| purged.index >= position.index) {
            return self;
        }
        Self {
            purged: Some(position),
            last: self.last.filter(|last| *last > position.index),
            ..self
        }
    }

    /// The next purged indexes to remove, as `from..to`; `None` if all are removed.
    pub(crate) fn purge_step(&self) -> Option<(u64, u64)> {
        let to = self.first().min(self.stored_from.saturating_add(PURGE_STEP_ENTRIES));
        (self.stored_from < to).then_some((self.stored_from, to))
    }

    /// Limits `start..end` to existing entries.
    pub(crate) fn clamp(&self, start: u64, end: u64) -> std::ops::Range<u64> {
        let start = start.max(self.first());
        let end = end.min(self.last.map_or(0, |last| last.saturating_add(1)));
        start..end.max(start)
    }
}

/// Collects consecutive entries up to a size limit, but at least one, and checks that none is missing.
#[derive(Debug)]
pub(crate) struct BatchBuilder {
    next: u64,
    bytes_left: usize,
    records: Vec<Record>,
}

impl BatchBuilder {
    pub(crate) fn new(start: u64, bytes_max: usize) -> Self {
        Self {
            next: start,
            bytes_left: bytes_max,
            records: Vec::new(),
        }
    }

    /// Adds the next entry; returns `false` if it exceeds the limit.
    pub(crate) fn push(&mut self, record: Record) -> Result<bool, LogError> {
        if record.index != self.next {
            return Err(LogError::Gap {
                expected: self.next,
                found: record.index,
            });
        }
        if record.bytes.len() > self.bytes_left && !self.records.is_empty() {
            return Ok(false);
        }
        self.next += 1;
        self.bytes_left = self.bytes_left.saturating_sub(record.bytes.len());
        self.records.push(record);
        Ok(true)
    }

    /// Index of the next expected entry.
    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    pub(crate) const fn bytes_left(&self) -> usize {
        self.bytes_left
    }

    pub(crate) fn finish(self) -> Vec<Record> {
        self.records
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn records(indexes: impl IntoIterator<Item = u64>) -> Vec<Record> {
        indexes
            .into_iter()
            .map(|index| Record {
                index,
                bytes: Bytes::from_static(b"entry"),
            })
            .collect()
    }

    fn at(index: u64) -> LogPosition {
        LogPosition { term: 1, index }
    }

    #[test]
    fn appended_entries_must_be_consecutive() {
        let extent = Extent::default().after_append(&records(0..5)).unwrap();
        assert_eq!(extent.last, Some(4));
        assert!(matches!(
            extent.after_append(&records([6])),
            Err(LogError::Gap { expected: 5, found: 6 })
        ));
        assert!(matches!(
            extent.after_append(&records([4])),
            Err(LogError::Gap { expected: 5, found: 4 })
        ));
        assert!(extent.after_append(&records([5, 7])).is_err());
    }

    #[test]
    fn a_purged_log_continues_after_the_purged_position() {
        let extent = Extent::default()
            .after_append(&records(0..5))
            .unwrap()
            .after_purge(at(10));
        assert_eq!((extent.first(), extent.last), (11, None));
        assert!(extent.after_append(&records([5])).is_err());
        assert_eq!(extent.after_append(&records([11])).unwrap().last, Some(11));
    }

    #[test]
    fn truncation_never_adds_entries_and_purging_never_goes_back() {
        let extent = Extent::default()
            .after_append(&records(0..5))
            .unwrap()
            .after_purge(at(1));
        assert_eq!(extent.after_truncation(Some(3)).last, Some(3));
        assert_eq!(extent.after_truncation(Some(9)).last, Some(4));
        assert_eq!(extent.after_truncation(Some(1)).last, None);
        assert_eq!(extent.after_truncation(None).last, None);
        assert_eq!(extent.after_purge(at(0)), extent);
    }

    #[test]
    fn purged_entries_are_removed_in_bounded_steps() {
        let mut extent = Extent::default()
            .after_append(&records(0..1000))
            .unwrap()
            .after_purge(at(299));
        let mut steps = Vec::new();
        while let Some((from, to)) = extent.purge_step() {
            assert!(to - from <= PURGE_STEP_ENTRIES);
            steps.push((from, to));
            extent.stored_from = to;
        }
        assert_eq!((steps.first(), steps.last()), (Some(&(0, 128)), Some(&(256, 300))));
    }

    #[test]
    fn a_range_is_limited_to_existing_entries_and_returns_at_least_one() {
        let extent = Extent::default()
            .after_append(&records(0..10))
            .unwrap()
            .after_purge(at(2));
        assert_eq!(extent.clamp(0, 100), 3..10);
        assert!(extent.clamp(10, 20).is_empty());
        let mut batch = BatchBuilder::new(3, 1);
        assert!(batch.push(records([3]).remove(0)).unwrap());
        assert!(!batch.push(records([4]).remove(0)).unwrap());
        assert_eq!(batch.finish().len(), 1);
        assert!(BatchBuilder::new(3, 1).push(records([4]).remove(0)).is_err());
    }
}
