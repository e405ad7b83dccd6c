//! Saves backups, which are snapshots that a controller writes on a schedule.
//!
//! Each snapshot is checked before the oldest one is removed. The operator's command `after_save` then copies it to
//! another host, because a backup beside the cluster is lost with the cluster.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;

use super::{CURRENT_WITHIN, Snapshots};
use crate::config::BackupConfig;
use crate::metrics::Metrics;
use pilothouse_domain::ids::ControllerName;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::command;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_ops::files::NewFile;
use pilothouse_raft::recovery::UNFINISHED;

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
/// How often a controller that is not a member yet checks whether it has become one.
const MEMBER_LOOK: Duration = Duration::from_secs(5);

/// Saves snapshots on schedule; never returns.
pub(crate) async fn save_on_schedule(
    snapshots: Snapshots,
    backup: BackupConfig,
    name: ControllerName,
    events: Events,
    metrics: Metrics,
) {
    let cluster = loop {
        match snapshots.leader.node().me().cluster {
            Some((cluster, _)) => break cluster.to_string(),
            None => tokio::time::sleep(MEMBER_LOOK).await,
        }
    };
    // Controllers of several clusters may share a name and a directory.
    let prefix = format!("pilothouse-{}-{name}-", cluster.split('-').next().unwrap_or_default());
    let files = BackupFiles {
        dir: backup.dir.clone(),
        prefix,
    };
    let newest = files.newest().ok().flatten();
    // With `after_save`, a snapshot counts as a backup only once that command has succeeded.
    if let Some(newest) = &newest
        && backup.after_save.is_none()
    {
        metrics.backed_up(newest.at);
    }
    let mut wait = newest.as_ref().map_or(Duration::ZERO, |newest| {
        due_in(newest.at, SystemTime::now(), backup.every)
    });
    // `unsent` is a snapshot for which `after_save` still has to succeed. It is unknown whether the command succeeded
    // before the restart, so it runs again at once.
    let mut unsent = if backup.after_save.is_some() { newest } else { None };
    if unsent.is_some() {
        wait = Duration::ZERO;
    }
    let mut failures = 0;
    loop {
        tokio::time::sleep(wait).await;
        let taken = back_up(&snapshots, &events, &backup, &files, &mut unsent).await;
        wait = match taken {
            Ok(saved) => {
                failures = 0;
                metrics.backed_up(saved);
                events.resolve(Kind::BackupFailed, &Subject::Itself);
                due_in(saved, SystemTime::now(), backup.every)
            }
            Err(message) => {
                failures += 1;
                events.raise(Event::BackupFailed { message });
                retry::delay(AGAIN, failures - 1, snapshots.leader.node().random()).min(backup.every)
            }
        };
    }
}

/// Saves a snapshot, and runs `after_save` for it. `unsent` holds a snapshot whose command has not succeeded yet, which
/// is used instead of a new one until the next is due. Returns the snapshot's time.
async fn back_up(
    snapshots: &Snapshots,
    events: &Events,
    backup: &BackupConfig,
    files: &BackupFiles,
    unsent: &mut Option<SavedSnapshot>,
) -> Result<SystemTime, String> {
    let now = SystemTime::now();
    let saved = match unsent.take() {
        // A remote host that is down for long must not prevent new snapshots here.
        Some(saved) if saved.file.exists() && !due_in(saved.at, now, backup.every).is_zero() => saved,
        _ => save(snapshots, events, files, backup.keep).await?,
    };
    if let Some(line) = &backup.after_save {
        *unsent = Some(saved.clone());
        let limit = due_in(saved.at, SystemTime::now(), backup.every).clamp(AGAIN.base, AFTER_SAVE_MAX);
        let ran = command::run(line, limit, &[("SNAPSHOT_FILE", saved.file.as_os_str())]).await;
        ran.map_err(|why| format!("backup.after_save for {}: {why}", saved.file.display()))?;
        *unsent = None;
    }
    Ok(saved.at)
}

/// A complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SavedSnapshot {
    file: PathBuf,
    at: SystemTime,
}

async fn save(
    snapshots: &Snapshots,
    events: &Events,
    files: &BackupFiles,
    keep: usize,
) -> Result<SavedSnapshot, String> {
    snapshots
        .leader
        .catch_up(CURRENT_WITHIN)
        .await
        .map_err(|why| why.to_string())?;
    let copy = snapshots.copy().await.map_err(|why| why.to_string())?;
    let dir = files.dir.clone();
    let files = files.clone();
    let mut saving = tokio::task::spawn_blocking(move || write_backup(&files, &copy, keep));
    let saved = match tokio::time::timeout(SAVE_MAX, &mut saving).await {
        Ok(saved) => saved,
        // A thread that waits for a disk cannot be stopped, and a second one would wait, too.
        Err(_) => {
            let minutes = SAVE_MAX.as_secs() / 60;
            let message = format!("{} did not store the snapshot within {minutes} minutes", dir.display());
            events.raise(Event::BackupFailed { message });
            saving.await
        }
    };
    saved.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}

/// Writes the snapshot file, and then removes all but the newest `keep` backups. It blocks.
fn write_backup(
    files: &BackupFiles,
    copy: &pilothouse_raft::recovery::Copy,
    keep: usize,
) -> Result<SavedSnapshot, String> {
    let at = SystemTime::now();
    let file = files.dir.join(files.name_at(at));
    files
        .remove_unfinished()
        .map_err(|why| format!("{}: {why}", files.dir.display()))?;
    copy.save_as(&file).map_err(|why| why.to_string())?;
    tracing::info!(file = %file.display(), "saved a snapshot of the cluster");
    if let Err(why) = files.keep_with(&file, keep) {
        tracing::warn!(dir = %files.dir.display(), %why, "cannot remove older backups");
    }
    Ok(SavedSnapshot { file, at })
}

/// Time until the next snapshot, given the time of the last one. After the clock was set back, it is at most the usual
/// interval.
fn due_in(saved: SystemTime, now: SystemTime, every: Duration) -> Duration {
    every.saturating_sub(now.duration_since(saved).unwrap_or_default())
}

/// The backups of one controller. Other controllers may keep theirs in the same directory.
#[derive(Debug, Clone)]
struct BackupFiles {
    dir: PathBuf,
    /// Prefix of their names.
    prefix: String,
}

impl BackupFiles {
    /// The name of a snapshot. Alphabetical order is the order of time.
    fn name_at(&self, at: SystemTime) -> String {
        let since_1970 = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let at = OffsetDateTime::UNIX_EPOCH + since_1970;
        let date = at.date();
        let time = at.time();
        format!(
            "{}{:04}{:02}{:02}T{:02}{:02}{:02}Z.snapshot",
            self.prefix,
            date.year(),
            u8::from(date.month()),
            date.day(),
            time.hour(),
            time.minute(),
            time.second()
        )
    }

    /// Whether a file is a backup of this controller. The prefix alone does not show that, because the backups of
    /// `edge-1-2` begin with the prefix of `edge-1`.
    fn is_own(&self, name: &OsStr) -> bool {
        const FORM: &str = "00000000T000000Z.snapshot";
        let Some(time) = name.to_str().and_then(|name| name.strip_prefix(&self.prefix)) else {
            return false;
        };
        let mut pairs = time.chars().zip(FORM.chars());
        time.len() == FORM.len()
            && pairs.all(|(found, expected)| found == expected || (expected == '0' && found.is_ascii_digit()))
    }

    /// The complete snapshots, oldest first.
    fn all(&self) -> std::io::Result<Vec<PathBuf>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if self.is_own(&entry.file_name()) {
                all.push(entry.path());
            }
        }
        all.sort();
        Ok(all)
    }

    fn newest(&self) -> std::io::Result<Option<SavedSnapshot>> {
        let Some(file) = self.all()?.pop() else { return Ok(None) };
        let at = fs::metadata(&file)?.modified()?;
        Ok(Some(SavedSnapshot { file, at }))
    }

    /// Removes all but `keep` backups, and keeps `new` and the newest before it. Snapshots with a later time than `new`
    /// were saved before the clock was set back, so they are removed first.
    fn keep_with(&self, new: &Path, keep: usize) -> std::io::Result<()> {
        let mut all = self.all()?;
        all.sort_by_key(|file| (file.as_path() <= new, file.clone()));
        all.iter().rev().skip(keep).try_for_each(fs::remove_file)
    }

    /// Removes the incomplete files of a controller that was killed while it saved.
    fn remove_unfinished(&self) -> std::io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let name = path
                .file_name()
                .and_then(OsStr::to_str)
                .and_then(|name| NewFile::replaces(name).or(name.strip_suffix(UNFINISHED)));
            if name.is_some_and(|name| self.is_own(OsStr::new(name))) {
                fs::remove_file(&path)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn files(dir: &Path) -> BackupFiles {
        BackupFiles {
            dir: dir.to_path_buf(),
            prefix: "pilothouse-edge-1-".to_owned(),
        }
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn removes_only_the_oldest_backups_of_this_controller() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path());
        for day in 0..4 {
            fs::write(dir.path().join(files.name_at(UNIX_EPOCH + DAY * day)), b"").unwrap();
        }
        let others = [
            "pilothouse-edge-1-2-19700101T000000Z.snapshot",
            "pilothouse-edge-1-notes.snapshot",
        ];
        others
            .iter()
            .for_each(|other| fs::write(dir.path().join(other), b"").unwrap());
        fs::write(dir.path().join("pilothouse-edge-1-19700105T000000Z.snapshot.part"), b"").unwrap();
        files
            .keep_with(&dir.path().join(files.name_at(UNIX_EPOCH + DAY * 3)), 2)
            .unwrap();
        files.remove_unfinished().unwrap();
        let kept = [
            "pilothouse-edge-1-19700103T000000Z.snapshot",
            "pilothouse-edge-1-19700104T000000Z.snapshot",
        ];
        assert_eq!(names(dir.path()), [kept[0], kept[1], others[0], others[1]]);
        assert_eq!(files.newest().unwrap().unwrap().file, dir.path().join(kept[1]));
    }

    #[test]
    fn keeps_a_new_backup_after_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path());
        let [new, later, latest] = [1, 8, 9].map(|day| dir.path().join(files.name_at(UNIX_EPOCH + DAY * day)));
        [&new, &later, &latest]
            .iter()
            .for_each(|file| fs::write(file, b"").unwrap());
        files.keep_with(&new, 2).unwrap();
        assert!(new.exists() && latest.exists() && !later.exists());
    }

    #[test]
    fn schedules_the_next_backup_whatever_the_clock_does() {
        let saved = UNIX_EPOCH + DAY * 10;
        assert_eq!(due_in(saved, saved + DAY / 4, DAY), DAY * 3 / 4);
        assert_eq!(due_in(saved, saved + DAY * 3, DAY), Duration::ZERO);
        assert_eq!(due_in(saved, saved - DAY * 3, DAY), DAY, "the clock was set back");
    }
}
