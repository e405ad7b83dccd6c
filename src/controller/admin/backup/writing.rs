//! Writes one backup: finds room for it, saves it, and deletes the surplus of older ones. Everything here blocks.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::files::{BackupFiles, SavedSnapshot, snapshots_in};
use super::retention;
use crate::config::BackupConfig;
use pilothouse_domain::disk_space::ACCEPTED_FROM_BYTES;
use pilothouse_raft::recovery::Backup;
use pilothouse_storage::files::disk::{free_bytes, total_bytes};

const MIB: u64 = 1024 * 1024;

#[derive(Clone)]
pub(super) struct BackupWriter {
    pub(super) files: BackupFiles,
    pub(super) config: BackupConfig,
    pub(super) data_dir: PathBuf,
}

impl BackupWriter {
    /// `in_use` is the backup that `after_save` is copying, which is not deleted.
    pub(super) fn write(&self, backup: Backup, in_use: Option<&Path>) -> Result<SavedSnapshot, String> {
        let dir = self.files.dir.display();
        let failed = |why: io::Error| format!("{dir}: {why}");
        self.files.remove_unfinished().map_err(failed)?;
        let reserve_bytes = self.reserve_bytes();
        let needed_bytes = backup.length_bytes() + reserve_bytes;
        let free_bytes = free_bytes(&self.files.dir).map_err(failed)?;
        // A file system that reports no size, as some in user space do, reports no free space either.
        let has_size = total_bytes(&self.files.dir).map_err(failed)? > 0;
        if has_size
            && free_bytes < needed_bytes
            && !self.make_room(needed_bytes - free_bytes, in_use).map_err(failed)?
        {
            let purpose = if reserve_bytes > 0 {
                " to leave room for the log"
            } else {
                ""
            };
            let free_mib = free_bytes / MIB;
            let needed_mib = needed_bytes.div_ceil(MIB);
            return Err(format!(
                "{dir} has {free_mib} MiB free, and needs {needed_mib} MiB{purpose}"
            ));
        }
        let at = SystemTime::now();
        let file = self.files.path_at(at);
        backup.save_as(&file).map_err(|why| why.to_string())?;
        tracing::info!(file = %file.display(), "saved a snapshot of the cluster");
        if let Err(why) = self
            .files
            .remove_surplus(at, self.config.keep, self.config.every, in_use)
        {
            tracing::warn!(%dir, %why, "cannot remove older backups");
        }
        Ok(SavedSnapshot { file, at })
    }

    /// On the disk of the data, a backup leaves the space that the log and new registrations need.
    fn reserve_bytes(&self) -> u64 {
        let disk = |path: &Path| path.metadata().ok().map(|found| found.dev());
        if disk(&self.files.dir) == disk(&self.data_dir) {
            ACCEPTED_FROM_BYTES
        } else {
            0
        }
    }

    /// Deletes older backups if that frees `missing_bytes`, and returns whether it has.
    fn make_room(&self, missing_bytes: u64, in_use: Option<&Path>) -> io::Result<bool> {
        let dir = &self.files.dir;
        let used_bytes: u64 = snapshots_in(dir).iter().map(|file| space_of(file)).sum();
        let fills_the_disk = used_bytes + self.reserve_bytes() > total_bytes(dir)? / 2;
        let all = self.files.all()?;
        let times = Vec::from_iter(all.iter().map(|saved| saved.at));
        let mut chosen = Vec::new();
        let mut freed_bytes = 0;
        for index in retention::expendable(&times, self.config.every, fills_the_disk) {
            let file = all[index].file.as_path();
            if freed_bytes < missing_bytes && Some(file) != in_use {
                freed_bytes += space_of(file);
                chosen.push(file);
            }
        }
        if freed_bytes < missing_bytes {
            return Ok(false);
        }
        for file in chosen {
            fs::remove_file(file)?;
            tracing::warn!(
                file = %file.display(),
                hint = "free some space, or lower backup.keep",
                "deleted an older backup to make room for a new one"
            );
        }
        Ok(true)
    }
}

/// The disk space of a file; 0 if it is gone, as another controller's backup may be.
fn space_of(file: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    file.metadata().map_or(0, |found| found.blocks() * BLOCK_BYTES)
}
