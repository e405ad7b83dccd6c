//! A memtable holds the log's writes in memory until the store has them. It keeps only their net effect on the store.
//!
//! Writing a memtable to the store is idempotent: after an interruption it starts again from the beginning. Only
//! `replay` checks that entries are consecutive. For new writes, the caller checks that with its `Extent`.
//!
//! Terms: store in `storage/directory/format.rs`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::journal_group::Write;
use crate::error::LogError;
use crate::log::{Log, MetaKey, Record};
use pilothouse_domain::state::LogPosition;

/// Most bytes of entries in one append to the store.
const STORED_AT_ONCE_BYTES: usize = 512 * 1024;
const STORED_AT_ONCE_ENTRIES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Memtable {
    /// The entries of the store from this index on are outdated; `None` if all are current.
    removed_from: Option<u64>,
    /// The position up to which the store must purge its entries; `None` if this memtable has no purge.
    purged: Option<LogPosition>,
    /// Index of the first of `entries`.
    first: u64,
    entries: VecDeque<Bytes>,
    /// The newest value of each key that was saved, such as the vote.
    values: BTreeMap<MetaKey, Vec<u8>>,
}

impl Memtable {
    /// Appends an entry, which must follow the last one of the log.
    pub(crate) fn append(&mut self, record: &Record) {
        if self.entries.is_empty() {
            self.first = record.index;
            self.mark_outdated_from(record.index);
        }
        self.entries.push_back(record.bytes.clone());
    }

    pub(crate) fn remove_from(&mut self, index: u64) {
        match index.checked_sub(self.first) {
            Some(kept) => self.entries.truncate(usize::try_from(kept).unwrap_or(usize::MAX)),
            None => self.entries.clear(),
        }
        self.mark_outdated_from(index);
    }

    fn mark_outdated_from(&mut self, index: u64) {
        self.removed_from = Some(self.removed_from.map_or(index, |from| from.min(index)));
    }

    /// Removes all entries up to `position`.
    pub(crate) fn purge(&mut self, position: LogPosition) {
        self.purged = Some(position);
        let next = position.index.saturating_add(1);
        if let Some(hidden) = next.checked_sub(self.first)
            && !self.entries.is_empty()
        {
            let hidden = usize::try_from(hidden).unwrap_or(usize::MAX).min(self.entries.len());
            self.entries.drain(..hidden);
            self.first = next;
        }
    }

    pub(crate) fn save(&mut self, key: MetaKey, value: &[u8]) {
        self.values.insert(key, value.to_vec());
    }

    /// Applies a write from the journal. Does not look at the store, which may already reflect later removals and
    /// purges.
    pub(crate) fn replay(&mut self, write: &Write) -> Result<(), LogError> {
        match write {
            Write::Entry(record) => {
                let expected = self.indexes().map_or(record.index, |(_, beyond)| beyond);
                if record.index != expected {
                    return Err(LogError::Gap {
                        expected,
                        found: record.index,
                    });
                }
                self.append(record);
            }
            Write::RemoveFrom(index) => self.remove_from(*index),
            Write::Save(key, value) => self.save(*key, value),
            Write::Purge(position) => self.purge(*position),
        }
        Ok(())
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&Bytes> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Index of the first entry and the index behind the last one; `None` without entries.
    pub(crate) fn indexes(&self) -> Option<(u64, u64)> {
        if self.entries.is_empty() {
            return None;
        }
        Some((self.first, self.first.saturating_add(self.entries.len() as u64)))
    }

    pub(crate) fn entry_bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.len() as u64).sum()
    }

    pub(crate) fn entry_count(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Applies all writes to the store, without a sync. After an error the store may have a part of them.
    pub(crate) fn write_to(&self, store: &dyn Log) -> Result<(), LogError> {
        if let Some(from) = self.removed_from {
            store.truncate_after(from.checked_sub(1))?;
        }
        if let Some(position) = self.purged {
            store.purge_to(position)?;
        }
        let mut records = Vec::new();
        let mut bytes_left = STORED_AT_ONCE_BYTES;
        for (index, bytes) in (self.first..).zip(&self.entries) {
            if !records.is_empty() && (records.len() == STORED_AT_ONCE_ENTRIES || bytes.len() > bytes_left) {
                store.append(&std::mem::take(&mut records))?;
                bytes_left = STORED_AT_ONCE_BYTES;
            }
            bytes_left = bytes_left.saturating_sub(bytes.len());
            records.push(Record {
                index,
                bytes: bytes.clone(),
            });
        }
        store.append(&records)?;
        for (key, value) in &self.values {
            store.save(*key, value)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::memory_log::MemoryLog;

    fn record(index: u64, content: &'static str) -> Record {
        Record {
            index,
            bytes: Bytes::from_static(content.as_bytes()),
        }
    }

    fn content(store: &dyn Log) -> Vec<(u64, Bytes)> {
        store
            .range(0, u64::MAX, usize::MAX)
            .unwrap()
            .into_iter()
            .map(|found| (found.index, found.bytes))
            .collect()
    }

    #[test]
    fn writing_a_memtable_twice_has_the_same_result() {
        let store = MemoryLog::new();
        store
            .append(&(0..6).map(|index| record(index, "old")).collect::<Vec<_>>())
            .unwrap();
        let mut table = Memtable::default();
        table.append(&record(6, "gone"));
        table.remove_from(4);
        (4..9).for_each(|index| table.append(&record(index, "new")));
        table.purge(LogPosition { term: 1, index: 2 });
        table.save(MetaKey::Vote, b"for 3");
        for _ in 0..2 {
            table.write_to(&store).unwrap();
            let expected = [(3, "old"), (4, "new"), (5, "new"), (6, "new"), (7, "new"), (8, "new")];
            assert_eq!(
                content(&store),
                expected.map(|(index, text)| (index, Bytes::from_static(text.as_bytes())))
            );
            assert_eq!(store.load(MetaKey::Vote).unwrap().as_deref(), Some(&b"for 3"[..]));
        }
    }

    #[test]
    fn replays_a_removal_that_the_store_already_reflects() {
        let (store, mut table) = (MemoryLog::new(), Memtable::default());
        store
            .append(&(0..6).map(|index| record(index, "old")).collect::<Vec<_>>())
            .unwrap();
        let writes = [
            Write::Entry(record(6, "gone")),
            Write::RemoveFrom(4),
            Write::Entry(record(4, "new")),
        ];
        writes.iter().for_each(|write| table.replay(write).unwrap());
        store.truncate_after(Some(3)).unwrap();
        table.write_to(&store).unwrap();
        assert_eq!(content(&store).last(), Some(&(4, Bytes::from_static(b"new"))));
        assert!(table.replay(&Write::Entry(record(6, "late"))).is_err());
    }

    #[test]
    fn entries_purged_before_they_are_stored_never_reach_the_store() {
        let (store, mut table) = (MemoryLog::new(), Memtable::default());
        store.append(&[record(0, "old")]).unwrap();
        (1..9).for_each(|index| table.append(&record(index, "new")));
        table.purge(LogPosition { term: 1, index: 6 });
        assert_eq!((table.indexes(), table.entry_bytes()), (Some((7, 9)), 6));
        table.purge(LogPosition { term: 1, index: 20 });
        assert_eq!(table.indexes(), None);
        table.append(&record(21, "next"));
        table.write_to(&store).unwrap();
        assert_eq!(content(&store), [(21, Bytes::from_static(b"next"))]);
    }
}
