//! The `[backup]` table.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use pilothouse_ops::config::Problems;

const EVERY_DEFAULT: Duration = Duration::from_secs(24 * 3_600);
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(60);
/// Longest time between two backups: 90 days.
pub const BACKUP_EVERY_MAX: Duration = Duration::from_secs(90 * 24 * 3_600);
const KEEP_DEFAULT: u64 = 14;
pub const BACKUPS_MAX: u64 = 10_000;

/// The table as written. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupFile {
    /// Directory of the backups; if it is absent or empty, this controller saves none.
    pub dir: Option<PathBuf>,
    pub every_s: Option<u64>,
    pub keep: Option<u64>,
    /// Command that copies `$SNAPSHOT_FILE` to another host.
    pub after_save: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    pub dir: PathBuf,
    pub every: Duration,
    /// For how many intervals of `every` a backup is kept; at least one.
    pub keep: usize,
    pub after_save: Option<String>,
}

impl BackupFile {
    /// Validates the table; `None` if it names no directory.
    pub(super) fn resolve(self, problems: &mut Problems) -> Option<BackupConfig> {
        let Some(dir) = self.dir.clone().filter(|dir| !dir.as_os_str().is_empty()) else {
            if self.dir.is_none() && self != Self::default() {
                problems.add(
                    "backup.dir",
                    "is missing",
                    "name a directory for the backups, or remove the other keys, too",
                );
            }
            return None;
        };
        let every = self.every_s.map_or(EVERY_DEFAULT, Duration::from_secs);
        if !(BACKUP_EVERY_MIN..=BACKUP_EVERY_MAX).contains(&every) {
            let least = BACKUP_EVERY_MIN.as_secs();
            let most = BACKUP_EVERY_MAX.as_secs();
            problems.add(
                "backup.every_s",
                format!("is {}", every.as_secs()),
                format!("choose {least} to {most}"),
            );
        }
        let keep = self.keep.unwrap_or(KEEP_DEFAULT);
        if !(1..=BACKUPS_MAX).contains(&keep) {
            problems.add(
                "backup.keep",
                format!("is {keep}"),
                format!("choose 1 to {BACKUPS_MAX}"),
            );
        }
        let after_save = self.after_save.filter(|line| !line.trim().is_empty());
        Some(BackupConfig {
            dir,
            every,
            keep: usize::try_from(keep).unwrap_or(usize::MAX),
            after_save,
        })
    }
}
