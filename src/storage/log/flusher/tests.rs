//! Hung and full disks.
#![allow(
    clippy::await_holding_lock,
    reason = "the test holds the lock to keep the disk hung; no awaited task needs it"
)]

use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, sync_channel};

use super::*;
use crate::files::free_space::{FreeSpace, SyncDelay};
use crate::log::Record;
use crate::log::journaled_log::{JournalSettings, JournaledLog};
use crate::log::memory_log::MemoryLog;

/// Deadline for operations that should take a moment.
const SOON: Duration = Duration::from_secs(10);

struct Disk {
    folder: tempfile::TempDir,
    /// Locked by a test while the disk hangs.
    hang: Arc<Mutex<()>>,
    free_bytes: Arc<AtomicU64>,
    failures: Receiver<String>,
    on_fatal: OnFatal,
}

impl Disk {
    fn new() -> Self {
        let (fail, failures) = sync_channel(8);
        let on_fatal = OnFatal::call(move |error| drop(fail.send(error.to_string())));
        let (folder, free_bytes) = (tempfile::tempdir().unwrap(), Arc::new(AtomicU64::new(u64::MAX)));
        Self {
            folder,
            hang: Arc::default(),
            free_bytes,
            failures,
            on_fatal,
        }
    }

    fn flusher(&self, timeout: Duration) -> Flusher {
        let (hang, free_bytes) = (Arc::clone(&self.hang), Arc::clone(&self.free_bytes));
        let free_space = FreeSpace::from_fn(move |_| Ok(free_bytes.load(Ordering::Relaxed)));
        let sync_delay = SyncDelay::from_fn(move || drop(hang.lock()));
        let settings = JournalSettings {
            free_space,
            sync_delay,
            ..JournalSettings::default()
        };
        let log = JournaledLog::open(self.folder.path(), Arc::new(MemoryLog::new()), false, settings).unwrap();
        log.append(&[Record {
            index: 0,
            bytes: bytes::Bytes::from_static(b"entry"),
        }])
        .unwrap();
        Flusher::start_with(
            Arc::new(log),
            Arc::default(),
            IoMode::Threads,
            self.on_fatal.clone(),
            timeout,
        )
        .unwrap()
    }
}

#[tokio::test]
async fn a_sync_that_exceeds_its_timeout_is_reported_while_it_hangs() {
    let disk = Disk::new();
    let held = disk.hang.lock();
    let flusher = disk.flusher(Duration::from_millis(50));
    flusher.request_sync(Box::new(|_| {})).await.unwrap();
    let failure = disk.failures.recv_timeout(SOON).expect("another thread reports it");
    assert!(failure.contains("did not answer in time"), "{failure}");
    drop(held);
}

#[tokio::test]
async fn a_sync_waits_while_the_disk_is_full() {
    let disk = Disk::new();
    disk.free_bytes.store(0, Ordering::Relaxed);
    let flusher = disk.flusher(SYNC_TIMEOUT);
    let mut waiting = Box::pin(flusher.sync());
    assert!(
        tokio::time::timeout(Duration::from_millis(100), &mut waiting)
            .await
            .is_err(),
        "it was acknowledged"
    );
    assert!(
        tokio::time::timeout(SOON, flusher.responds()).await.unwrap(),
        "it seems to hang"
    );
    assert!(flusher.sync_times().disk_full);
    disk.free_bytes.store(u64::MAX, Ordering::Relaxed);
    tokio::time::timeout(SOON, waiting)
        .await
        .expect("the sync is retried")
        .unwrap();
    assert!(disk.failures.try_recv().is_err(), "the process would have exited");
}

#[tokio::test]
async fn a_synced_log_is_marked_a_moment_later() {
    let disk = Disk::new();
    let flusher = disk.flusher(SYNC_TIMEOUT);
    flusher.sync().await.unwrap();
    let mark = disk.folder.path().join("journal-reaches");
    until("the first group is marked", || {
        std::fs::read_to_string(&mark).is_ok_and(|text| text.ends_with(" 1\n"))
    });
}

/// Polls until the condition holds.
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

#[tokio::test]
async fn a_full_disk_does_not_prevent_a_shutdown() {
    let disk = Disk::new();
    disk.free_bytes.store(0, Ordering::Relaxed);
    let flusher = disk.flusher(SYNC_TIMEOUT);
    let (done, result) = oneshot::channel();
    flusher
        .request_sync(Box::new(move |result| drop(done.send(result))))
        .await
        .unwrap();
    drop(flusher);
    let result = tokio::time::timeout(SOON, result)
        .await
        .expect("the flusher ends")
        .unwrap();
    assert!(matches!(result, Err(LogError::DiskFull { .. })), "{result:?}");
    assert!(
        disk.failures.try_recv().is_err(),
        "the failure would have ended the process"
    );
}
