//! The log that a controller uses. It is a write-ahead journal and memtables in front of a store, which is sled. The
//! *active* memtable takes new writes, and is *frozen* to go to the store.
//!
//! ```text
//! append, save, truncate, purge ──> memtable ──(sync)──> journal: one write, one fdatasync, then acknowledged
//!                                      └──(after seconds, or a full journal file)──> store, on its own thread
//! ```
//!
//! Writes only change memory, so they never wait for the disk, even while a sync hangs. A sync waits for the store only
//! when both journal files are full. The store records the last group (see `journal`) that it has completely
//! ([`MetaKey::JournalStart`]); after a crash the later groups are replayed.

mod checkpoint;
pub(crate) mod journal;
pub(crate) mod journal_group;
pub(crate) mod memtable;
pub(crate) mod overlay;
mod start;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use self::journal::{JOURNAL_BYTES_MAX, Journal};
use self::memtable::Memtable;
use self::overlay::Overlay;
use self::start::JournalStart;
use super::PURGE_STEP_ENTRIES;
use super::extent::BatchBuilder;
use super::flusher::IoMode;
use super::flusher::wait_for_thread;
use super::memory_log::check_sizes;
use super::record::damaged;
use super::{Log, MetaKey, Record};
use crate::error::LogError;
use crate::error::engine_error;
use crate::files::free_space::DISK_RESERVE_BYTES;
use crate::files::free_space::{FreeSpace, SyncDelay};
use pilothouse_domain::state::LogPosition;

/// The free space that votes and truncations must leave. They may use the rest of the disk's reserve, because they are
/// small, and Raft makes no progress until they are durable.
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
    /// The size above which the journal switches to its other file.
    pub file_bytes_max: u64,
}

impl Default for JournalSettings {
    fn default() -> Self {
        Self {
            io_mode: IoMode::Threads,
            free_space: FreeSpace::of_disk(),
            sync_delay: SyncDelay::none(),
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

/// What the log shares with the thread that writes to the store.
#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    store: Arc<dyn Log>,
    /// The key of all journal groups, see [`journal_group`].
    key: u64,
    free_space: FreeSpace,
    memory: Mutex<Memory>,
    /// Notified when `Memory::store` or `Memory::closed` changes.
    changed: Condvar,
}

/// The part of the log that is in memory. Its lock is never held during a disk operation.
#[derive(Debug)]
struct Memory {
    log: Overlay,
    store: StoreState,
    /// Whether a sync or the close waits for the store to become idle.
    store_is_awaited: bool,
    /// Once the log accepts no more writes, this is the error that they return.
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
    /// Opens the journal in `directory`, replays the writes that the store lacks, and frees the space of purged
    /// entries. `orderly` says that the last shutdown was orderly, in which case the store must lack no write.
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
        let JournalStart { group, key } = JournalStart::load_or_create(directory, store.as_ref(), orderly)?;
        let (journal, unstored) = Journal::open(directory, key, group, free_space.clone(), file_bytes_max)?;
        if orderly && !unstored.is_empty() {
            return Err(damaged(
                "the log".into(),
                "its store lacks writes that it had when it was closed",
            ));
        }
        let mut replayed = Memtable::default();
        for write in unstored.iter().flatten() {
            replayed.replay(write)?;
        }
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
            shared.write_to_store(&replayed, journal.last_group())?;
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
        self.shared.wait_for_store()?;
        let mut memory = self.shared.lock();
        memory.closed = Some(LogError::Stopped);
        let writes = memory.log.take_pending();
        let last_table = memory.log.freeze();
        drop(memory);
        // The store must never be ahead of the journal, because a replay after a crash would not fit.
        journal.write(&writes)?;
        self.shared.write_to_store(&last_table, journal.last_group())
    }

    /// Writes the pending writes to the journal. If the journal has just switched its files, this also moves the
    /// memtable to the store.
    fn write_group(&self, journal: &mut Journal) -> Result<(), LogError> {
        let mut memory = self.shared.lock();
        let writes = memory.log.take_pending();
        let mut frozen = None;
        if journal.has_switched() {
            frozen = Some(memory.log.freeze());
            memory.store = StoreState::Busy;
        }
        drop(memory);
        self.sync_delay.wait();
        journal.write(&writes).map_err(|error| self.shared.close_with(error))?;
        // The frozen memtable includes this group, and the store must never be ahead of the journal. So the store gets
        // the memtable only now.
        if let Some(table) = frozen {
            self.flush(table, journal.last_group())
                .map_err(|error| self.shared.close_with(error))?;
        }
        Ok(())
    }

    /// Writes a memtable to the store, which then has all groups up to `group`.
    fn flush(&self, table: Arc<Memtable>, group: u64) -> Result<(), LogError> {
        if self.io_mode == IoMode::Inline {
            let result = self.shared.write_to_store(&table, group);
            self.shared.finish_flush(result.clone());
            return result;
        }
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name("log store".into());
        let thread = thread.spawn(move || shared.flush_with_retry(&table, group));
        let thread = thread.map_err(engine_error("start a thread for the log"))?;
        *self.store_thread.lock() = Some(thread);
        Ok(())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// Closes the log, so that later writes return `error` or an earlier one, and wakes the threads that wait.
    fn close_with(&self, error: LogError) -> LogError {
        self.lock().closed.get_or_insert_with(|| error.clone());
        self.changed.notify_all();
        error
    }

    /// Returns whether the store is idle, without waiting for it.
    fn is_store_idle(&self) -> Result<bool, LogError> {
        let memory = self.lock();
        match &memory.closed {
            Some(error) => Err(error.clone()),
            None => Ok(matches!(memory.store, StoreState::Idle)),
        }
    }

    /// Waits until the store is idle. Fails if the log is closed, or if the store has no space.
    fn wait_for_store(&self) -> Result<(), LogError> {
        let mut memory = self.lock();
        loop {
            if let Some(error) = &memory.closed {
                return Err(error.clone());
            }
            match &memory.store {
                StoreState::Idle => return Ok(()),
                StoreState::DiskFull(error) => return Err(error.clone()),
                StoreState::Busy => memory.store_is_awaited = true,
            }
            self.changed.wait(&mut memory);
        }
    }

    /// Writes a memtable to the store, records that the store now has all groups up to `group`, and syncs it.
    fn write_to_store(&self, table: &Memtable, group: u64) -> Result<(), LogError> {
        let free_bytes = self
            .free_space
            .free_bytes(&self.directory)
            .map_err(engine_error("determine the free space"))?;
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

    fn finish_flush(&self, result: Result<(), LogError>) {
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

    /// Frees the space of purged entries. It removes at least as many entries as were just `written`, so that the store
    /// does not grow. Then it goes on only until the store is needed. Freeing all that a snapshot covers takes seconds,
    /// and a sync that waits so long counts as a hung disk.
    fn purge(&self, written: u64) -> Result<(), LogError> {
        let mut removed = 0;
        while (removed < written || !self.lock().needs_store()) && self.store.purge_step()? {
            removed += PURGE_STEP_ENTRIES;
        }
        Ok(())
    }

    /// Writes a memtable to the store, retrying while the disk is full, and then frees the space of purged entries.
    fn flush_with_retry(&self, table: &Memtable, group: u64) {
        loop {
            let result = self
                .write_to_store(table, group)
                .and_then(|()| self.purge(table.entry_count()));
            match result {
                Err(full @ LogError::DiskFull { .. }) => {
                    tracing::warn!(%full, "cannot move the journal to the log store; retrying until the disk has space");
                    let mut memory = self.lock();
                    memory.store = StoreState::DiskFull(full);
                    self.changed.notify_all();
                    self.changed.wait_while_for(
                        &mut memory,
                        |memory| memory.closed.is_none(),
                        DISK_FULL_RETRY_INTERVAL,
                    );
                    if memory.closed.is_some() {
                        return;
                    }
                    memory.store = StoreState::Busy;
                }
                result => return self.finish_flush(result),
            }
        }
    }

    /// Reads a consistent range, from the store and then from memory. Returns `None` if entries were removed during the
    /// read, in which case the caller must retry.
    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Option<Vec<Record>>, LogError> {
        let memory = self.lock();
        let wanted = memory.log.extent().clamp(start, end);
        let removals = memory.log.removals();
        drop(memory);
        let mut batch = BatchBuilder::new(wanted.start, bytes_max);
        loop {
            let only_in_store = {
                let memory = self.lock();
                if memory.log.removals() != removals {
                    return Ok(None);
                }
                memory.log.read(&mut batch, wanted.end)?
            };
            let Some(only_in_store) = only_in_store else {
                return Ok(Some(batch.finish()));
            };
            let read = self
                .store
                .range(only_in_store.start, only_in_store.end, batch.bytes_left());
            if self.lock().log.removals() != removals {
                return Ok(None);
            }
            let records = read?;
            if records.is_empty() {
                return Err(LogError::Gap {
                    expected: only_in_store.start,
                    found: only_in_store.end,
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

    /// There is nothing to do here, because the store purges after each memtable.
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
        if !journal.fits(pending.bytes) {
            if !pending.urgent {
                self.shared.wait_for_store()?;
                journal.switch_file()?;
            } else if self.shared.is_store_idle()? {
                // An urgent write never waits for the store. If the store is busy, the active file grows instead.
                journal.switch_file()?;
            }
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
        match self.checkpoint_if_due() {
            Ok(writes_wait) => writes_wait,
            Err(error) => {
                // The next write reports the error.
                self.shared.close_with(error);
                false
            }
        }
    }

    fn mark(&self) {
        let update = self.journal.lock().take_mark_update();
        // The file is written without the journal's lock, which syncs need.
        if let Some(update) = update {
            update.write();
        }
    }
}

impl Memory {
    fn writable(&mut self) -> Result<&mut Overlay, LogError> {
        match &self.closed {
            Some(error) => Err(error.clone()),
            None => Ok(&mut self.log),
        }
    }

    /// Whether a sync or the close needs the store's thread to finish.
    fn needs_store(&self) -> bool {
        self.store_is_awaited || self.closed.is_some()
    }
}

impl Drop for JournaledLog {
    /// Closes the log, and waits only a limited time for the store, because the journal has all acknowledged writes.
    fn drop(&mut self) {
        self.shared.close_with(LogError::Stopped);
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
    let JournalStart { group, key } = JournalStart::decode(&start)?;
    let mut replayed = Memtable::default();
    for write in Journal::valid_prefix(directory, key, group) {
        replayed.replay(&write)?;
    }
    replayed.write_to(store)
}

#[cfg(test)]
mod tests;
