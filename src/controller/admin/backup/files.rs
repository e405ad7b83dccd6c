//! The files of one controller's backups, and their names. `retention` decides which of them are kept.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::{Date, OffsetDateTime};

use super::retention;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::{ClusterId, ControllerName};
use pilothouse_ops::host::files::NewFile;
use pilothouse_raft::recovery::UNFINISHED;

/// A complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SavedSnapshot {
    pub(super) file: PathBuf,
    pub(super) at: SystemTime,
}

/// The backups of one controller in one epoch. Other controllers may keep theirs in the same directory, and a restored
/// cluster never removes the backups from before its restore.
#[derive(Debug, Clone)]
pub(crate) struct BackupFiles {
    pub(super) dir: PathBuf,
    /// What precedes the time in their names.
    prefix: String,
    /// What follows the time in their names.
    suffix: String,
}

impl BackupFiles {
    pub(crate) fn new(dir: PathBuf, cluster: ClusterId, epoch: Epoch, name: &ControllerName) -> Self {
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
    pub(super) fn all(&self) -> io::Result<Vec<SavedSnapshot>> {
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

    /// The paths, in the reverse order of their saving. Those from the future come last, because they were saved before
    /// the clock was set back.
    pub(crate) fn newest_first(&self, now: SystemTime) -> io::Result<Vec<PathBuf>> {
        let mut all = self.all()?;
        all.sort_by_key(|saved| (saved.at > now, Reverse(saved.at)));
        Ok(Vec::from_iter(all.into_iter().map(|saved| saved.file)))
    }

    pub(super) fn newest(&self) -> io::Result<Option<SavedSnapshot>> {
        let Some(file) = self.newest_first(SystemTime::now())?.into_iter().next() else {
            return Ok(None);
        };
        let at = fs::metadata(&file)?.modified()?;
        Ok(Some(SavedSnapshot { file, at }))
    }

    /// Removes the backups that `keep` does not ask for, after one was saved `now`. The file `in_use` stays.
    pub(super) fn remove_surplus(
        &self,
        now: SystemTime,
        keep: usize,
        every: Duration,
        in_use: Option<&Path>,
    ) -> io::Result<()> {
        let mut all = self.all()?;
        let mut times = Vec::from_iter(all.iter().map(|saved| saved.at));
        while let Some(index) = retention::surplus(&times, now, keep, every) {
            times.remove(index);
            let file = all.remove(index).file;
            if Some(file.as_path()) != in_use {
                fs::remove_file(file)?;
            }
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

/// All files in a folder that are named like snapshots, whichever cluster they belong to.
pub(crate) fn snapshots_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    Vec::from_iter(paths.filter(|path| path.extension() == Some(OsStr::new("snapshot")) && path.is_file()))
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
        files.remove_surplus(at, keep, DAY, None).unwrap();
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
    fn backup_that_is_being_copied_stays_until_its_copy_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir, 1);
        (0..3).for_each(|day| save(&files, DAY * day, 3));
        let in_use = files.path_at(UNIX_EPOCH);
        files
            .remove_surplus(UNIX_EPOCH + DAY * 2, 1, DAY, Some(&in_use))
            .unwrap();
        assert_eq!(seconds(&files), [0, 2 * 86_400]);
        save(&files, DAY * 3, 1);
        assert_eq!(seconds(&files), [3 * 86_400]);
    }

    #[test]
    fn backup_from_before_a_correction_of_the_clock_is_not_the_newest() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir, 1);
        [8, 9, 1, 2].into_iter().for_each(|day| save(&files, DAY * day, 4));
        let expected = [2, 1, 9, 8].map(|day| files.path_at(UNIX_EPOCH + DAY * day));
        assert_eq!(files.newest_first(UNIX_EPOCH + DAY * 2).unwrap(), expected);
    }
}
