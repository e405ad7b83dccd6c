//! The current content of the log, as two memtables that lie over the store. It knows neither files nor threads.
//!
//! The store gets the writes later, in bulk. A *memtable* holds the net effect of a series of writes in memory. New
//! writes go to the active memtable, and to a queue from which the next sync takes them for the journal. To *freeze*
//! the active memtable is to close it, so that it can be written to the store.
//!
//! The frozen memtable stays until the next one is frozen, even when the store has its writes. Recent entries are
//! therefore always read from memory.
//!
//! Terms: store in `storage/directory/format.rs`; active in `storage/log/journaled_log/mod.rs`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::journal_group::{self, Write};
use super::memtable::Memtable;
use crate::error::LogError;
use crate::error::engine_error;
use crate::log::extent::{BatchBuilder, Extent};
use crate::log::{Log, MetaKey, Record, record};
use pilothouse_domain::state::LogPosition;

/// Most bytes of writes that wait for a sync. With more, the disk is considered failed.
const PENDING_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Values that are kept in memory, so that a read never waits for the store.
const VALUES: [MetaKey; 4] = [MetaKey::Header, MetaKey::Vote, MetaKey::Committed, MetaKey::Purged];

#[derive(Debug)]
pub(crate) struct Overlay {
    /// Which indexes the log contains, in the store and the memtables together.
    extent: Extent,
    /// The current value of each key of `VALUES` that has one.
    values: BTreeMap<MetaKey, Vec<u8>>,
    /// Writes since the last [`Overlay::freeze`].
    active: Memtable,
    /// The writes before the last freeze, which the store has or is about to get.
    frozen: Arc<Memtable>,
    /// The writes that wait for a sync.
    pending: Vec<Write>,
    pending_bytes: usize,
    /// How often entries were truncated or purged. A reader compares it to detect a removal during its read.
    removals: u64,
}

/// The writes that wait for a sync.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingWrites {
    /// Largest size that they can take in the journal.
    pub(crate) bytes: u64,
    /// Whether a vote or a truncation is among them: Raft makes no progress until it is durable.
    pub(crate) urgent: bool,
}

impl Overlay {
    /// Starts with a store that has all writes.
    pub(crate) fn new(store: &dyn Log) -> Result<Self, LogError> {
        let mut values = BTreeMap::new();
        for key in VALUES {
            if let Some(value) = store.load(key)? {
                values.insert(key, value);
            }
        }
        Ok(Self {
            extent: Extent {
                purged: store.purged(),
                last: store.last_index(),
                ..Extent::default()
            },
            values,
            active: Memtable::default(),
            frozen: Arc::default(),
            pending: Vec::new(),
            pending_bytes: 0,
            removals: 0,
        })
    }

    fn enqueue(&mut self, write: Write) {
        self.pending_bytes += write.encoded_bytes();
        self.pending.push(write);
    }

    pub(crate) fn append(&mut self, records: &[Record]) -> Result<(), LogError> {
        let extent = self.extent.after_append(records)?;
        if self.pending_bytes > PENDING_BYTES_MAX {
            let full = io::Error::new(io::ErrorKind::TimedOut, "the disk does not keep up with the writes");
            return Err(engine_error("append to the log")(full));
        }
        self.extent = extent;
        for record in records {
            self.active.append(record);
            self.enqueue(Write::Entry(record.clone()));
        }
        Ok(())
    }

    pub(crate) fn truncate_after(&mut self, index: Option<u64>) {
        let extent = self.extent.after_truncation(index);
        if extent != self.extent {
            let from = index.map_or(0, |index| index.saturating_add(1));
            self.extent = extent;
            self.removals += 1;
            self.active.remove_from(from);
            self.enqueue(Write::RemoveFrom(from));
        }
    }

    pub(crate) fn purge_to(&mut self, position: LogPosition) {
        let extent = self.extent.after_purge(position);
        if extent != self.extent {
            self.extent = extent;
            self.removals += 1;
            self.active.purge(position);
            self.values.insert(MetaKey::Purged, record::encode_position(position));
            self.enqueue(Write::Purge(position));
        }
    }

    pub(crate) fn save(&mut self, key: MetaKey, value: &[u8]) {
        self.values.insert(key, value.to_vec());
        self.active.save(key, value);
        self.enqueue(Write::Save(key, value.to_vec()));
    }

    pub(crate) fn pending(&self) -> Option<PendingWrites> {
        if self.pending.is_empty() {
            return None;
        }
        let with_vote = self.pending.iter().any(Write::is_vote);
        let urgent = with_vote || self.pending.iter().any(|write| matches!(write, Write::RemoveFrom(_)));
        let bytes = journal_group::bytes_max(self.pending_bytes, with_vote) as u64;
        Some(PendingWrites { bytes, urgent })
    }

    /// Empties the queue of writes that wait for a sync. The caller must write them to the journal.
    pub(crate) fn take_pending(&mut self) -> Vec<Write> {
        self.pending_bytes = 0;
        std::mem::take(&mut self.pending)
    }

    /// Freezes the active memtable, and returns it so that the caller writes it to the store. The store must already
    /// have the memtable that was frozen before.
    pub(crate) fn freeze(&mut self) -> Arc<Memtable> {
        self.frozen = Arc::new(std::mem::take(&mut self.active));
        Arc::clone(&self.frozen)
    }

    pub(crate) fn load(&self, key: MetaKey) -> Option<Vec<u8>> {
        self.values.get(&key).cloned()
    }

    pub(crate) const fn extent(&self) -> &Extent {
        &self.extent
    }

    pub(crate) const fn removals(&self) -> u64 {
        self.removals
    }

    /// Index from which on all entries are in memory; `u64::MAX` if the memtables have no entries.
    fn in_memory_from(&self) -> u64 {
        match (self.frozen.indexes(), self.active.indexes()) {
            // The active memtable continues the frozen one without a gap.
            (Some((first, beyond)), Some((next, _))) if first <= next && next <= beyond => first,
            (_, Some((first, _))) | (Some((first, _)), None) => first,
            (None, None) => u64::MAX,
        }
    }

    /// Adds the entries before `end` to the batch. If the next entry is only in the store, this adds nothing, and
    /// returns the range that the caller must read from the store first. `None` means that the batch is complete: it
    /// has reached `end` or its size limit.
    pub(crate) fn read(&self, batch: &mut BatchBuilder, end: u64) -> Result<Option<Range<u64>>, LogError> {
        let in_memory_from = self.in_memory_from();
        if batch.next() < end.min(in_memory_from) {
            return Ok(Some(batch.next()..end.min(in_memory_from)));
        }
        for index in batch.next()..end {
            let entry = self.active.entry(index).or_else(|| self.frozen.entry(index));
            let Some(bytes) = entry.cloned() else {
                return Err(LogError::Gap {
                    expected: index,
                    found: end,
                });
            };
            if !batch.push(Record { index, bytes })? {
                break;
            }
        }
        Ok(None)
    }
}
