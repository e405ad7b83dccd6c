//! Scheduled backups of a controller.

use std::os::unix::fs::PermissionsExt as _;

use pilothouse_controller::config::{BackupFile, ControllerFile};
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::AddMember;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_raft::recovery::state_in;
use tempfile::TempDir;

use support::controllers::cluster::{Cluster, eventually};
use support::http::get;

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_retried_until_it_is_saved_and_copied_off_the_host() {
    let (mut cluster, here, elsewhere) = (Cluster::of(1).await, TempDir::new().unwrap(), TempDir::new().unwrap());
    let dir = here.path().join("backups");
    let backup = BackupFile {
        dir: Some(dir.clone()),
        after_save: Some(format!(
            "cp \"$SNAPSHOT_FILE\" {}/there/ 2>/dev/null",
            elsewhere.path().display()
        )),
        ..BackupFile::default()
    };
    let controller = cluster
        .newcomer_with(
            "controller-2",
            ControllerFile {
                backup,
                ..ControllerFile::default()
            },
        )
        .await;
    let peer = format!("http://{}", cluster.controllers[controller].peer);
    cluster.change(0, Change::Add(AddMember { peer })).await.unwrap();
    let events = cluster.controllers[controller].running().events().clone();
    let failure = async |of: &str| {
        let lasts = |events: &pilothouse_ops::events::Events| {
            let failed = events
                .active_conditions()
                .into_iter()
                .find(|one| one.event.kind() == Kind::BackupFailed);
            failed.filter(|one| one.event.to_string().contains(of)).map(drop)
        };
        eventually(of, async || lasts(&events)).await;
    };
    failure("backups").await;

    std::fs::create_dir(&dir).unwrap();
    failure("backup.after_save").await;
    let saved = |dir: &std::path::Path| std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).next();
    let file = saved(&dir).unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let there = elsewhere.path().join("there");
    std::fs::create_dir(&there).unwrap();
    eventually("the backup is copied off the host", async || {
        events
            .active_conditions()
            .iter()
            .all(|one| one.event.kind() != Kind::BackupFailed)
            .then_some(())
    })
    .await;
    let copied = saved(&there).unwrap();
    assert_eq!(
        copied.file_name(),
        file.file_name(),
        "a backup that waits for its command is not repeated"
    );
    let (_, state) = state_in(&copied).unwrap();
    assert_eq!(state.membership.unwrap().membership.members().count(), 2);
    let metrics = get(cluster.controllers[controller].http.port(), "/metrics")
        .await
        .unwrap()
        .1;
    let time = metrics
        .lines()
        .find_map(|line| line.strip_prefix("pilothouse_backup_time_seconds "))
        .unwrap();
    assert!(time.parse::<u64>().unwrap() > 1_700_000_000, "{time}");
}
