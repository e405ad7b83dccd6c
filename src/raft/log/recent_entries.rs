//! Keeps the end of the log in memory. Each entry is read again soon, once to apply it, and once for each follower.

use std::collections::VecDeque;

use crate::types::{Entry, LogId};

/// Most bytes of encoded entries that are kept. A follower that lags further behind is served from the log.
const RECENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most memory that an entry needs beside its encoded bytes.
const ENTRY_OVERHEAD_BYTES: usize = 512;

/// The newest entries without a gap, with the size of each.
#[derive(Debug, Default)]
pub(crate) struct RecentEntries {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl RecentEntries {
    /// Adds the entry that was appended to the log, and whose encoding has `bytes` bytes. If the entry does not
    /// directly follow the last one that is kept, the earlier entries are discarded.
    pub(crate) fn append(&mut self, entry: Entry, bytes: usize) {
        let bytes = bytes + ENTRY_OVERHEAD_BYTES;
        if self.end().is_some_and(|end| end != entry.log_id.index) {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.entries.push_back((entry, bytes));
        while self.bytes > RECENT_BYTES_MAX && self.entries.len() > 1 {
            self.remove_first();
        }
    }

    /// Entries from `start` up to `end`, which is excluded, as [`pilothouse_storage::Log::range`] would read them.
    /// `None` if the first of them is not kept.
    pub(crate) fn range(&self, start: u64, end: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let first = self.first()?;
        let skipped = usize::try_from(start.checked_sub(first)?).ok()?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (entry, size) in self.entries.iter().skip(skipped) {
            bytes += size;
            if entry.log_id.index >= end || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        Some(entries)
    }

    /// Removes all entries after this one; all entries if it is `None`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        let kept_below = last.map_or(0, |last| last.index + 1);
        while self.end().is_some_and(|end| end > kept_below) {
            if let Some((_, bytes)) = self.entries.pop_back() {
                self.bytes -= bytes;
            }
        }
    }

    pub(crate) fn purge_to(&mut self, last: LogId) {
        while self.first().is_some_and(|first| first <= last.index) {
            self.remove_first();
        }
    }

    fn first(&self) -> Option<u64> {
        self.entries.front().map(|(entry, _)| entry.log_id.index)
    }

    /// The index after the last entry.
    fn end(&self) -> Option<u64> {
        self.entries.back().map(|(entry, _)| entry.log_id.index + 1)
    }

    fn remove_first(&mut self) {
        if let Some((_, bytes)) = self.entries.pop_front() {
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::codec::log_id_at;
    use pilothouse_domain::state::LogPosition;

    fn log_id(index: u64) -> LogId {
        log_id_at(LogPosition { term: 1, index })
    }

    fn recent(indexes: std::ops::Range<u64>, bytes: usize) -> RecentEntries {
        let mut recent = RecentEntries::default();
        indexes.for_each(|index| {
            recent.append(
                Entry {
                    log_id: log_id(index),
                    payload: EntryPayload::Blank,
                },
                bytes,
            )
        });
        recent
    }

    fn read(recent: &RecentEntries, start: u64, end: u64, bytes_max: usize) -> Option<Vec<u64>> {
        let entries = recent.range(start, end, bytes_max)?;
        Some(entries.iter().map(|entry| entry.log_id.index).collect())
    }

    #[test]
    fn ranges_end_at_their_limits_and_have_at_least_one_entry() {
        let recent = recent(10..20, 100);
        assert_eq!(read(&recent, 9, 12, 1_000), None, "the log has it");
        assert_eq!(read(&recent, 12, 15, usize::MAX), Some(vec![12, 13, 14]));
        assert_eq!(
            read(&recent, 12, u64::MAX, 2 * (100 + ENTRY_OVERHEAD_BYTES)),
            Some(vec![12, 13])
        );
        assert_eq!(read(&recent, 12, u64::MAX, 1), Some(vec![12]));
        assert_eq!(read(&recent, 20, u64::MAX, 1_000), Some(vec![]));
        assert_eq!(read(&RecentEntries::default(), 0, 1, 1_000), None);
    }

    #[test]
    fn the_oldest_entries_leave_when_there_are_too_many_bytes() {
        let recent = recent(0..10, RECENT_BYTES_MAX / 4 - ENTRY_OVERHEAD_BYTES);
        assert_eq!(
            (recent.first(), recent.end(), recent.bytes),
            (Some(6), Some(10), RECENT_BYTES_MAX)
        );
    }

    #[test]
    fn truncated_purged_and_skipped_entries_are_not_read() {
        let mut recent = recent(10..20, 100);
        recent.truncate_after(Some(log_id(16)));
        recent.purge_to(log_id(12));
        assert_eq!(
            (recent.first(), recent.end(), recent.bytes),
            (Some(13), Some(17), 4 * (100 + ENTRY_OVERHEAD_BYTES))
        );
        recent.append(
            Entry {
                log_id: log_id(30),
                payload: EntryPayload::Blank,
            },
            100,
        );
        assert_eq!(
            (recent.first(), recent.end(), recent.bytes),
            (Some(30), Some(31), 100 + ENTRY_OVERHEAD_BYTES)
        );
        recent.truncate_after(None);
        assert_eq!((recent.first(), recent.bytes), (None, 0));
    }
}
