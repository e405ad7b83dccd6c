//! An in-memory log for simulations and tests, on a disk that can be slow, hung or full. It tracks which writes were
//! synced: [`MemoryLog::after_crash`] and [`MemoryLog::cut_power`] return what is left after a power cut.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use bytes::Bytes;

use super::ENTRY_BYTES_MAX;
use super::extent::{BatchBuilder, Extent};
use super::{Log, MetaKey, Record};
use crate::error::LogError;
use pilothouse_domain::state::LogPosition;

/// Behaviour of the simulated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MemoryDisk {
    /// Syncs return at once.
    #[default]
    Ready,
    /// Syncs take this long.
    Slow(Duration),
    /// Syncs hang until the behaviour is changed.
    Hung,
    /// Syncs fail with `LogError::DiskFull`, and their writes stay unsynced.
    Full,
    /// The power was cut: syncs fail for ever.
    PoweredOff,
}

#[derive(Debug, Default)]
pub struct MemoryLog {
    inner: Mutex<Inner>,
    /// Notified when `Inner::disk` is set, to wake a slow or hung sync.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Inner {
    /// What readers get: `synced` with the `pending` writes applied.
    current: Content,
    synced: Content,
    /// Writes since the last sync.
    pending: Vec<Write>,
    disk: MemoryDisk,
}

#[derive(Debug, Clone, Default)]
struct Content {
    extent: Extent,
    meta: BTreeMap<MetaKey, Vec<u8>>,
    entries: BTreeMap<u64, Bytes>,
}

/// One change of the log. An `Extent` says which indexes the log contains after the change.
#[derive(Debug, Clone)]
enum Write {
    Meta(MetaKey, Vec<u8>),
    Append(Extent, Vec<Record>),
    Truncate(Extent),
    Purge(Extent),
}

impl MemoryLog {
    pub fn new() -> Self {
        Self::default()
    }

    /// The log as it would be after a power cut now: everything up to the last sync.
    #[must_use]
    pub fn after_crash(&self) -> Self {
        Self::with_content(self.lock().synced.clone())
    }

    /// Cuts the power. Returns what is left: everything up to the last sync, and the first `kept` writes after it,
    /// which the disk had already written. All later syncs of this log fail.
    pub fn cut_power(&self, kept: usize) -> Self {
        let mut inner = self.lock();
        let mut left = inner.synced.clone();
        for write in inner.pending.iter().take(kept) {
            left.apply(write);
        }
        inner.disk = MemoryDisk::PoweredOff;
        self.changed.notify_all();
        Self::with_content(left)
    }

    /// Changes the behaviour of the disk. Has no effect after [`MemoryLog::cut_power`].
    pub fn set_disk(&self, disk: MemoryDisk) {
        let mut inner = self.lock();
        if inner.disk != MemoryDisk::PoweredOff {
            inner.disk = disk;
        }
        self.changed.notify_all();
    }

    pub fn unsynced_writes(&self) -> usize {
        self.lock().pending.len()
    }

    fn with_content(content: Content) -> Self {
        let inner = Inner {
            current: content.clone(),
            synced: content,
            ..Inner::default()
        };
        Self {
            inner: Mutex::new(inner),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn write(&mut self, write: Write) {
        self.current.apply(&write);
        self.pending.push(write);
    }
}

impl Content {
    fn apply(&mut self, write: &Write) {
        match write {
            Write::Meta(key, value) => {
                self.meta.insert(*key, value.clone());
            }
            Write::Append(extent, records) => {
                self.extent = *extent;
                self.entries
                    .extend(records.iter().map(|record| (record.index, record.bytes.clone())));
            }
            Write::Truncate(extent) => {
                self.extent = *extent;
                let kept = extent.last.map_or(extent.first(), |last| last.saturating_add(1));
                self.entries.split_off(&kept);
            }
            Write::Purge(extent) => {
                self.extent = Extent {
                    stored_from: extent.first(),
                    ..*extent
                };
                self.entries = self.entries.split_off(&extent.first());
            }
        }
    }
}

impl Log for MemoryLog {
    fn load(&self, key: MetaKey) -> Result<Option<Vec<u8>>, LogError> {
        Ok(self.lock().current.meta.get(&key).cloned())
    }

    fn save(&self, key: MetaKey, value: &[u8]) -> Result<(), LogError> {
        self.lock().write(Write::Meta(key, value.to_vec()));
        Ok(())
    }

    fn append(&self, records: &[Record]) -> Result<(), LogError> {
        check_sizes(records)?;
        let mut inner = self.lock();
        let extent = inner.current.extent.after_append(records)?;
        inner.write(Write::Append(extent, records.to_vec()));
        Ok(())
    }

    fn truncate_after(&self, index: Option<u64>) -> Result<(), LogError> {
        let mut inner = self.lock();
        let extent = inner.current.extent.after_truncation(index);
        inner.write(Write::Truncate(extent));
        Ok(())
    }

    fn purge_to(&self, position: LogPosition) -> Result<(), LogError> {
        let mut inner = self.lock();
        let extent = inner.current.extent.after_purge(position);
        inner.write(Write::Purge(extent));
        Ok(())
    }

    /// There is nothing to do here, because `purge_to` removes the entries at once.
    fn purge_step(&self) -> Result<bool, LogError> {
        Ok(false)
    }

    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Record>, LogError> {
        let inner = self.lock();
        let wanted = inner.current.extent.clamp(start, end);
        let mut batch = BatchBuilder::new(wanted.start, bytes_max);
        for (index, bytes) in inner.current.entries.range(wanted) {
            if !batch.push(Record {
                index: *index,
                bytes: bytes.clone(),
            })? {
                break;
            }
        }
        Ok(batch.finish())
    }

    fn last_index(&self) -> Option<u64> {
        self.lock().current.extent.last
    }

    fn purged(&self) -> Option<LogPosition> {
        self.lock().current.extent.purged
    }

    fn sync(&self) -> Result<(), LogError> {
        let mut inner = self.lock();
        // The sync does not cover writes that arrive while it runs.
        let covered = inner.pending.len();
        if let MemoryDisk::Slow(delay) = inner.disk {
            self.changed
                .wait_while_for(&mut inner, |inner| matches!(inner.disk, MemoryDisk::Slow(_)), delay);
        }
        self.changed
            .wait_while(&mut inner, |inner| inner.disk == MemoryDisk::Hung);
        match inner.disk {
            MemoryDisk::PoweredOff => return Err(LogError::Stopped),
            MemoryDisk::Full => {
                return Err(LogError::DiskFull {
                    free_bytes: 0,
                    needed_bytes: 1,
                });
            }
            MemoryDisk::Ready | MemoryDisk::Slow(_) | MemoryDisk::Hung => {}
        }
        let inner = &mut *inner;
        for write in inner.pending.drain(..covered) {
            inner.synced.apply(&write);
        }
        Ok(())
    }
}

/// Rejects entries over [`ENTRY_BYTES_MAX`], before anything is written.
pub(crate) fn check_sizes(records: &[Record]) -> Result<(), LogError> {
    match records.iter().find(|record| record.bytes.len() > ENTRY_BYTES_MAX) {
        Some(Record { index, bytes }) => Err(LogError::TooLarge {
            index: *index,
            bytes: bytes.len(),
            limit: ENTRY_BYTES_MAX,
        }),
        None => Ok(()),
    }
}
