//! What the keeper saves, also on a failing disk, and what it holds after a restart.

use super::*;
use crate::fixtures::{FailingDisk, HangingDisk};
use crate::list_store::FloorPolicy;

#[tokio::test]
async fn saves_an_adopted_list_before_acknowledging_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    let list = list_of(CLUSTER, 5, &[1, 2, 3]);
    let answer = offered(&mut first, update(&list)).await;
    assert!(
        matches!(answer, Answer::Ack { version: Some(version), .. } if version == list.version()),
        "{answer:?}"
    );
    drop(first);
    let second = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(held_version(&second), Some(list.version().to_string()));
    assert_eq!(second.telemetry.status().borrow().source, Source::Newest);
}

#[tokio::test]
async fn reports_a_full_disk_and_saves_the_list_later() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FailingDisk::after(0);
    let mut kept = kept(dir.path(), disk.clone());
    let list = list_of(CLUSTER, 5, &[1, 2, 3]);
    let answer = offered(&mut kept, update(&list)).await;
    assert!(matches!(answer, Answer::Ack { .. }));
    assert_eq!(
        held_version(&kept),
        Some(list.version().to_string()),
        "it is used nevertheless"
    );
    assert!(!kept.telemetry.status().borrow().saved);
    assert!(
        kept.telemetry
            .events
            .kept()
            .iter()
            .any(|one| matches!(one.event, Event::NotSaved { .. }))
    );

    assert_eq!(lasting(&kept), [Kind::NotSaved]);

    disk.repair();
    assert!(disk.left() > 0);
    kept.keeper.save().await;
    assert!(kept.telemetry.status().borrow().saved);
    assert_eq!(lasting(&kept), [], "the condition is resolved");
    drop(kept);
    assert_eq!(
        held_version(&super::kept(dir.path(), Arc::new(HostDisk))),
        Some(list.version().to_string())
    );
}

#[tokio::test]
async fn restarted_keeper_resumes_from_the_list_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FailingDisk::after(usize::MAX);
    let mut first = kept(dir.path(), disk.clone());
    let (older, newer) = (list_of(CLUSTER, 5, &[1, 2, 3]), list_of(CLUSTER, 9, &[1, 2, 3]));
    offered(&mut first, update(&older)).await;
    disk.fill();
    offered(&mut first, update(&newer)).await;
    let published = first.published.clone();
    drop(first);

    let mut lists = published.lists.subscribe();
    lists.mark_unchanged();
    let mut second = kept_after(published, dir.path(), disk.clone());
    assert!(!lists.has_changed().unwrap(), "subscribers see no older list");
    assert_eq!(held_version(&second), Some(newer.version().to_string()));
    assert!(!second.telemetry.status().borrow().saved, "it is only in memory");
    let answer = offered(&mut second, update(&older)).await;
    assert!(
        matches!(&answer, Answer::Nack { refusal, .. } if refusal.code() == "stale"),
        "{answer:?}"
    );
    assert!(second.keeper.unsaved.is_some(), "another save is scheduled");
    disk.repair();
    second.keeper.save().await;
    drop(second);
    assert_eq!(
        held_version(&kept(dir.path(), Arc::new(HostDisk))),
        Some(newer.version().to_string())
    );
}

#[tokio::test]
async fn restarted_keeper_ignores_memory_of_a_former_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut first, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    let published = first.published.clone();
    drop(first);
    crate::list_store::trust(dir.path(), ClusterId::from_u128(CLUSTER + 1), FloorPolicy::Kept).unwrap();
    let second = kept_after(published, dir.path(), Arc::new(HostDisk));
    assert_eq!(held_version(&second), None);
}

#[tokio::test]
async fn hanging_disk_does_not_delay_the_list() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(HangingDisk::default());
    let mut kept = kept(dir.path(), disk.clone());
    let (first, second) = (list_of(CLUSTER, 5, &[1, 2, 3]), list_of(CLUSTER, 9, &[1, 2, 3]));
    kept.keeper.save_max = Duration::from_millis(50);
    disk.hang(true);
    for list in [&first, &second] {
        let answer = offered(&mut kept, update(list)).await;
        assert!(matches!(answer, Answer::Ack { .. }), "{answer:?}");
        assert_eq!(held_version(&kept), Some(list.version().to_string()));
        assert!(!kept.telemetry.status().borrow().saved);
    }
    assert!(
        kept.telemetry
            .events
            .kept()
            .iter()
            .any(|one| matches!(one.event, Event::NotSaved { .. }))
    );
    disk.hang(false);
    while kept.keeper.unsaved.is_some() {
        kept.keeper.save().await;
        tokio::task::yield_now().await;
    }
    drop(kept);
    assert_eq!(
        held_version(&super::kept(dir.path(), Arc::new(HostDisk))),
        Some(second.version().to_string())
    );
}

#[tokio::test]
async fn saves_the_list_once_a_read_only_directory_becomes_writable() {
    let dir = tempfile::tempdir().unwrap();
    let first = list_of(CLUSTER, 5, &[1, 2, 3]);
    let mut before = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut before, update(&first)).await;
    drop(before);
    let lock = dir.path().join("lock");
    std::fs::remove_file(&lock).unwrap();
    std::fs::create_dir(&lock).unwrap();

    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(held_version(&kept), Some(first.version().to_string()));
    assert_eq!(
        (lasting(&kept), kept.telemetry.status().borrow().saved),
        (vec![Kind::NotSaved], true)
    );
    kept.keeper.save().await;
    assert!(kept.telemetry.status().borrow().saved, "the list in use is on the disk");
    let next = list_of(CLUSTER, 6, &[1, 2, 3]);
    offered(&mut kept, update(&next)).await;
    assert_eq!(
        (lasting(&kept), kept.telemetry.status().borrow().saved),
        (vec![Kind::NotSaved], false)
    );

    std::fs::remove_dir(&lock).unwrap();
    kept.keeper.save().await;
    assert_eq!((lasting(&kept), kept.telemetry.status().borrow().saved), (vec![], true));
    drop(kept);
    assert_eq!(
        held_version(&super::kept(dir.path(), Arc::new(HostDisk))),
        Some(next.version().to_string())
    );
}

#[tokio::test]
async fn rejects_an_older_list_after_a_restart_without_the_saved_list() {
    let dir = tempfile::tempdir().unwrap();
    let start = || kept(dir.path(), Arc::new(HostDisk));
    offered(&mut start(), update(&list_of(CLUSTER, 9, &[1, 2, 3]))).await;
    std::fs::remove_file(dir.path().join("list.current")).unwrap();
    let answer = offered(&mut start(), update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    assert!(
        matches!(
            answer,
            Answer::Nack {
                refusal: Refusal::Stale { .. },
                ..
            }
        ),
        "{answer:?}"
    );
}

#[tokio::test]
async fn repairs_and_reports_an_emptied_or_deleted_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    for file in ["list.current", "floor"].map(|name| dir.path().join(name)) {
        let saved = std::fs::read(&file).unwrap();
        std::fs::write(&file, "").unwrap();
        kept.keeper.repair().await;
        assert_eq!(std::fs::read(&file).unwrap(), saved);
        std::fs::remove_file(&file).unwrap();
        kept.keeper.repair().await;
        assert_eq!(std::fs::read(&file).unwrap(), saved);
    }
    kept.keeper.repair().await;
    let events = kept.telemetry.events.kept();
    let repairs = events.iter().filter(|kept| kept.event.kind() == Kind::FileRepaired);
    assert_eq!(repairs.count(), 4);
}
