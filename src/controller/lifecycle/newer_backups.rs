//! Finds backups that are newer than a controller's data, as after that data was put back from a copy. A start refuses
//! such data, and a recovery takes the backup instead.

use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::admin::backup::files::{BackupFiles, snapshots_in};
use crate::config::ControllerConfig;
use crate::error::OlderData;
use pilothouse_domain::state::ClusterState;
use pilothouse_raft::recovery::state_in;
use pilothouse_storage::{Assignment, Directory, SnapshotFile};

/// A start waits this long for its folder of backups, which may be on a share that hangs.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if this controller's newest backup is beyond the end of its log. It blocks. The backups of other controllers
/// prove nothing, because a member may lag behind.
pub fn compare(config: &ControllerConfig, directory: &Directory) -> Result<(), OlderData> {
    let (Some(backup), Some(assignment)) = (&config.backup, directory.marker().assignment) else {
        return Ok(());
    };
    let files = BackupFiles::new(backup.dir.clone(), assignment.cluster, assignment.epoch, &config.name);
    let paths = files.newest_first(SystemTime::now()).unwrap_or_default();
    let Some(newest) = paths.iter().find_map(|path| SnapshotFile::open(path).ok()) else {
        return Ok(());
    };
    let log = directory.log();
    let purged = log.purged().map(|position| position.index);
    let covered = directory.snapshots().newest().map(|file| file.position().index);
    let log_end = log.last_index().max(purged).max(covered).unwrap_or(0);
    if newest.position().index <= log_end {
        return Ok(());
    }
    Err(OlderData {
        data_dir: config.data_dir.clone(),
        log_end,
        backup: newest.path().to_owned(),
        saved: newest.position().index,
    })
}

/// [`compare`] for a start.
#[cfg_attr(test, allow(dead_code, reason = "the unit tests start no controller"))]
pub(super) async fn compare_in_time(config: &ControllerConfig, directory: &Directory) -> Result<(), OlderData> {
    if config.backup.is_none() {
        return Ok(());
    }
    let config = config.clone();
    let directory = directory.clone();
    let comparing = pilothouse_ops::blocking(move || compare(&config, &directory));
    tokio::time::timeout(SEARCH_TIMEOUT, comparing)
        .await
        .unwrap_or_else(|_| {
            tracing::warn!("backup.dir does not respond, so the data is not compared with the newest backup");
            Ok(())
        })
}

/// The newest whole snapshot in `dir` that continues the history of `state`, whichever controller has saved it.
/// `assignment` names the cluster and the epoch, which a salvaged state may have lost.
pub(super) fn newest_after(
    state: &ClusterState,
    assignment: Assignment,
    dir: &Path,
) -> Option<(SnapshotFile, ClusterState)> {
    let whole = snapshots_in(dir).into_iter().filter_map(|path| {
        let position = SnapshotFile::open(&path).ok()?.position();
        (Some(position) > state.applied).then_some((position, path))
    });
    let mut newer = Vec::from_iter(whole);
    newer.sort();
    let mut read = newer.iter().rev().filter_map(|(_, path)| state_in(path).ok());
    read.find(|(_, saved)| match (state.identity, saved.identity) {
        (Some(own), other) => Some(own) == other,
        (None, Some(other)) => other.cluster == assignment.cluster && other.epoch == assignment.epoch,
        (None, None) => false,
    })
}
