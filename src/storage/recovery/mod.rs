//! The data directory of a stopped controller, for recoveries and checks.
//!
//! Opening a directory writes to it, because it replays the journal and counts a start. So a command that only reads
//! opens a copy. The module `install` replaces the data.
//!
//! Terms: store in `storage/directory/format.rs`; assignment, marker in `storage/directory/mod.rs`.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use tempfile::TempDir;

use super::directory;
use super::error::{explain_denied_access, failed};
use crate::directory::format::{Assignment, Marker};
use crate::directory::names::{LOCK_FILE, LOG_DIRECTORY, MARKER_FILE, SNAPSHOT_DIRECTORY};
use crate::directory::recovery_moves::current_path;
use crate::directory::starts::{self, STARTS_FILE};
use crate::directory::{Directory, DirectoryOptions};
use crate::error::OpenError;
use crate::fatal::OnFatal;
use crate::files::free_space::FreeSpace;
use crate::log::Log;
use crate::log::journaled_log;
use crate::log::sled_log::SledLog;
use crate::log::sled_log::{log_end_mark, vote_mark};
use crate::snapshots::snapshot_files::SnapshotFiles;
use pilothouse_domain::ids::Incarnation;

mod install;

/// A data directory that no controller uses. This value holds the directory's lock, so that no controller can open it.
/// A directory without a lock file is not locked until `stage` is called.
#[derive(Debug)]
pub struct Stopped {
    path: PathBuf,
    /// `None` if the directory has no lock file, for example because no controller has ever opened it.
    lock: Option<File>,
}

/// What can still be read of a damaged directory.
pub struct Remains<'a> {
    pub marker: Marker,
    pub snapshots: &'a SnapshotFiles,
    /// The log up to the first damage in its journal; `None` if its store cannot be opened.
    pub log: Option<&'a dyn Log>,
}

/// Whether a directory has data of a controller, which may be running.
pub fn has_data(path: &Path) -> bool {
    let names = [MARKER_FILE, LOG_DIRECTORY, SNAPSHOT_DIRECTORY];
    names.iter().any(|name| current_path(path, name).exists())
}

/// Whether a controller would start from this directory without a cluster. A damaged directory does not start at all.
pub fn starts_blank(path: &Path) -> bool {
    let marker = current_path(path, MARKER_FILE);
    match directory::read_marker(marker.parent().unwrap_or(path)) {
        Ok(Some(marker)) => marker.assignment.is_none(),
        Ok(None) => !has_data(path),
        Err(_) => false,
    }
}

/// The cluster and the id to which a directory belongs, if its marker can be read. Its controller may be running.
pub fn assignment_of(path: &Path) -> Option<Assignment> {
    let marker = current_path(path, MARKER_FILE);
    let marker = directory::read_marker(marker.parent()?).ok().flatten()?;
    marker.assignment
}

/// The random id of a member's directory, and the number of its last start. Its controller may be running.
pub fn last_start(path: &Path) -> Option<(Incarnation, u64)> {
    let marker = current_path(path, MARKER_FILE);
    let marker = directory::read_marker(marker.parent()?).ok().flatten()?;
    marker.assignment?;
    Some((
        marker.incarnation,
        starts::last_number(&current_path(path, STARTS_FILE))?,
    ))
}

impl Stopped {
    /// Locks the directory, which may be missing. Writes nothing.
    pub fn at(path: &Path) -> Result<Self, OpenError> {
        let lock = match File::open(path.join(LOCK_FILE)) {
            Ok(file) => Some(directory::lock_open_file(path, file)?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(explain_denied_access(path, failed(path, "read", path)(error))),
        };
        let path = path.to_path_buf();
        Ok(Self { path, lock })
    }

    /// Whether the directory has no data of a controller. It may have other files.
    pub fn is_blank(&self) -> bool {
        !has_data(&self.path)
    }

    /// Checks that this user could run a controller on the directory.
    pub fn check_writable(&self) -> Result<(), OpenError> {
        let written = [self.path.clone(), self.path.join(LOG_DIRECTORY).join("db")];
        for path in written.iter().filter(|path| path.exists()) {
            if let Err(errno) = access(path, AccessFlags::W_OK) {
                let error = failed(&self.path, "write", &self.path)(errno.into());
                return Err(explain_denied_access(&self.path, error));
            }
        }
        Ok(())
    }

    /// Opens a temporary copy of the directory, and passes it to `read`. The copy needs as much space as the log.
    pub fn read<T>(&self, read: impl FnOnce(&Directory) -> T) -> Result<T, OpenError> {
        let copy = self.copy()?;
        let options = DirectoryOptions {
            // By default a disk failure ends the process, which a failure of the copy must not do.
            on_fatal: OnFatal::call(|_| {}),
            ..DirectoryOptions::default()
        };
        let directory =
            Directory::open_with(copy.path(), options).map_err(|error| error.moved(copy.path(), &self.path))?;
        Ok(read(&directory))
    }

    /// Reads a copy of the directory, but skips the checks that nothing acknowledged is missing.
    pub fn salvage<T>(&self, read: impl FnOnce(Remains<'_>) -> T) -> Result<T, OpenError> {
        let copy = self.copy()?;
        let moved = |error: OpenError| error.moved(copy.path(), &self.path);
        let marker = directory::read_marker(copy.path()).map_err(moved)?;
        let path = self.path.clone();
        let marker = marker.ok_or(OpenError::NoMarker { path })?;
        let snapshots = directory::open_snapshots(copy.path(), FreeSpace::of_disk()).map_err(moved)?;
        let log_path = copy.path().join(LOG_DIRECTORY);
        for mark in [log_end_mark::FILE, vote_mark::FILE] {
            // These files record the last entry and the newest vote that the store must have. Without them, a log that
            // has lost its end still opens. Either file may be missing already.
            let _ = fs::remove_file(log_path.join(mark));
        }
        let store = SledLog::open(&log_path)
            .inspect_err(|error| tracing::warn!(%error, "the store of the log cannot be opened; only a snapshot can be salvaged"))
            .ok();
        // The writes in the journal are replayed into the copy's store, up to the first damage.
        if let Some(store) = &store
            && let Err(error) = journaled_log::salvage(&log_path, store)
        {
            tracing::warn!(%error, "cannot use the journal");
        }
        Ok(read(Remains {
            marker,
            snapshots: &snapshots,
            log: store.as_ref().map(|store| store as &dyn Log),
        }))
    }

    /// Copies the directory to the system's place for temporary files. A container may have no such place, or a small
    /// one, and the copy is then made inside the directory.
    fn copy(&self) -> Result<TempDir, OpenError> {
        let copy = self
            .copy_below(&std::env::temp_dir())
            .or_else(|_| self.copy_below(&self.path));
        copy.map_err(|error| explain_denied_access(&self.path, failed(&self.path, "copy", &self.path)(error)))
    }

    fn copy_below(&self, parent: &Path) -> io::Result<TempDir> {
        let copy = tempfile::Builder::new()
            .prefix(".pilothouse-copy-")
            .tempdir_in(parent)?;
        pilothouse_ops::host::files::make_private(copy.path())?;
        for name in [MARKER_FILE, STARTS_FILE, LOG_DIRECTORY, SNAPSHOT_DIRECTORY] {
            let from = current_path(&self.path, name);
            if from.exists() {
                copy_tree(&from, &copy.path().join(name))?;
            }
        }
        if crate::files::disk::free_bytes(copy.path())? < 2 * crate::files::free_space::DISK_RESERVE_BYTES {
            return Err(io::Error::from(ErrorKind::StorageFull));
        }
        Ok(copy)
    }
}

/// Copies a file or a folder. Snapshots are large and never change, so they get a link instead of a copy.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        fs::read_dir(from)?.try_for_each(|entry| {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(name))
        })
    } else if from.extension().is_some_and(|extension| extension == "snapshot") {
        std::os::unix::fs::symlink(std::path::absolute(from)?, to)
    } else {
        io::copy(
            &mut pilothouse_ops::host::files::open_regular(from)?,
            &mut File::create(to)?,
        )
        .map(drop)
    }
}
