//! Tests of the data directory with failing steps and damaged files. A usable list always remains.

use std::fs;

use super::*;
use crate::fixtures::{CLUSTER, FailingDisk, generation, id, list_of};

fn open(dir: &Path) -> SavedState {
    ListStore::open(dir, Arc::new(HostDisk)).unwrap().1
}

fn trust_in(list: &Generation) -> Trust {
    let mut trust = Trust::default();
    trust.raise(list);
    trust.retire(&list.held.list);
    trust
}

/// A directory with two saved lists: version 5, then version 9.
fn saved() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap();
    for list in [generation(5, &[1, 2, 3]), generation(9, &[2, 3, 4])] {
        store.save(&list, &trust_in(&list), &[]).unwrap();
    }
    dir
}

#[test]
fn loads_saved_lists() {
    let dir = saved();
    let loaded = open(dir.path());
    assert_eq!(loaded.current, Some(generation(9, &[2, 3, 4])));
    assert_eq!(loaded.previous, Some(generation(5, &[1, 2, 3])));
    assert_eq!(loaded.trust.floor, Some(generation(9, &[2, 3, 4]).held.floor()));
    assert_eq!(loaded.trust.retired, [id(1)].into());
    assert!(loaded.set_aside.is_empty());
}

#[test]
fn list_that_two_signed_stays_in_place_of_a_later_one_of_a_sole_voter() {
    let dir = tempfile::tempdir().unwrap();
    let history: [(u64, &[u64], &[u64]); 3] = [(5, &[1], &[1, 2]), (90, &[1], &[1]), (9, &[1, 4], &[1, 4])];
    for (index, voters, signers) in history {
        let (store, mut loaded) = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap();
        let mut list = generation(index, voters);
        (list.held.rank, list.held.signers) = (Rank::Majority, signers.iter().copied().map(id).collect());
        loaded.trust.raise(&list);
        store.save(&list, &loaded.trust, &[]).unwrap();
        drop(store);
        assert_eq!(open(dir.path()).trust, loaded.trust);
        assert_eq!(loaded.trust.floor, Some(list.held.floor()));
    }
}

#[test]
fn a_usable_list_remains_after_any_failed_step_of_a_save() {
    let next = generation(12, &[3, 4, 5]);
    let reserve = [ReserveController {
        id: id(2),
        endpoints: vec!["http://10.0.0.2:7002".parse().unwrap()],
    }];
    for steps in 0.. {
        let dir = saved();
        let disk = FailingDisk::after(steps);
        let (store, _) = ListStore::open(dir.path(), disk.clone()).unwrap();
        let outcome = store.save(&next, &trust_in(&next), &reserve);
        drop(store);
        let loaded = open(dir.path());
        let current = loaded.current.expect("a usable list remains");
        assert!(
            current == next || current == generation(9, &[2, 3, 4]),
            "after {steps} steps: {current:?}"
        );
        assert!(
            loaded.set_aside.is_empty(),
            "after {steps} steps: {:?}",
            loaded.set_aside
        );
        assert!(loaded.trust.floor.unwrap().version >= generation(9, &[2, 3, 4]).held.list.version());
        if outcome.is_ok() {
            assert_eq!(current, next, "a successful save is complete");
            assert!(steps > 5, "each of the several steps was made to fail");
            return;
        }
        disk.repair();
        let (store, _) = ListStore::open(dir.path(), disk).unwrap();
        store.save(&next, &trust_in(&next), &reserve).unwrap();
        drop(store);
        assert_eq!(open(dir.path()).current, Some(next.clone()));
    }
}

#[test]
fn a_failed_save_leaves_no_temporary_list() {
    let dir = saved();
    let (store, _) = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap();
    // Nothing can be written there.
    fs::create_dir(dir.path().join(format!("{PREVIOUS}{TEMPORARY}"))).unwrap();
    let next = generation(12, &[3, 4, 5]);
    assert!(store.save(&next, &trust_in(&next), &[]).is_err());
    assert!(!dir.path().join(format!("{CURRENT}{TEMPORARY}")).exists());
}

/// Damages a file and returns what is loaded afterwards.
fn after(file: &str, damage: impl FnOnce(Vec<u8>) -> Vec<u8>) -> (SavedState, Vec<String>) {
    let dir = saved();
    let path = dir.path().join(file);
    let bytes = damage(fs::read(&path).unwrap());
    fs::write(&path, bytes).unwrap();
    let loaded = open(dir.path());
    let mut names = HostDisk.names(dir.path()).unwrap();
    names.retain(|name| quarantine::is_set_aside(name));
    (loaded, names)
}

type Damage = fn(Vec<u8>) -> Vec<u8>;

const DAMAGES: [(&str, Damage); 6] = [
    ("emptied", |_| Vec::new()),
    ("cut", |bytes| bytes[..bytes.len() / 2].to_vec()),
    ("a bit flipped", |mut bytes| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        bytes
    }),
    ("foreign", |_| b"{\"controllers\": []}".to_vec()),
    ("longer than it says", |mut bytes| {
        bytes.push(0);
        bytes
    }),
    ("far too large", |mut bytes| {
        bytes.resize(usize::try_from(frame::FILE_BYTES_MAX).unwrap() + 1, 0);
        bytes
    }),
];

#[test]
fn falls_back_to_the_previous_list_when_the_newest_is_unusable() {
    for (name, damage) in DAMAGES {
        let (loaded, aside) = after(CURRENT, damage);
        assert_eq!(loaded.current, None, "{name}");
        assert_eq!(loaded.previous, Some(generation(5, &[1, 2, 3])), "{name}");
        assert_eq!(aside.len(), 1, "{name}: kept under another name");
        assert!(aside[0].starts_with("list.current.rejected-"), "{aside:?}");
        let floor = loaded.trust.floor.expect("the floor outlives the list").version;
        assert_eq!(
            floor,
            generation(9, &[2, 3, 4]).held.list.version(),
            "{name}: the floor is not lowered"
        );
    }
}

#[test]
fn restores_a_lost_floor_from_the_saved_lists() {
    for (name, damage) in DAMAGES {
        let (loaded, aside) = after(FLOOR, damage);
        assert_eq!(loaded.current, Some(generation(9, &[2, 3, 4])), "{name}");
        assert_eq!(
            loaded.trust.floor,
            Some(generation(9, &[2, 3, 4]).held.floor()),
            "{name}"
        );
        assert_eq!(aside.len(), 1, "{name}");
    }
}

#[test]
fn starts_with_every_file_damaged() {
    let dir = saved();
    for file in FILES {
        fs::write(dir.path().join(file), b"").unwrap();
    }
    let loaded = open(dir.path());
    assert!(loaded.current.is_none() && loaded.previous.is_none());
    assert_eq!(loaded.set_aside.len(), FILES.len());
}

#[test]
fn falling_back_to_an_older_list_keeps_controllers_retired() {
    let dir = saved();
    fs::write(dir.path().join(CURRENT), b"").unwrap();
    let loaded = open(dir.path());
    assert_eq!(
        loaded.previous,
        Some(generation(5, &[1, 2, 3])),
        "controller 1 is a member in it"
    );
    assert_eq!(loaded.trust.retired, [id(1)].into(), "the newest list retired it");
}

#[test]
fn quarantines_a_list_of_another_cluster() {
    let dir = saved();
    let mut foreign = generation(20, &[1, 2]);
    let list = list_of(CLUSTER + 1, 20, &[1, 2]);
    foreign.bytes = pilothouse_rpc::list_codec::encode(&list, foreign.protocol);
    let digest = pilothouse_rpc::list_codec::digest(&foreign.bytes);
    foreign.held = pilothouse_domain::acceptance::HeldList::unsigned(Arc::new(list), digest);
    fs::write(dir.path().join(CURRENT), foreign.seal()).unwrap();
    let loaded = open(dir.path());
    assert_eq!((loaded.current, loaded.set_aside.len()), (None, 1));
    assert_eq!(loaded.previous, Some(generation(5, &[1, 2, 3])));
}

#[test]
fn refuses_a_directory_that_is_in_use() {
    let dir = saved();
    let held = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap();
    let refused = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap_err();
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
    drop(held);
    assert!(ListStore::open(dir.path(), Arc::new(HostDisk)).is_ok());
}

/// Makes the lock file impossible to open for writing, even for root.
fn block_lock(dir: &Path) -> PathBuf {
    let lock = dir.join(LOCK);
    fs::remove_file(&lock).unwrap();
    fs::create_dir(&lock).unwrap();
    lock
}

#[test]
fn reads_but_never_writes_a_directory_that_it_cannot_lock() {
    let dir = saved();
    let lock = block_lock(dir.path());
    fs::write(dir.path().join(PREVIOUS), b"").unwrap();
    assert!(matches!(
        ListStore::open(dir.path(), Arc::new(HostDisk)),
        Err(OpenError::ReadOnly { .. })
    ));
    let (mut store, loaded) = ListStore::open_or_read(dir.path(), Arc::new(HostDisk)).unwrap();
    assert_eq!(loaded.current, Some(generation(9, &[2, 3, 4])));
    assert!(loaded.read_only.is_some());
    assert!(
        matches!(&loaded.set_aside[..], [QuarantinedFile { kept_as: None, .. }]),
        "{:?}",
        loaded.set_aside
    );
    let next = generation(12, &[3, 4, 5]);
    assert!(store.save(&next, &trust_in(&next), &[]).is_err());
    assert!(store.lock_again().is_err());

    fs::remove_dir(lock).unwrap();
    let loaded = store.lock_again().unwrap().expect("it is locked now");
    assert_eq!(
        (loaded.current, loaded.set_aside.len()),
        (Some(generation(9, &[2, 3, 4])), 1)
    );
    assert!(store.lock_again().unwrap().is_none(), "it is locked already");
    store.save(&next, &trust_in(&next), &[]).unwrap();
}

#[test]
fn refuses_a_directory_whose_read_only_lock_is_held() {
    let dir = saved();
    let held = fs::File::open(block_lock(dir.path())).unwrap();
    held.lock().unwrap();
    let refused = ListStore::open_or_read(dir.path(), Arc::new(HostDisk)).unwrap_err();
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
}

#[test]
fn quarantines_everything_but_regular_files() {
    type Make = fn(&Path);
    let makes: [(&str, Make); 3] = [
        ("fifo", |path| {
            nix::unistd::mkfifo(path, nix::sys::stat::Mode::S_IRUSR).unwrap()
        }),
        ("directory", |path| fs::create_dir(path).unwrap()),
        ("device", |path| std::os::unix::fs::symlink("/dev/zero", path).unwrap()),
    ];
    for (name, make) in makes {
        let dir = saved();
        for file in FILES {
            let _ = fs::remove_file(dir.path().join(file));
            make(&dir.path().join(file));
        }
        let loaded = open(dir.path());
        assert_eq!(loaded.set_aside.len(), FILES.len(), "{name}");
        assert!(
            loaded.set_aside.iter().all(|file| file.kept_as.is_some()),
            "{name}: {:?}",
            loaded.set_aside
        );
    }
}

#[test]
fn ignores_and_removes_half_written_files() {
    let dir = saved();
    fs::write(dir.path().join(format!("{CURRENT}{TEMPORARY}")), b"half").unwrap();
    let loaded = open(dir.path());
    assert_eq!(loaded.current, Some(generation(9, &[2, 3, 4])));
    assert!(!dir.path().join(format!("{CURRENT}{TEMPORARY}")).exists());
}

#[test]
fn trust_switches_the_cluster_and_keeps_the_old_files() {
    let dir = saved();
    let other = pilothouse_domain::ids::ClusterId::from_u128(CLUSTER + 1);
    let trusted = trust(dir.path(), other, FloorPolicy::Kept).unwrap();
    assert_eq!(
        trusted.before,
        Some(pilothouse_domain::ids::ClusterId::from_u128(CLUSTER))
    );
    assert!(trusted.kept.len() >= 3, "{:?}", trusted.kept);
    let loaded = open(dir.path());
    assert_eq!(
        loaded.trust,
        Trust {
            cluster: Some(other),
            ..Trust::default()
        }
    );
    assert!(loaded.current.is_none() && loaded.previous.is_none() && loaded.set_aside.is_empty());
    assert!(matches!(
        trust(dir.path(), other, FloorPolicy::Kept),
        Err(TrustError::AlreadyTrusted { .. })
    ));
}

#[test]
fn inspecting_changes_nothing() {
    let dir = saved();
    fs::write(dir.path().join(CURRENT), b"").unwrap();
    let before = HostDisk.names(dir.path()).unwrap().len();
    let inspection = inspect(dir.path()).unwrap();
    assert_eq!(
        inspection.in_use().map(|held| held.list.version()),
        Some(generation(5, &[1]).held.list.version())
    );
    assert!(matches!(inspection.lists[0].state, FileState::Unusable(_)));
    assert_eq!(HostDisk.names(dir.path()).unwrap().len(), before);
}

/// The list and the trust that a router would start with, without retired controllers: for an unsigned list it learns
/// them again from the members.
fn start(dir: &Path) -> (Option<Generation>, Trust) {
    let loaded = open(dir);
    (
        loaded.current,
        Trust {
            retired: Default::default(),
            ..loaded.trust
        },
    )
}

#[test]
fn trust_changes_nothing_if_any_step_fails() {
    let other = pilothouse_domain::ids::ClusterId::from_u128(CLUSTER + 1);
    let same = pilothouse_domain::ids::ClusterId::from_u128(CLUSTER);
    for (cluster, floors) in [(other, FloorPolicy::Kept), (same, FloorPolicy::Reset)] {
        for steps in 0.. {
            let dir = saved();
            let before = start(dir.path());
            let outcome = trust::trust_on(dir.path(), FailingDisk::after(steps), cluster, floors);
            let after = start(dir.path());
            if let Ok(trusted) = outcome {
                assert!(steps > 4, "each of the several steps was made to fail");
                assert_eq!(after.1.cluster, Some(cluster));
                assert_eq!((after.0, after.1.floor), (None, None), "after {steps} steps");
                let kept = trusted
                    .kept
                    .iter()
                    .map(|path| path.file_name().unwrap().to_string_lossy().into_owned());
                assert!(
                    kept.clone().any(|name| name.starts_with("floor.replaced-")),
                    "{:?}",
                    trusted.kept
                );
                break;
            }
            assert_eq!(after, before, "after {steps} steps");
        }
    }
}

#[test]
fn resetting_the_floor_keeps_all_known_controllers_in_the_reserve() {
    let dir = saved();
    let same = pilothouse_domain::ids::ClusterId::from_u128(CLUSTER);
    let refused = trust(dir.path(), same, FloorPolicy::Kept).unwrap_err();
    assert!(refused.to_string().contains("--reset-floor"), "{refused}");
    let trusted = trust(dir.path(), same, FloorPolicy::Reset).unwrap();
    assert_eq!(
        trusted.floor_before,
        Some(generation(9, &[2, 3, 4]).held.list.version())
    );
    assert_eq!(trusted.kept.len(), 3, "{:?}", trusted.kept);
    let loaded = open(dir.path());
    assert_eq!(
        loaded.trust,
        Trust {
            cluster: Some(same),
            ..Trust::default()
        }
    );
    let mut reserved: Vec<_> = loaded.reserve.iter().map(|reserved| reserved.id.get()).collect();
    reserved.sort_unstable();
    assert_eq!(reserved, [1, 2, 3, 4]);
}

#[test]
fn member_of_the_newest_list_is_no_longer_retired() {
    let dir = saved();
    // After a restore to an earlier state, a higher version lists controller 1 again, which list 9 had retired.
    let restored = generation(20, &[1, 2, 3]);
    let (store, loaded) = ListStore::open(dir.path(), Arc::new(HostDisk)).unwrap();
    let mut trust = loaded.trust;
    assert_eq!(trust.retired, [id(1)].into());
    trust.raise(&restored);
    assert!(trust.retired.is_empty(), "{:?}", trust.retired);
    store.save(&restored, &trust, &[]).unwrap();
    drop(store);
    assert!(
        open(dir.path()).trust.retired.is_empty(),
        "loading the previous list does not retire it"
    );
    fs::remove_file(dir.path().join(FLOOR)).unwrap();
    assert!(
        open(dir.path()).trust.retired.is_empty(),
        "nor does losing the floor file"
    );
}

#[test]
fn quarantine_keeps_a_bounded_number_of_files() {
    let dir = saved();
    for _ in 0..12 {
        fs::write(dir.path().join(CURRENT), b"").unwrap();
        let loaded = open(dir.path());
        assert!(loaded.set_aside[0].kept_as.as_ref().is_some_and(|kept| kept.exists()));
    }
    assert_eq!(set_aside(dir.path()).len(), 8);
}

fn set_aside(dir: &Path) -> Vec<String> {
    let mut names = HostDisk.names(dir).unwrap();
    names.retain(|name| quarantine::is_set_aside(name));
    names
}

#[test]
fn reports_a_quarantined_file_even_if_pruning_fails() {
    let dir = saved();
    fs::write(dir.path().join(CURRENT), b"").unwrap();
    // The first five steps try to remove temporary files that do not exist. The rename is the sixth.
    let (_, loaded) = ListStore::open(dir.path(), FailingDisk::after(6)).unwrap();
    assert!(
        loaded.set_aside[0].kept_as.as_ref().is_some_and(|kept| kept.exists()),
        "{:?}",
        loaded.set_aside
    );
}
