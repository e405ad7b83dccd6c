//! A real, small file system that fills up: acknowledged entries stay, and the log recovers when there is room.
//!
//! It is mounted in a namespace of its own.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_raft::{Bootstrap, InitialMember, Node, NodeSettings, Seams};
use pilothouse_storage::log::Record;
use pilothouse_storage::{Directory, FreeSpace, OpenError};
use tokio::net::TcpListener;

use super::writer::{command, entry, open_gently, say};
use support::{SOON, eventually, expect};

/// Size of the file system, of which a reserve of 16 MiB must stay free.
const MOUNT: &str = "mount -t tmpfs -o size=48m tmpfs \"$STORING_DIRECTORY\" && exec \"$@\"";
/// Entries between two snapshots.
const SNAPSHOT_EVERY: u64 = 10;

#[test]
fn log_recovers_from_a_full_disk_without_losing_entries() {
    on_a_small_disk("until full");
}

#[test]
fn controller_continues_without_room_for_a_snapshot() {
    on_a_small_disk("without snapshots");
}

/// Runs a role in a small file system.
fn on_a_small_disk(role: &str) {
    let folder = tempfile::tempdir().unwrap();
    let namespace = ["unshare", "--user", "--map-root-user", "--mount"];
    let under = [&namespace[..], &["sh", "-c", MOUNT, "sh"]].concat();
    let ended = command(&under, role, folder.path()).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && said.contains("everything is there"), "{said}");
}

/// In the small file system: writes until the disk is full, continues when there is room, and opens the directory
/// again.
pub(super) async fn write_until_full(mount: &Path) {
    let (data, ballast) = (mount.join("data"), mount.join("ballast"));
    fs::write(&ballast, vec![0; 20 * 1024 * 1024]).unwrap();
    let directory = open_gently(&data).unwrap();
    let flusher = directory.flusher();
    let mut acknowledged = 0;
    let mut waiting = loop {
        let large = Record {
            index: acknowledged,
            bytes: vec![7; 64 * 1024].into(),
        };
        directory.log().append(&[large]).unwrap();
        let mut synced = Box::pin(flusher.sync());
        let full = async || expect(flusher.sync_times().disk_full, || "the disk has room".to_owned());
        tokio::select! {
            written = &mut synced => written.unwrap(),
            () = eventually("the disk is full", SOON, full) => break synced,
        }
        acknowledged += 1;
    };
    assert!(acknowledged > 10, "{acknowledged}");
    let nothing = tokio::time::timeout(Duration::from_millis(1_500), &mut waiting).await;
    assert!(nothing.is_err(), "something was acknowledged on a full disk");
    assert_eq!(
        directory.log().range(0, acknowledged, usize::MAX).unwrap().len() as u64,
        acknowledged,
        "reads go on"
    );
    fs::remove_file(&ballast).unwrap();
    tokio::time::timeout(SOON, waiting)
        .await
        .expect("it continues without help")
        .unwrap();
    drop((flusher, directory));
    // How much the log has taken depends on the size of its journal, which is random.
    let free_bytes = FreeSpace::of_disk().free_bytes(mount).unwrap();
    fs::write(&ballast, vec![0; usize::try_from(free_bytes).unwrap() - 1024 * 1024]).unwrap();
    match open_gently(&data) {
        Err(refused @ OpenError::DiskFull { .. }) => say(&refused.to_string()),
        other => panic!("a start on a full disk is refused: {other:?}"),
    }
    fs::remove_file(&ballast).unwrap();
    let directory = open_gently(&data).unwrap();
    assert_eq!(directory.log().last_index(), Some(acknowledged));
    let kept = directory.log().range(0, acknowledged + 1, usize::MAX).unwrap();
    assert!(kept.iter().all(|record| record.bytes == vec![7; 64 * 1024]));
    directory.log().append(&[entry(acknowledged + 1)]).unwrap();
    directory.flusher().sync().await.unwrap();
    say(&format!(
        "{acknowledged} entries were acknowledged and everything is there"
    ));
}

/// In the small file system: a controller without room for snapshots still accepts entries. A failure of its disk
/// would end this process, as it would end a controller.
pub(super) async fn go_on_without_snapshots(mount: &Path) {
    fs::write(mount.join("ballast"), vec![0; 20 * 1024 * 1024]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let at = |host: &str| format!("http://{host}:{port}").parse().unwrap();
    let (id, name) = (ControllerId::new(1).unwrap(), "controller-1");
    let members = vec![InitialMember {
        id,
        name: name.parse().unwrap(),
        peer: at("127.0.0.1"),
    }];
    let mut settings = NodeSettings::new(name.parse().unwrap(), Some(id), Bootstrap::InitialMembers(members));
    (settings.peer, settings.router) = (vec![at("127.0.0.1")], vec![at("127.0.0.2")]);
    (settings.admin, settings.snapshot_every_entries) = (vec![at("127.0.0.3")], SNAPSHOT_EVERY);
    let directory = Directory::open(&mount.join("data")).unwrap();
    let node = Node::start(settings, directory, Seams::default()).await.unwrap();
    let not_yet = || "not yet".to_owned();
    eventually("it leads", SOON, async || expect(node.status().leads(), not_yet)).await;
    for _ in 0..3 * SNAPSHOT_EVERY {
        node.take_checkpoint().await.unwrap();
    }
    eventually("a snapshot was skipped", SOON, async || {
        expect(node.skipped_snapshots() > 0, not_yet)
    })
    .await;
    assert_eq!(node.status().snapshot, None);
    node.take_checkpoint().await.unwrap();
    let trial = node.try_level(FeatureLevel::SUPPORTED).await.unwrap_err();
    assert!(trial.is_transient(), "{trial}");
    fs::remove_file(mount.join("ballast")).unwrap();
    node.try_level(FeatureLevel::SUPPORTED).await.unwrap();
    node.shutdown().await;
    say("it went on without a snapshot, and everything is there");
}
