//! Unusable data directories: each is refused with its defect and a remedy, and stays unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_storage::{
    Assignment, Directory, DirectoryOptions, IoMode, Log as _, LogError, MetaKey, OpenError, SledLog,
};

use support::storage::{entry, vote};

fn assignment(id: u64, cluster: u128) -> Assignment {
    Assignment {
        cluster: ClusterId::from_u128(cluster),
        epoch: Epoch::FIRST,
        id: ControllerId::new(id).unwrap(),
    }
}

/// A directory of controller 1 of cluster 7 with ten entries, closed in an orderly way.
fn closed_directory() -> tempfile::TempDir {
    let folder = crashed_directory();
    Directory::open(folder.path()).unwrap().close().unwrap();
    folder
}

/// The same, left behind by a crash. Each entry was acknowledged separately.
fn crashed_directory() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    // Without background threads, nothing follows the last write.
    let settings = DirectoryOptions {
        io_mode: IoMode::Inline,
        ..DirectoryOptions::default()
    };
    let directory = Directory::open_with(folder.path(), settings).unwrap();
    directory.assign(assignment(1, 7)).unwrap();
    for index in 0..10 {
        directory.log().append(&[entry(index)]).unwrap();
        directory.log().sync().unwrap();
    }
    folder
}

/// Every file with its content, except for the lock, which any attempt to open may change.
fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut folders = vec![folder.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for file in fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()) {
            if file.is_dir() {
                folders.push(file);
            } else if !file.ends_with("LOCK") {
                files.insert(file.clone(), fs::read(file).unwrap());
            }
        }
    }
    files
}

fn refused(folder: &Path) -> OpenError {
    let before = content(folder);
    let refused = Directory::open(folder).expect_err("it must be refused");
    assert_eq!(content(folder), before, "nothing is overwritten");
    let text = refused.to_string();
    assert!(
        text.contains(&folder.display().to_string()) && text.len() > 60,
        "the error names the directory and a remedy: {text}"
    );
    refused
}

#[test]
fn refuses_a_directory_in_use() {
    let folder = closed_directory();
    let _held = Directory::open(folder.path()).unwrap();
    assert!(matches!(Directory::open(folder.path()), Err(OpenError::Locked { .. })));
}

#[test]
fn opens_a_directory_whose_lock_is_released_late() {
    let folder = closed_directory();
    // As a child process of the owner does between fork and exec.
    let lock = std::fs::File::open(folder.path().join("LOCK")).unwrap();
    lock.lock().unwrap();
    let (_owner, never) = std::sync::mpsc::sync_channel::<()>(0);
    let began = std::time::Instant::now();
    let holder = std::thread::spawn(move || {
        let _ = never.recv_timeout(Duration::from_millis(100));
        lock.unlock().unwrap();
        began.elapsed()
    });
    let opened = Directory::open(folder.path()).map(drop);
    // On a busy machine, the holder may outlast the half second that `open` waits.
    let held = holder.join().unwrap();
    assert!(opened.is_ok() || held >= Duration::from_millis(500), "{opened:?}");
}

#[test]
fn refuses_a_directory_of_another_controller_or_cluster() {
    let folder = closed_directory();
    let directory = Directory::open(folder.path()).unwrap();
    let (other, foreign) = (assignment(2, 7), assignment(1, 8));
    assert!(matches!(
        directory.check_owner(Some(other.id), None),
        Err(OpenError::OtherController { .. })
    ));
    assert!(matches!(
        directory.check_owner(None, Some(foreign.cluster)),
        Err(OpenError::OtherCluster { .. })
    ));
    assert!(matches!(
        directory.assign(other),
        Err(OpenError::OtherController { .. })
    ));
    assert!(matches!(directory.assign(foreign), Err(OpenError::OtherCluster { .. })));
    assert_eq!(directory.marker().assignment, Some(assignment(1, 7)));
}

#[test]
fn refuses_a_newer_format_and_a_damaged_marker() {
    let folder = closed_directory();
    let marker = folder.path().join("FORMAT");
    let text = fs::read_to_string(&marker).unwrap();
    fs::write(&marker, text.replace("format 1", "format 99")).unwrap();
    assert!(matches!(
        refused(folder.path()),
        OpenError::NewerFormat { found: 99, .. }
    ));
    for damaged in ["", "something else\n", &text[..text.len() / 2]] {
        fs::write(&marker, damaged).unwrap();
        assert!(
            matches!(refused(folder.path()), OpenError::DamagedMarker { .. }),
            "{damaged:?}"
        );
    }
}

#[test]
fn refuses_a_directory_without_its_marker_or_log() {
    let folder = closed_directory();
    let marker = folder.path().join("FORMAT");
    let kept = fs::read(&marker).unwrap();
    fs::remove_file(&marker).unwrap();
    assert!(matches!(refused(folder.path()), OpenError::NoMarker { .. }));
    fs::write(&marker, kept).unwrap();
    fs::remove_dir_all(folder.path().join("log")).unwrap();
    assert!(matches!(refused(folder.path()), OpenError::LogLost { .. }));
}

#[test]
fn refuses_a_directory_combined_from_two_others() {
    let (one, other) = (closed_directory(), closed_directory());
    fs::copy(other.path().join("FORMAT"), one.path().join("FORMAT")).unwrap();
    assert!(matches!(Directory::open(one.path()), Err(OpenError::ForeignLog { .. })));
}

#[test]
fn opens_a_directory_with_a_leftover_of_an_interrupted_recovery() {
    let folder = closed_directory();
    fs::write(folder.path().join("log/snap.0000000000000001.generating"), b"half").unwrap();
    let directory = Directory::open(folder.path()).unwrap();
    assert_eq!(directory.log().last_index(), Some(9));
    assert_eq!(directory.log().load(MetaKey::Vote).unwrap(), None);
}

#[test]
fn detects_a_damaged_entry_before_any_read() {
    let folder = closed_directory();
    // One byte of an entry is changed in every copy in the engine's own file.
    let database = folder.path().join("log/db");
    let mut bytes = fs::read(&database).unwrap();
    let needle = entry(9).bytes.slice(..64);
    let places: Vec<_> = (0..bytes.len() - 64)
        .filter(|place| bytes[*place..].starts_with(&needle))
        .collect();
    assert!(!places.is_empty(), "entries are stored as they are");
    places.iter().for_each(|place| bytes[place + 7] ^= 1);
    fs::write(&database, bytes).unwrap();
    let outcome = Directory::open(folder.path()).map(|directory| directory.log().range(0, 10, usize::MAX));
    match outcome {
        Err(refused) => assert!(refused.to_string().len() > 60, "{refused}"),
        Ok(read) => panic!(
            "the directory was opened, with {:?} of ten entries",
            read.map(|records| records.len())
        ),
    }
}

/// Saves the vote of a term durably.
fn save_vote(folder: &Path, term: u64) {
    let directory = Directory::open(folder).unwrap();
    directory.log().save(MetaKey::Vote, &vote(term)).unwrap();
    directory.close().unwrap();
}

#[test]
fn refuses_a_directory_that_lost_its_vote() {
    let folder = closed_directory();
    let log = folder.path().join("log");
    save_vote(folder.path(), 5);
    let (before, mark) = (content(&log), log.join("voted"));
    save_vote(folder.path(), 6);
    let marked = fs::read(&mark).unwrap();
    // The engine drops a damaged part at its end without an error, which leaves its earlier state.
    let forget = || {
        fs::remove_dir_all(&log).unwrap();
        for (file, content) in &before {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
    };
    forget();
    fs::write(&mark, &marked).unwrap();
    let refused = Directory::open(folder.path()).unwrap_err();
    assert!(
        matches!(
            &refused,
            OpenError::Log {
                source: LogError::VoteLost { .. },
                ..
            }
        ),
        "{refused}"
    );
    let text = refused.to_string();
    for part in [
        log.parent().unwrap().to_str().unwrap(),
        "term 6 for 1",
        "term 5 for 1",
        "add it again",
    ] {
        assert!(text.contains(part), "the error names {part}: {text}");
    }
    forget();
    assert!(
        Directory::open(folder.path()).is_ok(),
        "the mark matches the older vote"
    );
}

#[test]
fn marks_the_vote_of_a_directory_from_an_older_build() {
    let folder = closed_directory();
    let mark = folder.path().join("log/voted");
    assert!(!mark.exists(), "no vote yet");
    save_vote(folder.path(), 5);
    let marked = fs::read(&mark).unwrap();
    fs::remove_file(&mark).unwrap();
    drop(Directory::open(folder.path()).unwrap());
    assert_eq!(fs::read(&mark).unwrap(), marked);
    // An older build saves a vote that is newer than the mark.
    save_vote(folder.path(), 6);
    fs::write(&mark, &marked).unwrap();
    drop(Directory::open(folder.path()).unwrap());
    assert_ne!(fs::read(&mark).unwrap(), marked);
}

#[test]
fn detects_a_damaged_vote_instead_of_using_an_older_one() {
    let folder = closed_directory();
    save_vote(folder.path(), 5);
    save_vote(folder.path(), 6);
    let database = folder.path().join("log/db");
    let mut bytes = fs::read(&database).unwrap();
    let needle = pilothouse_storage::log::record::encode_meta(MetaKey::Vote, &vote(6));
    let places: Vec<_> = (0..bytes.len())
        .filter(|place| bytes[*place..].starts_with(&needle))
        .collect();
    assert!(!places.is_empty(), "a vote is stored as it is");
    places.iter().for_each(|place| bytes[place + 6] ^= 1);
    fs::write(&database, bytes).unwrap();
    let outcome = Directory::open(folder.path()).map(|directory| directory.log().load(MetaKey::Vote));
    match outcome {
        Err(refused) => assert!(refused.to_string().contains("add it again"), "{refused}"),
        Ok(vote) => panic!("the directory was opened with the vote {vote:?}"),
    }
}

#[test]
fn older_builds_open_a_directory_only_after_an_orderly_stop() {
    let folder = crashed_directory();
    let marker = || fs::read_to_string(folder.path().join("FORMAT")).unwrap();
    assert!(
        marker().contains("\nformat 2\n"),
        "older builds refuse it: {}",
        marker()
    );
    let directory = Directory::open(folder.path()).unwrap();
    directory.log().append(&[entry(10)]).unwrap();
    directory.close().unwrap();
    assert!(
        directory.log().append(&[entry(11)]).is_err(),
        "a closed log accepts no entry"
    );
    directory.close().expect("a second close succeeds");
    drop(directory);
    assert!(marker().contains("\nformat 1\n"), "{}", marker());
    // Older builds know only the store and continue in it.
    let store = SledLog::open(&folder.path().join("log")).unwrap();
    assert_eq!(
        store.range(0, 99, usize::MAX).unwrap(),
        (0..11).map(entry).collect::<Vec<_>>()
    );
    store.truncate_after(Some(4)).unwrap();
    store.append(&[entry(5)]).unwrap();
    store.sync().unwrap();
    drop(store);
    let directory = Directory::open(folder.path()).unwrap();
    assert_eq!(
        directory.log().range(0, 99, usize::MAX).unwrap(),
        (0..6).map(entry).collect::<Vec<_>>()
    );
}

#[test]
fn refuses_a_journal_without_an_acknowledged_write() {
    let folder = crashed_directory();
    let journal = folder.path().join("log/journal-0");
    let intact = fs::read(&journal).unwrap();
    // Other entries contain the beginning of the last one too.
    let needle = entry(9).bytes.slice(..40);
    let mut places = (0..intact.len()).filter(|place| intact[*place..].starts_with(&needle));
    let (first, last) = (places.next().unwrap(), places.next_back().unwrap());
    let damage = |place: usize| {
        let mut damaged = intact.clone();
        damaged[place + 7] ^= 1;
        fs::write(&journal, damaged).unwrap();
    };
    damage(first);
    let text = Directory::open(folder.path()).unwrap_err().to_string();
    assert!(text.contains("is missing") && text.contains("add it again"), "{text}");
    // A crash may have truncated the last entry before it was acknowledged.
    damage(last);
    assert_eq!(Directory::open(folder.path()).unwrap().log().last_index(), Some(8));
}

#[tokio::test]
async fn a_write_to_a_deleted_log_is_not_acknowledged() {
    for name in ["log/db", "log/journal-0", "log/journal-1"] {
        let folder = closed_directory();
        // The sync then ends within its request.
        let settings = DirectoryOptions {
            io_mode: IoMode::Inline,
            ..DirectoryOptions::default()
        };
        let directory = Directory::open_with(folder.path(), settings).unwrap();
        directory.log().append(&[entry(10)]).unwrap();
        directory.flusher().sync().await.unwrap();

        fs::remove_file(folder.path().join(name)).unwrap();
        directory.log().append(&[entry(11)]).unwrap();
        let forbidden = Box::new(|result| panic!("the write was answered with {result:?}"));
        directory.flusher().request_sync(forbidden).await.unwrap();
        assert_eq!(directory.lost_file(), Some(folder.path().join(name).as_path()));
    }
}
