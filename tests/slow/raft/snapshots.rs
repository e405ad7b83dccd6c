//! A snapshot of many chunks arrives complete after an interruption and without a restart; a damaged one has a
//! replacement.

use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use pilothouse::domain::controller_list::ListState;
use pilothouse::domain::state::LogPosition;
use pilothouse::proto::peer::SnapshotChunk;
use pilothouse::proto::store::{SnapshotHeader, Vote};
use pilothouse::raft::RaftRole;
use pilothouse::raft::log_store::LogStore;
use pilothouse::raft::state_machine::StateMachine;
use pilothouse::storage::snapshot_file::CHUNK_BYTES_MAX;
use pilothouse::storage::{self, Directory, OnFatal, SnapshotFiles};
use prost::Message as _;
use tonic::Code;

use support::raft::nodes::{Nodes, folder_bytes, registrations};
use support::storage::copy;
use support::{SOON, eventually, expect};

/// Chunks of the whole state. The snapshot can be older, and the last entries come from the log.
const CHUNKS_MIN: u64 = 12;
/// Chunks after which the first transfer is cut.
const CUT_AFTER_CHUNKS: u64 = 5;
/// Entries between two snapshots.
const SNAPSHOT_EVERY: u64 = 10;
/// Labels of one router, in bytes.
const LABEL_BYTES: usize = 4_000;
/// Routers in one entry, which stays below its limit of 1 MiB.
const ROUTERS_AN_ENTRY: usize = 128;

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_snapshot_is_installed_without_a_restart() {
    let nodes = Nodes::tuned(3, |settings| {
        settings.snapshot_every_entries = SNAPSHOT_EVERY;
    })
    .await;
    let (leader, behind) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, lags) = (&nodes.controllers[leader], &nodes.controllers[behind]);
    let held = |place: usize| nodes.controllers[place].node().read(|state| state.routers.len());
    nodes.cut(behind);

    let chunk = u64::try_from(CHUNK_BYTES_MAX).unwrap();
    let entries = usize::try_from(CHUNKS_MIN * chunk)
        .unwrap()
        .div_ceil(LABEL_BYTES * ROUTERS_AN_ENTRY);
    for number in 0..entries.max(40) {
        leads
            .node()
            .propose(registrations(&format!("edge-{number}"), ROUTERS_AN_ENTRY, LABEL_BYTES))
            .await
            .unwrap();
    }
    // The log starts at the older of two snapshots.
    let lacks_from = lags.status().last_log.unwrap();
    eventually("its missing entries are only in a snapshot", SOON, async || {
        let purged = leads.status().purged.map(|position| position.index);
        expect(purged > Some(lacks_from), || format!("{purged:?} {lacks_from}"))
    })
    .await;

    let began = lags.path.join("FORMAT").metadata().unwrap().modified().unwrap();
    nodes.network.cut_after(lags.port(), CUT_AFTER_CHUNKS * chunk);
    nodes.heal(behind);
    eventually("it has everything", SOON, async || {
        let (has, all) = (held(behind), held(leader));
        expect(has == all, || format!("{has} of {all}: {:?}", lags.status()))
    })
    .await;
    assert!(!nodes.network.will_cut(lags.port()), "the first transfer was cut");
    let bytes = folder_bytes(&lags.path.join("snapshots"));
    assert!(
        bytes > CUT_AFTER_CHUNKS * chunk,
        "the cut was within the snapshot of {bytes} bytes"
    );
    println!(
        "installed a snapshot of {} chunks, the transfer before it was cut after {CUT_AFTER_CHUNKS}",
        bytes / chunk
    );

    // The same node was never stopped, keeps its directory and list, and accepts the next entry.
    assert_ne!(lags.status().role, RaftRole::Stopped);
    assert_eq!(lags.path.join("FORMAT").metadata().unwrap().modified().unwrap(), began);
    let (ours, theirs) = (lags.node().lists(), leads.node().lists());
    assert!(matches!(&**ours.borrow(), ListState::Known(_)) && *ours.borrow() == *theirs.borrow());
    leads.node().propose(registrations("late", 1, 0)).await.unwrap();
    nodes.caught_up(behind, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_is_replaced_by_the_previous_one() {
    let nodes = Nodes::tuned(1, |settings| settings.snapshot_every_entries = SNAPSHOT_EVERY).await;
    let only = &nodes.controllers[0];
    let written = AtomicUsize::new(0);
    eventually("the log begins after an entry that it had", SOON, async || {
        let number = written.fetch_add(1, Ordering::Relaxed);
        only.node()
            .propose(registrations(&format!("edge-{number}"), 1, 0))
            .await
            .unwrap();
        expect(only.status().purged.is_some(), || format!("{number} entries"))
    })
    .await;
    let before = only.node().read(|state| state.applied);
    only.node().shutdown().await;
    let folder = tempfile::tempdir().unwrap();
    copy(&only.path, folder.path());

    let mut snapshots: Vec<_> = std::fs::read_dir(folder.path().join("snapshots"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "snapshot"))
        .collect();
    snapshots.sort();
    assert_eq!(snapshots.len(), 2, "{snapshots:?}");
    let mut bytes = std::fs::read(&snapshots[1]).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&snapshots[1], bytes).unwrap();

    let settings = storage::DirectoryOptions {
        on_fatal: OnFatal::call(|_| {}),
        ..storage::DirectoryOptions::default()
    };
    let directory = Directory::open_with(folder.path(), settings).unwrap();
    let log = LogStore::open(&directory).unwrap();
    let restored = StateMachine::open(&directory, &log)
        .unwrap()
        .applied()
        .read(|state| state.applied);
    assert!(
        restored < before && restored >= directory.log().purged(),
        "{restored:?}"
    );
    assert_eq!(
        directory.log().last_index(),
        before.map(|before| before.index),
        "the log has the rest"
    );
}

/// Transfers that must fail, each with its fault and the code that rejects it. `chunk` makes a valid first chunk.
fn damaged_transfers(chunk: impl Fn(&[u8]) -> SnapshotChunk) -> [(&'static str, Code, Vec<SnapshotChunk>); 6] {
    let good = chunk(b"a chunk");
    let sha256 = |bytes: &[u8]| <sha2::Sha256 as sha2::Digest>::digest(bytes).to_vec();
    // The complete snapshot in one chunk: without the check of the chunk, only the content would be wrong.
    let whole = SnapshotChunk {
        last: true,
        sha256: sha256(b"a chunk"),
        ..good.clone()
    };
    let second = SnapshotChunk {
        last: true,
        sha256: sha256(b"a chunka chunk"),
        offset: 8,
        ..good.clone()
    };
    [
        (
            "a flipped bit",
            Code::DataLoss,
            vec![SnapshotChunk {
                crc32c: good.crc32c ^ 1,
                ..whole.clone()
            }],
        ),
        (
            "a chunk with a wrong offset",
            Code::DataLoss,
            vec![good.clone(), second],
        ),
        (
            "a chunk over its limit",
            Code::ResourceExhausted,
            vec![chunk(&vec![0; CHUNK_BYTES_MAX + 1])],
        ),
        ("no last chunk", Code::DataLoss, vec![good.clone()]),
        (
            "a wrong checksum",
            Code::DataLoss,
            vec![SnapshotChunk {
                last: true,
                sha256: vec![0; 32],
                ..good.clone()
            }],
        ),
        ("no snapshot", Code::Internal, vec![whole]),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_chunk_ends_the_transfer_and_leaves_no_files() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    let vote = Some(Vote {
        term: leads.status().term,
        voted_for: leads.id().get(),
        committed: true,
    });
    let chunk = |data: &[u8]| SnapshotChunk {
        header: Some(nodes.header(leader, follower)),
        vote,
        crc32c: crc32c::crc32c(data),
        data: data.to_vec(),
        ..SnapshotChunk::default()
    };
    let mut client = follows.peer_client().await;
    for (what, code, chunks) in damaged_transfers(chunk) {
        let refused = client.snapshot(tokio_stream::iter(chunks)).await.unwrap_err();
        assert_eq!(refused.code(), code, "{what}: {refused}");
        assert_eq!(folder_bytes(&follows.path.join("snapshots")), 0, "{what}");
    }
    leads.node().propose(registrations("edge", 1, 0)).await.unwrap();
    nodes.caught_up(follower, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_snapshot_ends_the_controller_and_names_the_build() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    let term = leads.status().term;
    // A file from another controller, whose header has a feature level that no present build can read.
    let elsewhere = tempfile::tempdir().unwrap();
    let header = SnapshotHeader {
        level: u32::MAX,
        ..SnapshotHeader::default()
    }
    .encode_length_delimited_to_vec();
    let files = SnapshotFiles::open(elsewhere.path()).unwrap();
    let mut writer = files.create(LogPosition { term, index: 1_000 }).unwrap();
    writer.write_all(&header).unwrap();
    let data = writer.finish().unwrap().read_chunk(0).unwrap();
    let chunk = |vote| SnapshotChunk {
        header: Some(nodes.header(leader, follower)),
        vote: Some(vote),
        crc32c: crc32c::crc32c(&data),
        sha256: <sha2::Sha256 as sha2::Digest>::digest(&data).to_vec(),
        data: data.to_vec(),
        last: true,
        ..SnapshotChunk::default()
    };
    let leading = Vote {
        term,
        voted_for: leads.id().get(),
        committed: true,
    };
    let mut client = follows.peer_client().await;
    let mut ended = std::pin::pin!(follows.node().fatal());
    for (vote, ends) in [
        (
            Vote {
                committed: false,
                ..leading
            },
            false,
        ),
        (leading, true),
    ] {
        let refused = client.snapshot(tokio_stream::iter([chunk(vote)])).await.unwrap_err();
        assert_eq!(refused.code(), Code::Internal, "{refused}");
        assert_eq!(folder_bytes(&follows.path.join("snapshots")), 0);
        assert_eq!(futures::poll!(&mut ended).is_ready(), ends, "{vote:?}");
    }
    let said = follows.node().fatal().await.to_string();
    for part in ["needs feature level 4294967295", "start the newer build again"] {
        assert!(said.contains(part), "it says {part}: {said}");
    }
}
