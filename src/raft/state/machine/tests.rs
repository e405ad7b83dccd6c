//! Publication after durability, restoring, and snapshots on a full disk.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::RaftStateMachine as _;
use openraft::{EntryPayload, RaftSnapshotBuilder as _};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{RestoreError, StateMachine};
use crate::codec::{log_id_at, membership_to_raft};
use crate::log::store::{Durable, LogStore};
use crate::types::Entry;
use pilothouse_domain::command::{Change, Command};
use pilothouse_domain::controller_list::{ClusterIdentity, Defect, Epoch, ListState};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::fixtures;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::state::LogPosition;
use pilothouse_storage::files::free_space::SNAPSHOT_LEAVES_BYTES;
use pilothouse_storage::{Directory, DirectoryOptions, FreeSpace, IoMode, OnFatal, SnapshotFiles};

/// Deadline for operations that should take a moment.
const SOON: Duration = Duration::from_secs(10);

fn at(index: u64) -> LogPosition {
    LogPosition { term: 1, index }
}

fn membership(index: u64) -> Entry {
    membership_of(index, &[1])
}

pub(crate) fn membership_of(index: u64, voters: &[u64]) -> Entry {
    let membership = membership_to_raft(&fixtures::membership(&[voters], &[])).unwrap();
    Entry {
        log_id: log_id_at(at(index)),
        payload: EntryPayload::Membership(membership),
    }
}

pub(crate) fn identity(index: u64) -> Entry {
    let identity = ClusterIdentity {
        cluster: ClusterId::from_u128(7),
        epoch: Epoch::FIRST,
        recovery: None,
    };
    let command = Command {
        time_ms: 1,
        change: Change::Found {
            identity,
            level: FeatureLevel::ONE,
        },
    };
    Entry {
        log_id: log_id_at(at(index)),
        payload: EntryPayload::Normal(command.into()),
    }
}

#[tokio::test]
async fn a_list_is_published_only_once_its_entry_is_on_this_disk() {
    let folder = tempfile::tempdir().unwrap();
    let snapshots = pilothouse_storage::SnapshotFiles::open(folder.path()).unwrap();
    let (disk, durable) = watch::channel(Durable { below: 1 });
    let mut machine = StateMachine::restore(snapshots, durable, IoMode::Inline, OnFatal::call(|_| {})).unwrap();
    let lists = machine.applied().lists.subscribe();
    let entries = [membership(0), identity(1)].map(|entry| Ok((entry, None)));
    let mut applying = Box::pin(machine.apply(futures::stream::iter(entries)));
    assert!(
        futures::poll!(&mut applying).is_pending(),
        "the entry that gives the list is not on this disk"
    );
    assert!(
        matches!(&**lists.borrow(), ListState::Unknown),
        "a majority of other disks may have the entry, but this controller could still forget it"
    );
    disk.send_replace(Durable { below: 2 });
    tokio::time::timeout(SOON, applying).await.unwrap().unwrap();
    assert!(matches!(&**lists.borrow(), ListState::Known(list) if list.controllers().len() == 1));
}

#[tokio::test]
async fn an_entry_that_removes_several_controllers_gives_no_list() {
    let folder = tempfile::tempdir().unwrap();
    let snapshots = SnapshotFiles::open(folder.path()).unwrap();
    let (_disk, durable) = watch::channel(Durable { below: 9 });
    let mut machine = StateMachine::restore(snapshots, durable, IoMode::Inline, OnFatal::call(|_| {})).unwrap();
    let (lists, defects) = (
        machine.applied().lists.subscribe(),
        machine.applied().defects.subscribe(),
    );
    let mut published = async |entry| {
        machine.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap();
        match &**lists.borrow() {
            ListState::Known(list) => list.controllers().len(),
            ListState::Unknown => 0,
        }
    };
    published(membership_of(0, &[1, 2, 3, 4])).await;
    assert_eq!(published(identity(1)).await, 4);
    assert_eq!(published(membership_of(2, &[1, 2, 3])).await, 3);
    assert_eq!(published(membership_of(3, &[1])).await, 3, "the previous list stays");
    let defect = defects.borrow().clone().unwrap().defect;
    assert_eq!(defect, Defect::RetiresSeveral { count: 2 });
}

#[test]
fn rejects_a_log_that_begins_behind_the_newest_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let settings = DirectoryOptions {
        on_fatal: OnFatal::call(|_| {}),
        ..DirectoryOptions::default()
    };
    let directory = Directory::open_with(folder.path(), settings).unwrap();
    directory.log().purge_to(at(9)).unwrap();
    let log = LogStore::open(&directory).unwrap();
    let rejected = StateMachine::open(&directory, &log).unwrap_err();
    assert!(
        matches!(
            rejected,
            RestoreError::Gap {
                covered: None,
                purged: 9
            }
        ),
        "{rejected}"
    );
    assert!(rejected.to_string().contains("restore the snapshot"), "{rejected}");
}

/// A machine with two applied entries, on a disk with this free space. Fails the test if it reports a fatal error.
async fn machine_on(folder: &Path, free_space: FreeSpace) -> (StateMachine, watch::Sender<Durable>) {
    let snapshots = SnapshotFiles::open_with(folder, free_space).unwrap();
    let (log, durable) = watch::channel(Durable { below: 9 });
    let on_fatal = OnFatal::call(|error| panic!("the process would exit: {error}"));
    let mut machine = StateMachine::restore(snapshots, durable, IoMode::Inline, on_fatal).unwrap();
    machine.disk_full_retry_interval = Duration::from_millis(10);
    machine
        .apply(futures::stream::iter(
            [membership(0), identity(1)].map(|entry| Ok((entry, None))),
        ))
        .await
        .unwrap();
    (machine, log)
}

#[tokio::test]
async fn a_snapshot_waits_while_the_disk_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(SNAPSHOT_LEAVES_BYTES));
    let (attempts, mut attempted) = watch::channel(0);
    let answer = Arc::clone(&free);
    let free_space = FreeSpace::from_fn(move |_| {
        attempts.send_modify(|count| *count += 1);
        Ok(answer.load(Ordering::Relaxed))
    });
    let (mut machine, _log) = machine_on(folder.path(), free_space).await;
    let applied = machine.applied();
    let mut builder = machine.try_create_snapshot_builder(false).await.unwrap();
    let mut building = Box::pin(builder.build_snapshot());
    tokio::select! {
        ended = &mut building => panic!("openraft would treat this as a storage failure: {:?}", ended.map(drop)),
        again = tokio::time::timeout(SOON, attempted.wait_for(|count| *count == 3)) => drop(again.unwrap().unwrap()),
    }
    assert!(applied.skipped_snapshots.load(Ordering::Relaxed) >= 2);
    assert!(machine.get_current_snapshot().await.unwrap().is_none());

    let entry = Entry {
        log_id: log_id_at(at(2)),
        payload: EntryPayload::Blank,
    };
    machine.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap();
    free.store(u64::MAX, Ordering::Relaxed);
    let made = tokio::time::timeout(SOON, building).await.unwrap().unwrap();
    assert_eq!(
        made.meta.last_log_id,
        Some(log_id_at(at(2))),
        "it covers the entries applied meanwhile"
    );
    assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().meta, made.meta);
}

#[tokio::test]
async fn an_interrupted_snapshot_leaves_no_file_on_a_full_disk() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_path_buf();
    // Space at the start but not for the content; no space at the start; then enough.
    let answers = [u64::MAX, SNAPSHOT_LEAVES_BYTES, SNAPSHOT_LEAVES_BYTES, u64::MAX].map(Some);
    let left = Arc::new(Mutex::new((VecDeque::from(answers), Vec::new())));
    let disk = Arc::clone(&left);
    let free_space = FreeSpace::from_fn(move |_| {
        let (answers, files) = &mut *disk.lock();
        files.push(std::fs::read_dir(&path).unwrap().count());
        Ok(answers.pop_front().flatten().unwrap_or(u64::MAX))
    });
    let (mut machine, _log) = machine_on(folder.path(), free_space).await;
    let applied = machine.applied();
    let mut builder = machine.try_create_snapshot_builder(false).await.unwrap();
    tokio::time::timeout(SOON, builder.build_snapshot())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(applied.skipped_snapshots.load(Ordering::Relaxed), 2);
    assert_eq!(left.lock().1[..4], [0, 1, 0, 0], "number of files at each measurement");
}

#[tokio::test]
async fn a_forced_snapshot_fails_at_once_on_a_full_disk() {
    let folder = tempfile::tempdir().unwrap();
    let (mut machine, _log) = machine_on(folder.path(), FreeSpace::from_fn(|_| Ok(0))).await;
    machine.disk_full_retry_interval = 10 * SOON;
    let mut forced = machine.try_create_snapshot_builder(true).await.unwrap();
    let failed = tokio::time::timeout(SOON, forced.build_snapshot())
        .await
        .unwrap()
        .map(drop)
        .unwrap_err();
    assert_eq!(failed.kind(), ErrorKind::StorageFull, "{failed}");
}

#[tokio::test]
async fn a_waiting_snapshot_ends_when_the_log_is_closed() {
    let folder = tempfile::tempdir().unwrap();
    let (mut machine, log) = machine_on(folder.path(), FreeSpace::from_fn(|_| Ok(0))).await;
    machine.disk_full_retry_interval = 10 * SOON;
    let mut builder = machine.try_create_snapshot_builder(false).await.unwrap();
    let mut building = Box::pin(builder.build_snapshot());
    assert!(futures::poll!(&mut building).is_pending());
    drop(log);
    let ended = tokio::time::timeout(SOON, building)
        .await
        .unwrap()
        .map(drop)
        .unwrap_err();
    assert_eq!(ended.kind(), ErrorKind::BrokenPipe, "{ended}");
}
