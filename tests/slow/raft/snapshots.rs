//! A snapshot of many chunks arrives complete after an interruption and without a restart; a damaged one has a
//! replacement.

use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::state::LogPosition;
use pilothouse_proto::peer::SnapshotPieceRequest;
use pilothouse_proto::store::{LogId, SnapshotHeader, Vote};
use pilothouse_raft::RaftRole;
use pilothouse_raft::log::store::LogStore;
use pilothouse_raft::state::machine::StateMachine;
use pilothouse_storage::snapshots::snapshot_file::CHUNK_BYTES_MAX;
use pilothouse_storage::{self, Directory, OnFatal, SnapshotFiles};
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

    let settings = pilothouse_storage::DirectoryOptions {
        on_fatal: OnFatal::call(|_| {}),
        ..pilothouse_storage::DirectoryOptions::default()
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

/// The two requests that send `data` as a whole snapshot, and install it.
fn transfer(nodes: &Nodes, [leader, follower]: [usize; 2], vote: Vote, data: &[u8]) -> [SnapshotPieceRequest; 2] {
    let piece = SnapshotPieceRequest {
        header: Some(nodes.header(leader, follower)),
        vote: Some(vote),
        sha256: <sha2::Sha256 as sha2::Digest>::digest(data).to_vec(),
        last: Some(LogId {
            index: 1_000,
            ..LogId::default()
        }),
        total: data.len() as u64,
        ..SnapshotPieceRequest::default()
    };
    let install = SnapshotPieceRequest {
        install: true,
        ..piece.clone()
    };
    let with_data = SnapshotPieceRequest {
        crc32c: crc32c::crc32c(data),
        data: data.to_vec(),
        ..piece
    };
    [with_data, install]
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_pieces_are_refused_and_leave_no_bytes() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    let vote = Vote {
        term: leads.status().term,
        voted_for: leads.id().get(),
        committed: true,
    };
    let transfer = |data: &[u8]| transfer(&nodes, [leader, follower], vote, data);
    let [good, install] = transfer(b"no snapshot");
    let [oversized, _] = transfer(&vec![0; CHUNK_BYTES_MAX + 1]);
    let flipped = SnapshotPieceRequest {
        crc32c: good.crc32c ^ 1,
        ..good.clone()
    };
    let beyond_the_end = SnapshotPieceRequest {
        total: 1,
        ..good.clone()
    };
    let after_a_gap = SnapshotPieceRequest {
        offset: 1,
        ..good.clone()
    };
    let mut client = follows.peer_client().await;
    for (what, piece, outcome) in [
        ("a flipped bit", flipped, Err(Code::DataLoss)),
        ("a piece over its limit", oversized, Err(Code::ResourceExhausted)),
        ("a piece beyond the end", beyond_the_end, Err(Code::InvalidArgument)),
        ("a piece after a gap", after_a_gap, Ok(0)),
        ("an end without pieces", install.clone(), Ok(0)),
    ] {
        let response = client.snapshot_piece(piece).await;
        let received = response.map(|response| response.into_inner().received);
        assert_eq!(received.map_err(|refused| refused.code()), outcome, "{what}");
        assert_eq!(folder_bytes(&follows.path.join("snapshots")), 0, "{what}");
    }
    client.snapshot_piece(good).await.unwrap();
    let refused = client.snapshot_piece(install).await.unwrap_err();
    assert_eq!(refused.code(), Code::Internal, "{refused}");
    assert_eq!(folder_bytes(&follows.path.join("snapshots")), 0);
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
        let [piece, install] = transfer(&nodes, [leader, follower], vote, &data);
        client.snapshot_piece(piece).await.unwrap();
        let refused = client.snapshot_piece(install).await.unwrap_err();
        assert_eq!(refused.code(), Code::Internal, "{refused}");
        assert_eq!(folder_bytes(&follows.path.join("snapshots")), 0);
        assert_eq!(futures::poll!(&mut ended).is_ready(), ends, "{vote:?}");
    }
    let said = follows.node().fatal().await.to_string();
    for part in ["needs feature level 4294967295", "start the newer build again"] {
        assert!(said.contains(part), "it says {part}: {said}");
    }
}
