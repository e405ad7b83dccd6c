//! The log that a controller uses: a write-ahead journal and memtables in front of a store.
//!
//! ```text
//! append, save, truncate, purge ──> memtable ──(sync)──> journal: one write, one fdatasync, then acknowledged
//!                                      └──(after seconds, or a full journal file)──> store, on its own thread
//! ```
//!
//! Writes only change memory, so they never wait for the disk, even while a sync hangs. A sync waits for the store only
//! when both journal files are full. The store records the last journal group that it has completely
//! ([`MetaKey::JournalStart`]); after a crash the later groups are replayed.

mod checkpoint;
pub(crate) mod journal;
pub(crate) mod journal_group;
pub(crate) mod memtable;
pub(crate) mod overlay;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use self::journal::{JOURNAL_BYTES_MAX, Journal};
use self::memtable::Memtable;
use self::overlay::Overlay;
use super::PURGE_STEP_ENTRIES;
use super::extent::BatchBuilder;
use super::flusher::IoMode;
use super::flusher::wait_for_thread;
use super::memory_log::check_sizes;
use super::record::damaged;
use super::{Log, MetaKey, Record};
use crate::error::LogError;
use crate::error::engine;
use crate::files::free_space::DISK_RESERVE_BYTES;
use crate::files::free_space::{FreeSpace, SyncDelay};
use pilothouse_domain::state::LogPosition;

/// Free space that votes and truncations leave. They may use the rest of the reserve: they are small, and Raft makes no
/// progress until they are durable.
const URGENT_RESERVE_BYTES: u64 = 4 * 1024 * 1024;
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long dropping the log waits for the store. The journal has everything that the store misses.
const STORE_STOP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct JournalSettings {
    /// Whether the store is written on its own thread.
    pub io_mode: IoMode,
    pub free_space: FreeSpace,
    pub sync_delay: SyncDelay,
    pub file_bytes_max: u64,
}

impl Default for JournalSettings {
    fn default() -> Self {
        let (free_space, sync_delay) = (FreeSpace::of_disk(), SyncDelay::none());
        Self {
            io_mode: IoMode::Threads,
            free_space,
            sync_delay,
            // Members have the same writes, and a majority should not move them to the store at the same moment.
            file_bytes_max: rand::random_range(JOURNAL_BYTES_MAX / 2..=JOURNAL_BYTES_MAX),
        }
    }
}

#[derive(Debug)]
pub struct JournaledLog {
    shared: Arc<Shared>,
    journal: Mutex<Journal>,
    sync_delay: SyncDelay,
    io_mode: IoMode,
    store_thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    store: Arc<dyn Log>,
    key: u64,
    free_space: FreeSpace,
    memory: Mutex<Memory>,
    /// Notified when `Memory::store` or `Memory::closed` changes.
    changed: Condvar,
}

#[derive(Debug)]
struct Memory {
    log: Overlay,
    store: StoreState,
    /// Whether a sync or the close waits for the store to become idle.
    store_is_awaited: bool,
    /// Set once the log accepts no more writes: the error that they return.
    closed: Option<LogError>,
}

#[derive(Debug)]
enum StoreState {
    /// The store has all writes except those of the active memtable.
    Idle,
    /// The frozen memtable is being written to the store.
    Busy,
    /// The disk has no space for the frozen memtable; the write is retried.
    DiskFull(LogError),
}

impl JournaledLog {
    /// Opens the journal in `directory` and replays the writes that the store lacks. After an orderly shutdown
    /// (`orderly`) there must be none.
    pub fn open(
        directory: &Path,
        store: Arc<dyn Log>,
        orderly: bool,
        settings: JournalSettings,
    ) -> Result<Self, LogError> {
        let JournalSettings {
            io_mode,
            free_space,
            sync_delay,
            file_bytes_max,
        } = settings;
        let JournalStart { group, key } = match store.load(MetaKey::JournalStart)? {
            Some(value) if orderly => JournalStart::decode(&value)?,
            Some(value) => Journal::check_complete(directory).and_then(|()| JournalStart::decode(&value))?,
            None if Journal::exists(directory) => {
                return Err(damaged("the log".into(), "its store has lost the start of the journal"));
            }
            None => {
                let first = JournalStart {
                    group: 0,
                    key: rand::random(),
                };
                store.save(MetaKey::JournalStart, &first.encode())?;
                store.sync()?;
                first
            }
        };
        let (journal, unstored) = Journal::open(directory, key, group, free_space.clone(), file_bytes_max)?;
        if orderly && !unstored.is_empty() {
            return Err(damaged(
                "the log".into(),
                "its store lacks writes that it had when it was closed",
            ));
        }
        let mut replayed = Memtable::default();
        unstored.iter().flatten().try_for_each(|write| replayed.replay(write))?;
        let shared = Shared {
            directory: directory.to_path_buf(),
            key,
            free_space,
            changed: Condvar::new(),
            memory: Mutex::new(Memory {
                log: Overlay::new(store.as_ref())?,
                store: StoreState::Idle,
                store_is_awaited: false,
                closed: None,
            }),
            store,
        };
        if !unstored.is_empty() {
            shared.write_to_store(&replayed, journal.last())?;
            shared.lock().log = Overlay::new(shared.store.as_ref())?;
        }
        while shared.store.purge_step()? {}
        Ok(Self {
            shared: Arc::new(shared),
            journal: Mutex::new(journal),
            sync_delay,
            io_mode,
            store_thread: Mutex::default(),
        })
    }

    /// Writes everything to the store, so that it is complete without the journal, and closes the log. After an error
    /// the journal still has all acknowledged writes.
    pub fn close(&self) -> Result<(), LogError> {
        self.sync()?;
        let mut journal = self.journal.lock();
        self.shared.wait_for_store(false)?;
        let (writes, last_table) = {
            let mut memory = self.shared.lock();
            memory.closed = Some(LogError::Stopped);
            (memory.log.take_pending(), memory.log.freeze())
        };
        // The store must never be ahead of the journal: after a crash, a replay would not fit.
        journal.write(&writes)?;
        self.shared.write_to_store(&last_table, journal.last())
    }

    /// Writes the pending writes to the journal. After a switch of its files, the store gets the memtable.
    fn write_group(&self, journal: &mut Journal) -> Result<(), LogError> {
        let (writes, frozen) = {
            let mut memory = self.shared.lock();
            let writes = memory.log.take_pending();
            let frozen = journal.has_switched().then(|| memory.log.freeze());
            if frozen.is_some() {
                memory.store = StoreState::Busy;
            }
            (writes, frozen)
        };
        self.sync_delay.wait();
        journal.write(&writes).map_err(|error| self.shared.fail(error))?;
        // Only now: the frozen memtable includes this group, and the store must never be ahead of the journal.
        frozen
            .map_or(Ok(()), |table| self.flush(table, journal.last()))
            .map_err(|error| self.shared.fail(error))
    }

    /// Writes a memtable to the store, which then has all groups up to `group`.
    fn flush(&self, table: Arc<Memtable>, group: u64) -> Result<(), LogError> {
        if self.io_mode == IoMode::Inline {
            let result = self.shared.write_to_store(&table, group);
            self.shared.flushed(result.clone());
            return result;
        }
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name("log store".into());
        let thread = thread.spawn(move || shared.flush_with_retry(&table, group));
        let thread = thread.map_err(engine("start a thread for the log"))?;
        *self.store_thread.lock() = Some(thread);
        Ok(())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// Closes the log after a failure. All later writes return the same error.
    fn fail(&self, error: LogError) -> LogError {
        self.lock().closed.get_or_insert_with(|| error.clone());
        self.changed.notify_all();
        error
    }

    /// Waits until the store is idle. If `urgent`, returns at once whether it is.
    fn wait_for_store(&self, urgent: bool) -> Result<bool, LogError> {
        let mut memory = self.lock();
        loop {
            match (&memory.closed, &memory.store) {
                (Some(error), _) => return Err(error.clone()),
                (None, StoreState::Idle) => return Ok(true),
                (None, _) if urgent => return Ok(false),
                (None, StoreState::DiskFull(error)) => return Err(error.clone()),
                (None, StoreState::Busy) => memory.store_is_awaited = true,
            }
            self.changed.wait(&mut memory);
        }
    }

    fn write_to_store(&self, table: &Memtable, group: u64) -> Result<(), LogError> {
        let free_bytes = self
            .free_space
            .free_bytes(&self.directory)
            .map_err(engine("determine the free space"))?;
        let needed_bytes = DISK_RESERVE_BYTES.saturating_add(table.entry_bytes());
        if free_bytes < needed_bytes {
            return Err(LogError::DiskFull {
                free_bytes,
                needed_bytes,
            });
        }
        table.write_to(self.store.as_ref())?;
        self.store
            .save(MetaKey::JournalStart, &JournalStart { group, key: self.key }.encode())?;
        self.store.sync()
    }

    fn flushed(&self, result: Result<(), LogError>) {
        let mut memory = self.lock();
        memory.store_is_awaited = false;
        match result {
            Ok(()) => memory.store = StoreState::Idle,
            Err(error) => {
                memory.closed.get_or_insert(error);
            }
        }
        self.changed.notify_all();
    }

    /// Frees the space of purged entries: of at least `written` ones, so that their number does not grow, and of more
    /// until the store is needed. To free all that a snapshot covers takes seconds, and a sync that long counts as a
    /// hung disk.
    fn purge(&self, written: u64) -> Result<(), LogError> {
        let is_needed = |memory: &Memory| memory.store_is_awaited || memory.closed.is_some();
        let mut removed = 0;
        while (removed < written || !is_needed(&self.lock())) && self.store.purge_step()? {
            removed += PURGE_STEP_ENTRIES;
        }
        Ok(())
    }

    /// Writes a memtable to the store, retrying while the disk is full, and then frees the space of purged entries.
    fn flush_with_retry(&self, table: &Memtable, group: u64) {
        let purge = |()| self.purge(table.entry_count());
        loop {
            match self.write_to_store(table, group).and_then(purge) {
                Err(full @ LogError::DiskFull { .. }) => {
                    tracing::warn!(%full, "cannot move the journal to the log store; retrying until the disk has space");
                    let mut memory = self.lock();
                    memory.store = StoreState::DiskFull(full);
                    self.changed.notify_all();
                    let open = |memory: &mut Memory| memory.closed.is_none();
                    self.changed.wait_while_for(&mut memory, open, DISK_FULL_RETRY_INTERVAL);
                    if memory.closed.is_some() {
                        return;
                    }
                    memory.store = StoreState::Busy;
                }
                result => return self.flushed(result),
            }
        }
    }

    /// Reads a consistent range; `None` if entries were removed meanwhile, and the caller must retry.
    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Option<Vec<Record>>, LogError> {
        let (wanted, removals) = {
            let memory = self.lock();
            (memory.log.extent().clamp(start, end), memory.log.removals())
        };
        let mut batch = BatchBuilder::new(wanted.start, bytes_max);
        loop {
            let stored = {
                let memory = self.lock();
                if memory.log.removals() != removals {
                    return Ok(None);
                }
                memory.log.read(&mut batch, wanted.end)?
            };
            let Some(stored) = stored else {
                return Ok(Some(batch.finish()));
            };
            let read = self.store.range(stored.start, stored.end, batch.bytes_left());
            if self.lock().log.removals() != removals {
                return Ok(None);
            }
            let records = read?;
            if records.is_empty() {
                return Err(LogError::Gap {
                    expected: stored.start,
                    found: stored.end,
                });
            }
            for record in records {
                if !batch.push(record)? {
                    return Ok(Some(batch.finish()));
                }
            }
        }
    }
}

impl Log for JournaledLog {
    fn load(&self, key: MetaKey) -> Result<Option<Vec<u8>>, LogError> {
        Ok(self.shared.lock().log.load(key))
    }

    fn save(&self, key: MetaKey, value: &[u8]) -> Result<(), LogError> {
        self.shared.lock().writable()?.save(key, value);
        Ok(())
    }

    fn append(&self, records: &[Record]) -> Result<(), LogError> {
        check_sizes(records)?;
        self.shared.lock().writable()?.append(records)
    }

    fn truncate_after(&self, index: Option<u64>) -> Result<(), LogError> {
        self.shared.lock().writable()?.truncate_after(index);
        Ok(())
    }

    fn purge_to(&self, position: LogPosition) -> Result<(), LogError> {
        self.shared.lock().writable()?.purge_to(position);
        Ok(())
    }

    /// Nothing to do: the store purges after each memtable.
    fn purge_step(&self) -> Result<bool, LogError> {
        Ok(false)
    }

    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Record>, LogError> {
        loop {
            if let Some(records) = self.shared.range(start, end, bytes_max)? {
                return Ok(records);
            }
        }
    }

    fn last_index(&self) -> Option<u64> {
        self.shared.lock().log.extent().last
    }

    fn purged(&self) -> Option<LogPosition> {
        self.shared.lock().log.extent().purged
    }

    fn sync(&self) -> Result<(), LogError> {
        let mut journal = self.journal.lock();
        let Some(pending) = self.shared.lock().writable()?.pending() else {
            return Ok(());
        };
        if !journal.fits(pending.bytes) && self.shared.wait_for_store(pending.urgent)? {
            journal.switch_file()?;
        }
        // The store needs about as much space as its missing writes take in the journal.
        let unstored_bytes = journal.unstored_bytes(matches!(self.shared.lock().store, StoreState::Idle));
        let kept_free = if pending.urgent {
            URGENT_RESERVE_BYTES
        } else {
            DISK_RESERVE_BYTES + unstored_bytes
        };
        journal.reserve(pending.bytes, kept_free)?;
        self.write_group(&mut journal)
    }

    fn checkpoint(&self) -> bool {
        self.checkpoint_if_due().unwrap_or_else(|error| {
            // The next write reports it.
            self.shared.fail(error);
            false
        })
    }

    fn mark(&self) {
        // Without the lock, which syncs need.
        let write = self.journal.lock().mark();
        write.into_iter().for_each(|write| write());
    }
}

impl Memory {
    fn writable(&mut self) -> Result<&mut Overlay, LogError> {
        self.closed.clone().map_or(Ok(&mut self.log), Err)
    }
}

impl Drop for JournaledLog {
    /// Waits a limited time for the store: the journal has all acknowledged writes.
    fn drop(&mut self) {
        self.shared.fail(LogError::Stopped);
        if let Some(thread) = self.store_thread.get_mut().take() {
            wait_for_thread(&thread, STORE_STOP_TIMEOUT);
        }
    }
}

/// Moves the journal into its store, up to the first damage.
pub(crate) fn salvage(directory: &Path, store: &dyn Log) -> Result<(), LogError> {
    let Some(start) = store.load(MetaKey::JournalStart)? else {
        return Ok(());
    };
    let (JournalStart { group, key }, mut replayed) = (JournalStart::decode(&start)?, Memtable::default());
    let writes = Journal::valid_prefix(directory, key, group);
    writes.iter().try_for_each(|write| replayed.replay(write))?;
    replayed.write_to(store)
}

/// The value of [`MetaKey::JournalStart`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct JournalStart {
    /// The last group that is completely in the store.
    group: u64,
    /// The key of all groups, see [`super::journal_group`].
    key: u64,
}

impl JournalStart {
    fn encode(self) -> Vec<u8> {
        [self.group.to_be_bytes(), self.key.to_be_bytes()].concat()
    }

    fn decode(value: &[u8]) -> Result<Self, LogError> {
        let parsed = value.split_first_chunk().and_then(|(group, key)| {
            Some(Self {
                group: u64::from_be_bytes(*group),
                key: u64::from_be_bytes(key.try_into().ok()?),
            })
        });
        parsed.ok_or_else(|| damaged(MetaKey::JournalStart.to_string(), "its length is wrong"))
    }
}

#[cfg(test)]
mod tests;
