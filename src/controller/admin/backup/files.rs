//! The files of one controller's backups: their names, and which of them are kept.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::{Date, OffsetDateTime};

use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::{ClusterId, ControllerName};
use pilothouse_ops::host::files::NewFile;
use pilothouse_raft::recovery::UNFINISHED;

/// Up to this many of the newest backups are kept whatever their times, so that a mistake does not at once replace the
/// backup from just before it. They take at most a third of all places.
const RECENT_MAX: usize = 4;

/// A complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SavedSnapshot {
    pub(super) file: PathBuf,
    pub(super) at: SystemTime,
}

/// The backups of one controller in one epoch. Other controllers may keep theirs in the same directory, and a restored
/// cluster never removes the backups from before its restore.
#[derive(Debug, Clone)]
pub(super) struct BackupFiles {
    pub(super) dir: PathBuf,
    /// What precedes the time in their names.
    prefix: String,
    /// What follows the time in their names.
    suffix: String,
}

impl BackupFiles {
    pub(super) fn new(dir: PathBuf, cluster: ClusterId, epoch: Epoch, name: &ControllerName) -> Self {
        let cluster = cluster.to_string();
        // Controllers of several clusters may share a name and a directory.
        let prefix = format!("pilothouse-{}-{name}-", cluster.split('-').next().unwrap_or_default());
        let suffix = if epoch == Epoch::FIRST {
            ".snapshot".to_owned()
        } else {
            format!("-epoch-{epoch}.snapshot")
        };
        Self { dir, prefix, suffix }
    }

    /// The path of a snapshot. Alphabetical order is the order of time.
    pub(super) fn path_at(&self, at: SystemTime) -> PathBuf {
        let since_1970 = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let at = OffsetDateTime::UNIX_EPOCH + since_1970;
        let (year, month, day) = at.to_calendar_date();
        let month = u8::from(month);
        let (hour, minute, second) = at.to_hms();
        let Self { dir, prefix, suffix } = self;
        dir.join(format!(
            "{prefix}{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z{suffix}"
        ))
    }

    /// The time in the name of one of these backups; `None` for any other name. The prefix alone does not tell them
    /// apart, because the backups of `edge-1-2` begin with the prefix of `edge-1`.
    fn time_in(&self, name: &str) -> Option<SystemTime> {
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(&self.suffix)?;
        let two_digits = |start: usize| time.get(start..start + 2)?.parse::<u8>().ok();
        let year = time.get(..4)?.parse().ok()?;
        let date = Date::from_calendar_date(year, two_digits(4)?.try_into().ok()?, two_digits(6)?).ok()?;
        let at = date.with_hms(two_digits(9)?, two_digits(11)?, two_digits(13)?).ok()?;
        let at = at.assume_utc().into();
        self.path_at(at).ends_with(name).then_some(at)
    }

    /// The complete snapshots, oldest first.
    fn all(&self) -> io::Result<Vec<SavedSnapshot>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Some(at) = entry.file_name().to_str().and_then(|name| self.time_in(name)) {
                all.push(SavedSnapshot { file: entry.path(), at });
            }
        }
        all.sort_by_key(|saved| saved.at);
        Ok(all)
    }

    pub(super) fn newest(&self) -> io::Result<Option<SavedSnapshot>> {
        let Some(SavedSnapshot { file, .. }) = self.all()?.pop() else {
            return Ok(None);
        };
        let at = fs::metadata(&file)?.modified()?;
        Ok(Some(SavedSnapshot { file, at }))
    }

    /// Removes all but `keep` backups, after one was saved `now`.
    pub(super) fn remove_surplus(&self, now: SystemTime, keep: usize, every: Duration) -> io::Result<()> {
        let mut all = self.all()?;
        while all.len() > keep {
            let times = Vec::from_iter(all.iter().map(|saved| saved.at));
            fs::remove_file(all.remove(least_valuable(&times, now, keep, every)).file)?;
        }
        Ok(())
    }

    /// Removes the incomplete files of a controller that was killed while it saved.
    pub(super) fn remove_unfinished(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let name = path
                .file_name()
                .and_then(OsStr::to_str)
                .and_then(|name| NewFile::replaces(name).or(name.strip_suffix(UNFINISHED)));
            if name.and_then(|name| self.time_in(name)).is_some() {
                fs::remove_file(&path)?;
            }
        }
        Ok(())
    }
}

/// The index of the backup to remove next, among these ascending times. A backup that is not the last of its interval
/// goes before any other, so a burst of changes cannot flush the backups of earlier days.
fn least_valuable(times: &[SystemTime], now: SystemTime, keep: usize, every: Duration) -> usize {
    // A backup with a later time was saved before the clock was set back.
    if let Some(index) = times.iter().position(|at| *at > now) {
        return index;
    }
    let interval = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / every.as_secs();
    let recent = (keep / 3).clamp(1, RECENT_MAX);
    let mut older = times.windows(2).take(times.len().saturating_sub(recent));
    older
        .position(|pair| interval(pair[0]) == interval(pair[1]))
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn files(dir: &tempfile::TempDir, epoch: u32) -> BackupFiles {
        let name = ControllerName::new("edge-1").unwrap();
        BackupFiles::new(
            dir.path().into(),
            ClusterId::from_u128(7),
            Epoch::new(epoch).unwrap(),
            &name,
        )
    }

    fn save(files: &BackupFiles, since_1970: Duration, keep: usize) {
        let at = UNIX_EPOCH + since_1970;
        fs::write(files.path_at(at), b"").unwrap();
        files.remove_surplus(at, keep, DAY).unwrap();
    }

    fn seconds(files: &BackupFiles) -> Vec<u64> {
        let all = files.all().unwrap().into_iter();
        all.map(|saved| saved.at.duration_since(UNIX_EPOCH).unwrap().as_secs())
            .collect()
    }

    #[test]
    fn removes_only_the_oldest_backups_of_this_controller_and_epoch() {
        let dir = tempfile::tempdir().unwrap();
        let others = [
            "pilothouse-00000000-edge-1-2-19700101T000000Z.snapshot",
            "pilothouse-00000000-edge-1-19700101T000000Z-epoch-5.snapshot",
            "pilothouse-00000000-edge-1-notes.snapshot",
        ];
        let unfinished = "pilothouse-00000000-edge-1-19700105T000000Z.snapshot.part";
        for name in others.iter().chain([&unfinished]) {
            fs::write(dir.path().join(name), b"").unwrap();
        }
        let own = files(&dir, 1);
        (0..4).for_each(|day| save(&own, DAY * day, 2));
        own.remove_unfinished().unwrap();
        assert_eq!(seconds(&own), [2 * 86_400, 3 * 86_400]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), others.len() + 2);
        let newest = own.newest().unwrap().unwrap().file;
        assert!(newest.ends_with("pilothouse-00000000-edge-1-19700104T000000Z.snapshot"));
        assert_eq!(seconds(&files(&dir, 5)), [0]);
    }

    #[test]
    fn burst_of_changes_does_not_flush_earlier_days() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir, 1);
        (0..20).for_each(|day| save(&files, DAY * day, 14));
        (0..100).for_each(|second| save(&files, DAY * 20 + Duration::from_secs(second), 14));
        let days = (10..20).map(|day| day * 86_400);
        let burst = (96..100).map(|second| 20 * 86_400 + second);
        assert_eq!(seconds(&files), Vec::from_iter(days.chain(burst)));
    }

    #[test]
    fn keeps_a_new_backup_after_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir, 1);
        [8, 9, 1].into_iter().for_each(|day| save(&files, DAY * day, 2));
        assert_eq!(seconds(&files), [86_400, 9 * 86_400]);
    }
}
