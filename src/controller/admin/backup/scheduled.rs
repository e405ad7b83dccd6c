//! Saves backups, which are snapshots that a controller writes on a schedule, and soon after an operator's changes.
//!
//! Each snapshot is checked before an older one is removed. The operator's command `after_save` then copies it to
//! another host, because a backup beside the cluster is lost with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep, timeout};

use super::files::{BackupFiles, SavedSnapshot};
use super::sending::{BackupSender, Failures};
use super::writing::BackupWriter;
use super::{CURRENT_WITHIN, Snapshots};
use crate::config::BackupConfig;
use crate::metrics::Metrics;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{AdminId, ControllerName, RouterId, TokenId};
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::state::{AppliedMembership, ClusterState};
use pilothouse_ops::blocking;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_raft::recovery::state_without_routers;

/// Longest time to write a snapshot before an operator is alerted.
const SAVE_MAX: Duration = Duration::from_secs(1_800);
/// Longest wait for the sync of the log that precedes a backup.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the controller looks for changes, or for a first leader.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Shortest and longest time between two backups for changes. It doubles while changes keep coming.
const CHANGE_GAP_MIN: Duration = Duration::from_secs(5);
const CHANGE_GAP_MAX: Duration = Duration::from_secs(900);

/// The part of the state that only an operator could bring back. Routers register again by themselves.
#[derive(Debug, Default, PartialEq)]
struct OperatorsWork {
    membership: Option<AppliedMembership>,
    definitions: Arc<Definitions>,
    banned: BTreeSet<RouterId>,
    certified_since_s: BTreeMap<RouterId, u64>,
    banned_admins: BTreeSet<AdminId>,
    /// These keep a token from returning, or from claiming other routers, when it is stored again.
    revoked_tokens: BTreeSet<TokenId>,
    spared_routers: BTreeSet<RouterId>,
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
        let lasting = state.tokens.values().filter_map(|token| token.lasting.as_ref());
        let work = OperatorsWork {
            membership: state.membership.clone(),
            definitions: state.definitions.clone(),
            banned: state.banned.clone(),
            certified_since_s: state.certified_since_s.clone(),
            banned_admins: state.banned_admins.clone(),
            revoked_tokens: state.revoked_tokens().into_keys().collect(),
            spared_routers: lasting.flat_map(|lasting| lasting.spared.iter().cloned()).collect(),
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
    metrics: Metrics,
    writer: BackupWriter,
    /// `None` without `after_save`.
    sender: Option<BackupSender>,
    newest: Option<SavedSnapshot>,
    contents: Contents,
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
    let mut backups = Backups {
        snapshots,
        events,
        metrics,
        sender: backup
            .after_save
            .clone()
            .map(|line| BackupSender::new(line, backup.every)),
        writer: BackupWriter {
            files,
            config: backup,
            data_dir,
        },
        newest: None,
        contents: contents.unwrap_or_default(),
    };
    // It is unknown whether `after_save` succeeded before the restart, so it runs again.
    if let Some(newest) = newest {
        backups.set_newest(newest);
    }
    // A controller that is still joining has nothing to save, and no failure to report. It hears from the leader before
    // it has applied the membership with the leader's address.
    while backups.newest.is_none() && !backups.snapshots.leader.has_caught_up() {
        sleep(LOOK_INTERVAL).await;
    }
    backups.run().await;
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
    async fn run(&mut self) {
        let node = self.snapshots.leader.node().clone();
        let mut failures = Failures::default();
        let mut gap = CHANGE_GAP_MIN;
        let mut saved_at = Instant::now();
        let mut reported = None;
        loop {
            let is_changed = saved_at.elapsed() >= gap && node.read(|state| self.contents.lacks_work_of(state));
            if !is_changed && saved_at.elapsed() >= gap {
                gap = CHANGE_GAP_MIN;
            }
            if (is_changed || self.is_due()) && failures.allows_attempt() {
                match self.save(is_changed).await {
                    Ok(()) => failures = Failures::default(),
                    Err(message) => failures.add(message, self.writer.config.every, node.random()),
                }
                if is_changed {
                    saved_at = Instant::now();
                    gap = (gap * 2).min(CHANGE_GAP_MAX);
                }
            }
            let mut problem = failures.message();
            if let Some(sender) = &mut self.sender {
                if let Some(at) = sender.advance(node.random()).await {
                    self.metrics.backed_up(at);
                }
                problem = problem.or(sender.problem(Instant::now()));
            }
            match problem.clone() {
                None => self.events.resolve(Kind::BackupFailed, &Subject::Itself),
                Some(message) if problem != reported => self.events.raise(Event::BackupFailed { message }),
                Some(_) => {}
            }
            reported = problem;
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn is_due(&self) -> bool {
        let Some(newest) = &self.newest else { return true };
        let is_lost = self.sender.as_ref().is_some_and(BackupSender::lacks_its_file);
        is_lost || due_in(newest.at, SystemTime::now(), self.writer.config.every).is_zero()
    }

    /// With `after_save`, a snapshot counts as a backup only once that command has succeeded.
    fn set_newest(&mut self, saved: SavedSnapshot) {
        match &mut self.sender {
            Some(sender) => sender.offer(saved.clone()),
            None => self.metrics.backed_up(saved.at),
        }
        self.newest = Some(saved);
    }

    async fn save(&mut self, is_changed: bool) -> Result<(), String> {
        let leader = &self.snapshots.leader;
        // An applied change is worth saving even if the leader has gone since. Any other backup must be current.
        if !is_changed || self.newest.is_none() {
            leader.catch_up(CURRENT_WITHIN).await.map_err(|why| why.to_string())?;
        }
        // This is read before the state is taken, so a change in between causes another backup, and is not missed.
        let contents = leader.node().read(Contents::of);
        let taken = timeout(SYNC_TIMEOUT, leader.node().backup(self.snapshots.kinds())).await;
        let taken = taken.map_err(|_| "the disk of the log does not store its newest entries")?;
        let backup = taken.map_err(|why| why.to_string())?;
        let writer = self.writer.clone();
        let in_use = self.sender.as_ref().and_then(BackupSender::file_in_use);
        let in_use = in_use.map(Path::to_owned);
        let mut saving = std::pin::pin!(blocking(move || writer.write(backup, in_use.as_deref())));
        let saved = match timeout(SAVE_MAX, &mut saving).await {
            Ok(saved) => saved?,
            // A thread that waits for a disk cannot be stopped, and a second one would wait, too.
            Err(_) => {
                let minutes = SAVE_MAX.as_secs() / 60;
                let dir = self.writer.files.dir.display();
                let message = format!("{dir} did not store the snapshot within {minutes} minutes");
                self.events.raise(Event::BackupFailed { message });
                saving.await?
            }
        };
        self.set_newest(saved);
        self.contents = contents;
        Ok(())
    }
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
