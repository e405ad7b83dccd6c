//! Saves backups, which are snapshots that a controller writes on a schedule, and soon after an operator's changes.
//!
//! Each snapshot is checked before an older one is removed. The operator's command `after_save` then copies it to
//! another host, because a backup beside the cluster is lost with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep};

use super::files::{BackupFiles, SavedSnapshot};
use super::{CURRENT_WITHIN, Snapshots};
use crate::config::BackupConfig;
use crate::metrics::Metrics;
use pilothouse_domain::disk_space::ACCEPTED_FROM_BYTES;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{AdminId, ControllerName, RouterId};
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::state::{AppliedMembership, ClusterState};
use pilothouse_ops::blocking;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_ops::host::command;
use pilothouse_raft::recovery::{Copy, state_without_routers};
use pilothouse_storage::files::disk::free_bytes;

/// Longest run of `backup.after_save`. It is ended sooner if the next snapshot is due.
const AFTER_SAVE_MAX: Duration = Duration::from_secs(3_600);
/// Longest time to write a snapshot before an operator is alerted.
const SAVE_MAX: Duration = Duration::from_secs(1_800);
/// Shortest and longest pause before a failed backup is repeated. The pause is also at most the interval of the
/// backups.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(5),
    cap: Duration::from_secs(1_800),
};
/// How often the controller looks for changes, or for a first leader.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Shortest and longest time between two backups for changes. It doubles while changes keep coming.
const CHANGE_GAP_MIN: Duration = Duration::from_secs(5);
const CHANGE_GAP_MAX: Duration = Duration::from_secs(900);
const MIB: u64 = 1024 * 1024;

/// The part of the state that only an operator could bring back. Routers register again by themselves.
#[derive(Debug, Default, PartialEq)]
struct OperatorsWork {
    membership: Option<AppliedMembership>,
    definitions: Arc<Definitions>,
    banned: BTreeSet<RouterId>,
    certified_since_s: BTreeMap<RouterId, u64>,
    banned_admins: BTreeSet<AdminId>,
    level: Option<FeatureLevel>,
}

/// What the newest backup is known to contain.
#[derive(Debug, Default)]
struct Contents {
    /// Up to this log index, the state has had no other work.
    index: u64,
    work: OperatorsWork,
}

impl Contents {
    fn of(state: &ClusterState) -> Self {
        let work = OperatorsWork {
            membership: state.membership.clone(),
            definitions: state.definitions.clone(),
            banned: state.banned.clone(),
            certified_since_s: state.certified_since_s.clone(),
            banned_admins: state.banned_admins.clone(),
            level: state.level,
        };
        let index = applied_index(state);
        Self { index, work }
    }

    /// A controller that replays its log has an older state than its backup, which is no change.
    fn lacks_work_of(&mut self, state: &ClusterState) -> bool {
        if applied_index(state) <= self.index {
            return false;
        }
        let is_changed = Self::of(state).work != self.work;
        if !is_changed {
            self.index = applied_index(state);
        }
        is_changed
    }
}

fn applied_index(state: &ClusterState) -> u64 {
    state.applied.map_or(0, |applied| applied.index)
}

struct Backups {
    snapshots: Snapshots,
    events: Events,
    backup: BackupConfig,
    data_dir: PathBuf,
    files: BackupFiles,
    newest: Option<SavedSnapshot>,
    contents: Contents,
    /// Whether `after_save` still has to succeed for the newest backup.
    is_unsent: bool,
}

/// Saves the backups; never returns.
pub(crate) async fn save_on_schedule(
    snapshots: Snapshots,
    backup: BackupConfig,
    name: ControllerName,
    data_dir: PathBuf,
    events: Events,
    metrics: Metrics,
) {
    let node = snapshots.leader.node().clone();
    let (cluster, epoch) = loop {
        match node.me().cluster {
            Some(cluster) => break cluster,
            None => sleep(LOOK_INTERVAL).await,
        }
    };
    let files = BackupFiles::new(backup.dir.clone(), cluster, epoch, &name);
    let (newest, contents) = read_newest(files.clone()).await.unzip();
    // With `after_save`, a snapshot counts as a backup only once that command has succeeded. It is unknown whether the
    // command succeeded before the restart, so it runs again.
    if let Some(newest) = &newest
        && backup.after_save.is_none()
    {
        metrics.backed_up(newest.at);
    }
    let mut backups = Backups {
        is_unsent: newest.is_some() && backup.after_save.is_some(),
        snapshots,
        events,
        backup,
        data_dir,
        files,
        newest,
        contents: contents.unwrap_or_default(),
    };
    // A controller that is still joining has nothing to save, and no failure to report. It hears from the leader before
    // it has applied the membership with the leader's address.
    while backups.newest.is_none() && !backups.snapshots.leader.has_caught_up() {
        sleep(LOOK_INTERVAL).await;
    }
    backups.run(&metrics).await;
}

/// The newest backup, unless it is damaged.
async fn read_newest(files: BackupFiles) -> Option<(SavedSnapshot, Contents)> {
    blocking(move || {
        let newest = files.newest().ok()??;
        let state = state_without_routers(&newest.file).ok()?;
        Some((newest, Contents::of(&state)))
    })
    .await
}

impl Backups {
    async fn run(&mut self, metrics: &Metrics) {
        let node = self.snapshots.leader.node().clone();
        let mut failures = 0;
        let mut gap = CHANGE_GAP_MIN;
        let mut saved_at = Instant::now();
        let mut retry_at = Instant::now();
        loop {
            let is_changed = saved_at.elapsed() >= gap && node.read(|state| self.contents.lacks_work_of(state));
            if !is_changed && saved_at.elapsed() >= gap {
                gap = CHANGE_GAP_MIN;
            }
            let needs_snapshot = is_changed || self.due_in().is_zero();
            // A remote host that is down for long must not hold up new snapshots here.
            let may_try = Instant::now() >= retry_at || (needs_snapshot && self.is_unsent);
            if may_try && (needs_snapshot || self.is_unsent) {
                match self.back_up(needs_snapshot, is_changed).await {
                    Ok(at) => {
                        failures = 0;
                        metrics.backed_up(at);
                        self.events.resolve(Kind::BackupFailed, &Subject::Itself);
                    }
                    Err(message) => {
                        retry_at = Instant::now() + retry::delay(AGAIN, failures, node.random()).min(self.backup.every);
                        failures = failures.saturating_add(1);
                        self.events.raise(Event::BackupFailed { message });
                    }
                }
                if is_changed {
                    saved_at = Instant::now();
                    gap = (gap * 2).min(CHANGE_GAP_MAX);
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn due_in(&self) -> Duration {
        self.newest.as_ref().map_or(Duration::ZERO, |newest| {
            due_in(newest.at, SystemTime::now(), self.backup.every)
        })
    }

    /// Saves a snapshot if one is needed, and runs `after_save` for the newest one. Returns that snapshot's time.
    async fn back_up(&mut self, needs_snapshot: bool, is_changed: bool) -> Result<SystemTime, String> {
        self.is_unsent = false;
        let saved = match self.newest.clone() {
            Some(newest) if !needs_snapshot && newest.file.exists() => newest,
            _ => self.save(is_changed).await?,
        };
        if let Some(line) = &self.backup.after_save {
            let limit = self.due_in().clamp(AGAIN.base, AFTER_SAVE_MAX);
            let ran = command::run(line, limit, &[("SNAPSHOT_FILE", saved.file.as_os_str())]).await;
            self.is_unsent = ran.is_err();
            ran.map_err(|why| format!("backup.after_save for {}: {why}", saved.file.display()))?;
        }
        Ok(saved.at)
    }

    async fn save(&mut self, is_changed: bool) -> Result<SavedSnapshot, String> {
        let leader = &self.snapshots.leader;
        // An applied change is worth saving even if the leader has gone since. Any other backup must be current.
        if !is_changed || self.newest.is_none() {
            leader.catch_up(CURRENT_WITHIN).await.map_err(|why| why.to_string())?;
        }
        // This is read before the copy, so a change in between causes another backup, and is not missed.
        let contents = leader.node().read(Contents::of);
        let copy = self.snapshots.copy().await.map_err(|why| why.to_string())?;
        let files = self.files.clone();
        let backup = self.backup.clone();
        let data_dir = self.data_dir.clone();
        let mut saving = std::pin::pin!(blocking(move || {
            check_space(&files.dir, &data_dir, copy.length_bytes())?;
            write_backup(&files, &copy, &backup)
        }));
        let saved = match tokio::time::timeout(SAVE_MAX, &mut saving).await {
            Ok(saved) => saved?,
            // A thread that waits for a disk cannot be stopped, and a second one would wait, too.
            Err(_) => {
                let minutes = SAVE_MAX.as_secs() / 60;
                let dir = self.files.dir.display();
                let message = format!("{dir} did not store the snapshot within {minutes} minutes");
                self.events.raise(Event::BackupFailed { message });
                saving.await?
            }
        };
        self.newest = Some(saved.clone());
        self.contents = contents;
        Ok(saved)
    }
}

/// Fails if a backup on the disk of the data would take the space that the log and new registrations need.
fn check_space(dir: &Path, data_dir: &Path, length_bytes: u64) -> Result<(), String> {
    let disk = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let needed = length_bytes + ACCEPTED_FROM_BYTES;
    match free_bytes(dir) {
        Ok(free) if free < needed && disk(dir) == disk(data_dir) => Err(format!(
            "{} has {} MiB free, and needs {} MiB to leave room for the log",
            dir.display(),
            free / MIB,
            needed.div_ceil(MIB)
        )),
        _ => Ok(()),
    }
}

/// Writes the snapshot file, and then removes the surplus of older ones. It blocks.
fn write_backup(files: &BackupFiles, copy: &Copy, backup: &BackupConfig) -> Result<SavedSnapshot, String> {
    let at = SystemTime::now();
    let file = files.path_at(at);
    files
        .remove_unfinished()
        .map_err(|why| format!("{}: {why}", files.dir.display()))?;
    copy.save_as(&file).map_err(|why| why.to_string())?;
    tracing::info!(file = %file.display(), "saved a snapshot of the cluster");
    if let Err(why) = files.remove_surplus(at, backup.keep, backup.every) {
        tracing::warn!(dir = %files.dir.display(), %why, "cannot remove older backups");
    }
    Ok(SavedSnapshot { file, at })
}

/// Time until the next snapshot, given the time of the last one. After the clock was set back by more than the interval,
/// a snapshot is due at once, because the schedule would otherwise stand still until the clock has caught up.
fn due_in(saved: SystemTime, now: SystemTime, every: Duration) -> Duration {
    match now.duration_since(saved) {
        Ok(age) => every.saturating_sub(age),
        Err(ahead) if ahead.duration() > every => Duration::ZERO,
        Err(_) => every,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::state::LogPosition;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn schedules_the_next_backup_whatever_the_clock_does() {
        let saved = SystemTime::UNIX_EPOCH + DAY * 10;
        assert_eq!(due_in(saved, saved + DAY / 4, DAY), DAY * 3 / 4);
        assert_eq!(due_in(saved, saved + DAY * 3, DAY), Duration::ZERO);
        assert_eq!(due_in(saved, saved - DAY / 4, DAY), DAY, "the clock was set back");
        assert_eq!(due_in(saved, saved - DAY * 3, DAY), Duration::ZERO);
    }

    #[test]
    fn only_later_work_of_an_operator_calls_for_a_backup() {
        let state = |index, banned: &[&str]| ClusterState {
            applied: Some(LogPosition { term: 1, index }),
            banned: banned.iter().map(|id| RouterId::new(*id).unwrap()).collect(),
            ..ClusterState::default()
        };
        let mut contents = Contents::of(&state(5, &["a"]));
        assert!(!contents.lacks_work_of(&state(3, &[])), "the log is replayed");
        assert!(!contents.lacks_work_of(&state(6, &["a"])));
        assert!(contents.lacks_work_of(&state(7, &["a", "b"])));
        assert!(contents.lacks_work_of(&state(7, &["a", "b"])), "until it is saved");
    }
}
