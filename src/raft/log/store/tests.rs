//! Nothing is acknowledged before it is synced. The simulated disk here can hang, and lose unsynced writes.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use openraft::{EntryPayload, RaftLogReader as _};
use prost::Message as _;

use super::{CATCH_UP_BYTES_MAX, LogStore};
use crate::codec::{self, log_id_at};
use crate::types::{Entry, TypeConfig, Vote};
use pilothouse_domain::command::{Change, Command, Registration};
use pilothouse_domain::ids::BootId;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::state::LogPosition;
use pilothouse_storage::{Flusher, IoMode, Log as _, LogError, MemoryDisk, MemoryLog, MetaKey, OnFatal, Record};

/// Deadline for operations that should take a moment.
const SOON: Duration = Duration::from_secs(10);

fn store(log: &Arc<MemoryLog>) -> LogStore {
    LogStore::on(Flusher::start(log.clone(), IoMode::Threads, OnFatal::call(|_| {})).unwrap()).unwrap()
}

fn entry(index: u64) -> Entry {
    Entry {
        log_id: log_id_at(LogPosition { term: 1, index }),
        payload: EntryPayload::Blank,
    }
}

#[tokio::test]
async fn an_append_is_readable_at_once_and_acknowledged_when_synced() {
    let log = Arc::new(MemoryLog::new());
    let mut store = store(&log);
    let (signal, mut flushed) = TypeConfig::oneshot();
    log.set_disk(MemoryDisk::Hung);
    store
        .append([entry(0), entry(1)], IOFlushed::signal(signal))
        .await
        .unwrap();
    assert_eq!(log.last_index(), Some(1), "it is readable");
    assert!(flushed.try_recv().is_err(), "acknowledged before it was synced");
    assert_eq!(
        (log.after_crash().last_index(), store.durable().borrow().below),
        (None, 0)
    );
    log.set_disk(MemoryDisk::Ready);
    tokio::time::timeout(SOON, flushed).await.unwrap().unwrap().unwrap();
    assert_eq!(
        (log.after_crash().last_index(), store.durable().borrow().below),
        (Some(1), 2)
    );
}

#[tokio::test]
async fn a_vote_is_acknowledged_after_all_earlier_appends_are_synced() {
    let log = Arc::new(MemoryLog::new());
    let mut store = store(&log);
    log.set_disk(MemoryDisk::Hung);
    store.append([entry(0)], IOFlushed::noop()).await.unwrap();
    let vote = Vote::new(2, 1);
    let mut saving = Box::pin(store.save_vote(&vote));
    assert!(
        futures::poll!(&mut saving).is_pending(),
        "acknowledged before it was synced"
    );
    assert_eq!(log.after_crash().load(MetaKey::Vote).unwrap(), None);
    log.set_disk(MemoryDisk::Ready);
    tokio::time::timeout(SOON, saving).await.unwrap().unwrap();
    let left = log.after_crash();
    assert_eq!(
        left.load(MetaKey::Vote).unwrap(),
        Some(codec::encode_vote(&vote).encode_to_vec())
    );
    assert_eq!(left.last_index(), Some(0));
}

#[tokio::test]
async fn a_truncation_returns_once_it_is_synced() {
    let log = Arc::new(MemoryLog::new());
    let mut store = store(&log);
    store
        .append([entry(0), entry(1), entry(2)], IOFlushed::noop())
        .await
        .unwrap();
    log.set_disk(MemoryDisk::Hung);
    let mut truncating = Box::pin(store.truncate_after(Some(entry(0).log_id)));
    assert!(
        futures::poll!(&mut truncating).is_pending(),
        "done before it was synced"
    );
    log.set_disk(MemoryDisk::Ready);
    tokio::time::timeout(SOON, truncating).await.unwrap().unwrap();
    assert_eq!(log.after_crash().last_index(), Some(0));
    assert_eq!(
        store.durable().borrow().below,
        1,
        "later entries are durable only once they are written again"
    );
}

#[tokio::test]
async fn a_flusher_that_waits_for_the_disk_does_not_respond() {
    let log = Arc::new(MemoryLog::new());
    let mut store = store(&log);
    let flusher = store.shared.flusher.clone();
    assert!(tokio::time::timeout(SOON, flusher.responds()).await.unwrap());
    let syncs = flusher.counts().syncs();
    log.set_disk(MemoryDisk::Hung);
    store.append([entry(0)], IOFlushed::noop()).await.unwrap();
    // A ping that arrives together with the append is answered before the sync; the next one must wait.
    let _ = tokio::time::timeout(Duration::from_millis(100), flusher.responds()).await;
    let mut ping = Box::pin(flusher.responds());
    assert!(
        tokio::time::timeout(Duration::from_millis(100), &mut ping)
            .await
            .is_err(),
        "it responded during a sync"
    );
    log.set_disk(MemoryDisk::Ready);
    assert!(tokio::time::timeout(SOON, ping).await.unwrap());
    assert_eq!(flusher.counts().syncs(), syncs + 1, "a ping causes no sync");
}

#[tokio::test]
async fn the_committed_position_is_never_ahead_of_the_log() {
    let log = Arc::new(MemoryLog::new());
    let ahead = LogPosition { term: 1, index: 9 };
    {
        let mut store = store(&log);
        store.append([entry(0), entry(1)], IOFlushed::noop()).await.unwrap();
        store.save_committed(Some(log_id_at(ahead))).await.unwrap();
        store.save_vote(&Vote::new(1, 1)).await.unwrap();
    }
    // As after a crash that lost the end of the log. openraft would not start.
    let reopened = store(&log).read_committed().await.unwrap();
    assert_eq!(reopened, Some(entry(1).log_id));
}

#[tokio::test]
async fn an_entry_that_needs_a_newer_build_stops_the_start() {
    let log = Arc::new(MemoryLog::new());
    let newer = pilothouse_proto::store::Entry {
        log_id: Some(pilothouse_proto::store::LogId { term: 1, index: 0 }),
        level: u32::MAX,
        payload: Some(pilothouse_proto::store::entry::Payload::Blank(
            pilothouse_proto::store::Blank {},
        )),
    };
    log.append(&[Record {
        index: 0,
        bytes: newer.encode_to_vec().into(),
    }])
    .unwrap();
    let flusher = Flusher::start(Arc::clone(&log) as _, IoMode::Threads, OnFatal::call(|_| {})).unwrap();
    let rejected = LogStore::on(flusher).unwrap_err();
    assert!(
        matches!(&rejected, LogError::Unreadable { what, .. } if what == "log entry 0"),
        "{rejected}"
    );
}

#[tokio::test]
async fn old_entries_are_read_in_small_parts_with_pauses_and_recent_ones_at_once() {
    let large = |index| Entry {
        payload: EntryPayload::Normal(registration_of(CATCH_UP_BYTES_MAX / 20).into()),
        ..entry(index)
    };
    let log = Arc::new(MemoryLog::new());
    let record = |index| Record {
        index,
        bytes: codec::encode_entry(&large(index)),
    };
    log.append(&(0..100).map(record).collect::<Vec<_>>()).unwrap();
    let mut store = store(&log);
    let mut reader = store.get_log_reader().await;
    assert_eq!(reader.limited_get_log_entries(0, 100).await.unwrap().len(), 19);

    store.append([large(100)], IOFlushed::noop()).await.unwrap();
    let mut paused = Box::pin(reader.limited_get_log_entries(19, 100));
    assert!(futures::poll!(&mut paused).is_pending());
    assert_eq!(paused.await.unwrap().len(), 19);

    for new in [101..130, 130..131] {
        store.append(new.map(large), IOFlushed::noop()).await.unwrap();
        let recent = reader.limited_get_log_entries(100, 130).now_or_never();
        assert_eq!(recent.expect("no pause").unwrap().len(), 30);
    }
}

fn registration_of(bytes: usize) -> Command {
    let registration = Registration {
        router: "edge-1".parse().unwrap(),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: "v".repeat(bytes),
        protocols: ProtocolRange::SUPPORTED,
        labels: Default::default(),
        keys: Vec::new(),
    };
    Command {
        time_ms: 0,
        change: Change::Register(vec![registration.into()]),
    }
}
