//! Replaces the data inside a data directory. The directory itself stays, because it may be a link or a mount point.
//!
//! ```text
//! DIR/.pilothouse-recovering/   the new data while it is written; a later attempt removes it
//! DIR/.pilothouse-recovered/    the same, complete and synced: from this rename on, it is the directory's data
//! DIR/before-recovery-TIME/     the old data afterwards
//! ```
//!
//! A recovery calls `Stopped::stage`, makes a whole data directory at the returned path (the *staged* data), and then
//! calls `Stopped::install`. The old files move out, and then the new files move in. After a crash, the next process
//! that opens the directory finishes those moves. Files that Pilothouse did not make are never touched.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use nix::unistd::{geteuid, syncfs};

use super::Stopped;
use crate::directory;
use crate::directory::names::{LOCK_FILE, LOG_DIRECTORY, SNAPSHOT_DIRECTORY};
use crate::directory::recovery_moves::{COMPLETE, OLD, finish};
use crate::error::OpenError;
use crate::error::{explain_denied_access, failed};
use pilothouse_ops::host::files::{make_private, sync_parent};

const UNFINISHED: &str = ".pilothouse-recovering";

impl Stopped {
    /// Returns the path at which the caller makes the new data directory.
    ///
    /// First it prepares the directory itself: it creates and locks it if necessary, finishes an interrupted
    /// replacement, and removes what an earlier attempt has staged.
    pub fn stage(&mut self) -> Result<PathBuf, OpenError> {
        let path = &self.path.clone();
        let to_open_error = |error| explain_denied_access(path, failed(path, "replace the data in", path)(error));
        make_private(path).map_err(to_open_error)?;
        if self.lock.is_none() {
            self.lock = Some(directory::lock(path)?);
        }
        finish(path).map_err(to_open_error)?;
        let device = fs::metadata(path).map_err(to_open_error)?.dev();
        for name in [LOG_DIRECTORY, SNAPSHOT_DIRECTORY] {
            if fs::symlink_metadata(path.join(name)).is_ok_and(|found| found.is_symlink() || found.dev() != device) {
                let reason =
                    format!("{name} is a link or a mount point, and would move to another disk: copy it there");
                return Err(to_open_error(io::Error::other(reason)));
            }
        }
        self.discard();
        Ok(path.join(UNFINISHED))
    }

    /// Removes what was staged.
    pub fn discard(&self) {
        // If something cannot be removed, the next attempt fails when it creates the directory.
        let _ = fs::remove_dir_all(self.path.join(UNFINISHED));
    }

    /// Moves the staged data into the directory, and gives it the directory's owner. Returns where the old data is, if
    /// there was any. After an error or a crash, the directory has either the old data or the new data.
    pub fn install(self) -> Result<Option<PathBuf>, OpenError> {
        install_staged(&self.path).map_err(failed(&self.path, "replace the data in", &self.path))
    }
}

fn install_staged(path: &Path) -> io::Result<Option<PathBuf>> {
    let staged = path.join(UNFINISHED);
    // The staged data has a lock file of its own, but the directory keeps the lock that this process holds.
    fs::remove_file(staged.join(LOCK_FILE))?;
    // `finish` moves the old files into the folder `OLD`, and moves that folder away before the first new file moves
    // in. After a crash, the folder therefore shows how far `finish` has come.
    fs::create_dir(staged.join(OLD))?;
    // An operator may recover as root, while the controller runs as the directory's owner.
    if geteuid().is_root() {
        let owner = fs::metadata(path)?;
        change_owner(&staged, &owner)?;
        change_owner(&path.join(LOCK_FILE), &owner)?;
    }
    syncfs(File::open(&staged)?)?;
    // From this rename on, the new data counts. `finish` then moves the old files out and the new files in.
    fs::rename(&staged, path.join(COMPLETE))?;
    sync_parent(&staged)?;
    finish(path)
}

/// Gives `path`, and everything below it, the user and the group of `owner`.
fn change_owner(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| change_owner(&entry?.path(), owner))?;
    }
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::Directory;
    use crate::directory::format::Marker;
    use crate::directory::recovery_moves::{OWN, move_entry};
    use crate::directory::starts::STARTS_FILE;

    fn marker_of(path: &Path) -> Marker {
        let directory = Directory::open(path).unwrap();
        directory.close().unwrap();
        directory.marker()
    }

    fn seen(path: &Path) -> pilothouse_domain::ids::Incarnation {
        Stopped::at(path)
            .unwrap()
            .read(|copy| copy.marker().incarnation)
            .unwrap()
    }

    #[test]
    fn replaces_the_data_behind_a_link_and_deletes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, link) = (folder.path().join("disk"), folder.path().join("data"));
        let old = marker_of(&disk);
        std::os::unix::fs::symlink(&disk, &link).unwrap();
        fs::write(disk.join("backup.snapshot"), "precious").unwrap();
        let mut stopped = Stopped::at(&link).unwrap();
        let new = marker_of(&stopped.stage().unwrap());
        let kept = stopped.install().unwrap().unwrap();
        assert_eq!([seen(&disk), seen(&kept)], [new.incarnation, old.incarnation]);
        assert!(link.is_symlink() && disk.join("backup.snapshot").exists());
    }

    #[test]
    fn a_look_writes_nothing_and_a_start_finishes_an_interrupted_replacement() {
        for moved_out in [0, 1, 2] {
            let folder = tempfile::tempdir().unwrap();
            let (path, complete) = (folder.path(), folder.path().join(COMPLETE));
            marker_of(path);
            let new = marker_of(&complete).incarnation;
            fs::create_dir(complete.join(OLD)).unwrap();
            OWN[..moved_out]
                .iter()
                .for_each(|name| move_entry(name, path, &complete.join(OLD)).unwrap());
            let starts = || [path, &complete].map(|dir| fs::read(dir.join(STARTS_FILE)).unwrap());
            let before = starts();
            assert_eq!((seen(path), starts()), (new, before));
            assert_eq!((marker_of(path).incarnation, complete.exists()), (new, false));
        }
    }
}
