//! Random power cuts compared with a model, and which operations wait for which.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Instant;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::log::memory_log::MemoryLog;

/// Deadline for operations that should take no time.
const SOON: Duration = Duration::from_secs(10);
/// Small, so that the journal switches files often.
const FILE_BYTES_MAX: u64 = 16 * 1024;
/// A disk loses or keeps a sector as a whole.
const SECTOR_BYTES: usize = 512;

/// A store that fails after a number of writes. Those before it are durable, as after a crash in between.
#[derive(Debug)]
struct Failing {
    inner: MemoryLog,
    writes_left: AtomicU64,
    /// Steps until all purged entries are removed.
    purge_steps_left: AtomicU64,
}

impl Failing {
    fn new(inner: MemoryLog) -> Self {
        Self {
            inner,
            writes_left: u64::MAX.into(),
            purge_steps_left: 0.into(),
        }
    }

    fn write(&self, write: impl FnOnce(&MemoryLog) -> Result<(), LogError>) -> Result<(), LogError> {
        let left = self.writes_left.load(Ordering::Relaxed);
        self.writes_left.store(left.saturating_sub(1), Ordering::Relaxed);
        if left == 0 {
            return Err(LogError::Stopped);
        }
        write(&self.inner)?;
        if left < u64::MAX / 2 { self.inner.sync() } else { Ok(()) }
    }
}

impl Log for Failing {
    fn load(&self, key: MetaKey) -> Result<Option<Vec<u8>>, LogError> {
        self.inner.load(key)
    }

    fn save(&self, key: MetaKey, value: &[u8]) -> Result<(), LogError> {
        self.write(|inner| inner.save(key, value))
    }

    fn append(&self, records: &[Record]) -> Result<(), LogError> {
        self.write(|inner| inner.append(records))
    }

    fn truncate_after(&self, index: Option<u64>) -> Result<(), LogError> {
        self.write(|inner| inner.truncate_after(index))
    }

    fn purge_to(&self, position: LogPosition) -> Result<(), LogError> {
        self.write(|inner| inner.purge_to(position))
    }

    fn purge_step(&self) -> Result<bool, LogError> {
        let step = |left: u64| left.checked_sub(1);
        Ok(self
            .purge_steps_left
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, step)
            .is_ok())
    }

    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Record>, LogError> {
        self.inner.range(start, end, bytes_max)
    }

    fn last_index(&self) -> Option<u64> {
        self.inner.last_index()
    }

    fn purged(&self) -> Option<LogPosition> {
        self.inner.purged()
    }

    fn sync(&self) -> Result<(), LogError> {
        self.write(Log::sync)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Content {
    entries: BTreeMap<u64, Bytes>,
    purged: Option<u64>,
    vote: Option<Vec<u8>>,
}

impl Content {
    fn of(log: &dyn Log) -> Self {
        let records = log.range(0, u64::MAX, usize::MAX).unwrap();
        Self {
            entries: records.into_iter().map(|record| (record.index, record.bytes)).collect(),
            purged: log.purged().map(|position| position.index),
            vote: log.load(MetaKey::Vote).unwrap(),
        }
    }

    fn next(&self) -> u64 {
        self.entries
            .keys()
            .last()
            .copied()
            .max(self.purged)
            .map_or(0, |last| last + 1)
    }
}

/// A log, its store, and their expected content.
struct Trial {
    folder: tempfile::TempDir,
    random: StdRng,
    store: Arc<Failing>,
    log: JournaledLog,
    current: Content,
    synced: Content,
}

fn open(folder: &Path, store: &Arc<Failing>, io_mode: IoMode) -> JournaledLog {
    let settings = JournalSettings {
        io_mode,
        file_bytes_max: FILE_BYTES_MAX,
        ..JournalSettings::default()
    };
    JournaledLog::open(folder, Arc::clone(store) as _, false, settings).unwrap()
}

fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = ["journal-0", "journal-1"].map(|name| folder.join(name));
    paths
        .into_iter()
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

impl Trial {
    fn new(seed: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Failing::new(MemoryLog::new()));
        let log = open(folder.path(), &store, IoMode::Inline);
        let random = StdRng::seed_from_u64(seed);
        Self {
            folder,
            random,
            store,
            log,
            current: Content::default(),
            synced: Content::default(),
        }
    }

    fn write(&mut self) {
        let next = self.current.next();
        match self.random.random_range(0..10) {
            0..6 => {
                let count = self.random.random_range(1..5);
                let records: Vec<_> = (next..next + count)
                    .map(|index| {
                        let content = vec![self.random.random::<u8>(); self.random.random_range(0..1500)];
                        Record {
                            index,
                            bytes: content.into(),
                        }
                    })
                    .collect();
                self.log.append(&records).unwrap();
                self.current
                    .entries
                    .extend(records.into_iter().map(|record| (record.index, record.bytes)));
            }
            6 => {
                let after = next.checked_sub(self.random.random_range(1..8));
                self.log.truncate_after(after).unwrap();
                self.current.entries.split_off(&after.map_or(0, |after| after + 1));
            }
            7 => {
                // May be behind the end, as after installing a snapshot of another controller.
                let index = (next + 3).saturating_sub(self.random.random_range(1..30));
                if self.current.purged < Some(index) {
                    self.log.purge_to(LogPosition { term: 1, index }).unwrap();
                    self.current.purged = Some(index);
                    self.current.entries = self.current.entries.split_off(&(index + 1));
                }
            }
            _ => {
                let vote = vec![self.random.random::<u8>(); 9];
                self.log.save(MetaKey::Vote, &vote).unwrap();
                self.current.vote = Some(vote);
            }
        }
    }

    fn sync(&mut self) {
        self.log.sync().unwrap();
        self.synced = self.current.clone();
    }

    fn checkpoint(&mut self) {
        if self.log.checkpoint() {
            while self.log.checkpoint() {}
            self.synced = self.current.clone();
            assert_eq!(Content::of(&self.store.inner.after_crash()), self.synced);
        }
    }

    /// Reopens the log after a power cut that left `store` and these files.
    fn restart(&mut self, store: MemoryLog, left: &[(PathBuf, Vec<u8>)]) -> Content {
        for (path, content) in left {
            fs::write(path, content).unwrap();
        }
        self.store = Arc::new(Failing::new(store));
        self.log = open(self.folder.path(), &self.store, IoMode::Inline);
        let found = Content::of(&self.log);
        (self.current, self.synced) = (found.clone(), found.clone());
        found
    }

    /// Cuts the power between two syncs.
    fn cut_between_syncs(&mut self) {
        let expected = self.synced.clone();
        let left = files(self.folder.path());
        assert_eq!(self.restart(self.store.inner.after_crash(), &left), expected);
    }

    /// Cuts the power during a write to the journal: each sector has its old or its new content.
    fn cut_during_a_sync(&mut self) {
        let (store, before) = (self.store.inner.after_crash(), files(self.folder.path()));
        self.log.sync().unwrap();
        let mut torn = files(self.folder.path());
        for ((_, after), (_, before)) in torn.iter_mut().zip(&before) {
            // The journal syncs a grown file before it uses the new part.
            for (place, old) in before.chunks(SECTOR_BYTES).enumerate() {
                if self.random.random_bool(0.5) {
                    after[place * SECTOR_BYTES..][..old.len()].copy_from_slice(old);
                }
            }
        }
        let (synced, current) = (self.synced.clone(), self.current.clone());
        let found = self.restart(store, &torn);
        assert!(
            found == synced || found == current,
            "{found:?}\nis neither\n{synced:?}\nnor\n{current:?}"
        );
    }

    /// Cuts the power while a memtable is written to the store.
    fn cut_while_storing(&mut self) {
        let writes_left = self.random.random_range(0..12);
        self.store.writes_left.store(writes_left, Ordering::Relaxed);
        // Large enough to switch journal files, which starts a write to the store.
        let record = Record {
            index: self.current.next(),
            bytes: vec![7; 16 * 1024].into(),
        };
        self.log.append(std::slice::from_ref(&record)).unwrap();
        self.current.entries.insert(record.index, record.bytes);
        let _ = self.log.sync();
        let expected = self.current.clone();
        let left = files(self.folder.path());
        assert_eq!(self.restart(self.store.inner.after_crash(), &left), expected);
    }
}

#[test]
fn a_power_cut_loses_no_synced_write_and_tears_none() {
    let first: u64 = rand::random();
    for seed in (0..30).map(|number| first.wrapping_add(number)) {
        println!("seed {seed}");
        let mut trial = Trial::new(seed);
        for _ in 0..120 {
            match trial.random.random_range(0..20) {
                0..12 => trial.write(),
                12..15 => trial.sync(),
                15..17 => trial.checkpoint(),
                17 => trial.cut_between_syncs(),
                18 => trial.cut_during_a_sync(),
                _ => trial.cut_while_storing(),
            }
            assert_eq!(Content::of(&trial.log), trial.current);
        }
        trial.log.close().unwrap();
        assert_eq!(
            Content::of(&trial.store.inner.after_crash()),
            trial.current,
            "the store is complete on its own"
        );
    }
}

fn record(index: u64, bytes: usize) -> Record {
    Record {
        index,
        bytes: vec![1; bytes].into(),
    }
}

/// Runs a task; fails if it takes long.
fn soon<T: Send + 'static>(what: &str, task: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, result) = mpsc::sync_channel(1);
    thread::spawn(move || done.send(task()));
    result
        .recv_timeout(SOON)
        .unwrap_or_else(|_| panic!("it did not end: {what}"))
}

#[test]
fn a_quiet_log_reaches_the_store_and_then_rests() {
    let trial = Trial::new(0);
    trial.log.append(&[record(0, 1)]).unwrap();
    trial.log.sync().unwrap();
    for _ in 1..checkpoint::CHECKPOINT_AFTER_S {
        assert!(trial.log.checkpoint());
        assert_eq!(trial.store.last_index(), None);
    }
    assert!(!trial.log.checkpoint());
    assert_eq!(trial.store.inner.after_crash().last_index(), Some(0));
    let writes_left = trial.store.writes_left.load(Ordering::Relaxed);
    assert!(!trial.log.checkpoint());
    assert_eq!(trial.store.writes_left.load(Ordering::Relaxed), writes_left);
}

#[test]
fn reads_and_writes_do_not_wait_for_a_sync() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Failing::new(MemoryLog::new()));
    let log = Arc::new(open(folder.path(), &store, IoMode::Threads));
    // Locked like this while a sync hangs.
    let held = log.journal.lock();
    let used = Arc::clone(&log);
    let read = soon("writes and reads", move || {
        used.append(&[record(0, 1), record(1, 1), record(2, 1)]).unwrap();
        used.truncate_after(Some(1)).unwrap();
        used.save(MetaKey::Vote, b"vote").unwrap();
        used.purge_to(LogPosition { term: 1, index: 0 }).unwrap();
        (
            used.range(0, 9, usize::MAX).unwrap(),
            used.last_index(),
            used.load(MetaKey::Vote).unwrap(),
        )
    });
    assert_eq!(read, (vec![record(1, 1)], Some(1), Some(b"vote".to_vec())));
    drop(held);
    log.sync().unwrap();
}

#[test]
fn a_sync_does_not_wait_for_a_long_purge() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Failing::new(MemoryLog::new()));
    let log = open(folder.path(), &store, IoMode::Threads);
    store.purge_steps_left.store(u64::MAX, Ordering::Relaxed);
    soon("syncs of several journal files, and the close", move || {
        for index in 0..20 {
            let bytes = vec![7; FILE_BYTES_MAX as usize / 4].into();
            log.append(&[Record { index, bytes }]).unwrap();
            log.sync().unwrap();
        }
        log.close().unwrap();
    });
}

#[test]
fn a_purge_keeps_up_with_the_writes_and_goes_on_while_no_sync_waits() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Failing::new(MemoryLog::new()));
    let log = open(folder.path(), &store, IoMode::Threads);
    let steps_left = [false, true].map(|is_awaited| {
        store.purge_steps_left.store(10, Ordering::Relaxed);
        log.shared.lock().store_is_awaited = is_awaited;
        log.shared.purge(2 * PURGE_STEP_ENTRIES + 1).unwrap();
        store.purge_steps_left.load(Ordering::Relaxed)
    });
    assert_eq!(steps_left, [0, 7]);
}

#[test]
fn rejects_a_journal_without_its_start_or_orderly_end() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Failing::new(MemoryLog::new()));
    let log = open(folder.path(), &store, IoMode::Inline);
    log.append(&[record(0, 1)]).unwrap();
    log.sync().unwrap();
    drop(log);
    let open = |store: MemoryLog, orderly| {
        JournaledLog::open(folder.path(), Arc::new(store), orderly, JournalSettings::default())
            .map(|log| log.last_index())
    };
    assert!(
        matches!(open(MemoryLog::new(), false), Err(LogError::Damaged { .. })),
        "another store"
    );
    assert!(
        matches!(open(store.inner.after_crash(), true), Err(LogError::Damaged { .. })),
        "closed without its end"
    );
    assert_eq!(open(store.inner.after_crash(), false).unwrap(), Some(0));
}

type Damage = fn(&mut Vec<u8>);

#[test]
fn a_marked_last_group_must_not_be_missing() {
    let damage = |content: &mut Vec<u8>| content[40] ^= 1;
    let cases: [(bool, Damage); 4] = [
        (false, damage),
        (true, damage),
        (true, Vec::clear),
        (true, |all| all.fill(0)),
    ];
    for (marked, damage) in cases {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Failing::new(MemoryLog::new()));
        let log = open(folder.path(), &store, IoMode::Inline);
        log.append(&[record(0, 1)]).unwrap();
        log.sync().unwrap();
        if marked {
            log.mark();
        }
        drop(log);
        let (journal, mut content) = files(folder.path()).remove(0);
        damage(&mut content);
        fs::write(journal, content).unwrap();
        let opened = JournaledLog::open(folder.path(), store, false, JournalSettings::default());
        assert_eq!(opened.is_err(), marked, "{:?}", opened.err());
    }
}

#[test]
fn a_full_journal_waits_for_disk_space_but_a_vote_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let asked = Arc::clone(&free);
    let free_space = FreeSpace::from_fn(move |_| Ok(asked.load(Ordering::Relaxed)));
    let settings = JournalSettings {
        free_space,
        file_bytes_max: FILE_BYTES_MAX,
        ..JournalSettings::default()
    };
    let log = JournaledLog::open(folder.path(), Arc::new(MemoryLog::new()), false, settings).unwrap();
    // Both files grow while there is room.
    for index in 0..4 {
        log.append(&[record(index, 10 * 1024)]).unwrap();
        log.sync().unwrap();
    }
    free.store(DISK_RESERVE_BYTES / 2, Ordering::Relaxed);
    let full = (4..100).find_map(|index| {
        log.append(&[record(index, 10 * 1024)]).unwrap();
        log.sync().err()
    });
    assert!(matches!(full, Some(LogError::DiskFull { .. })), "{full:?}");
    log.save(MetaKey::Vote, b"vote").unwrap();
    log.sync().expect("a vote may use the reserve");
    free.store(u64::MAX, Ordering::Relaxed);
    let last = log.last_index().unwrap();
    log.append(&[record(last + 1, 10 * 1024)]).unwrap();
    let deadline = Instant::now() + SOON;
    while let Err(error) = log.sync() {
        assert!(
            matches!(error, LogError::DiskFull { .. }) && Instant::now() < deadline,
            "{error}"
        );
        thread::yield_now();
    }
    log.close().unwrap();
}
