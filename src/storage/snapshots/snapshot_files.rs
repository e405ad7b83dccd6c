//! The snapshots of a data directory: opens the newest valid one, creates and installs new ones, removes old and
//! damaged ones.
//!
//! A snapshot is written as `NUMBER.partial`, whether it is created here or received from a peer. To *install* it is to
//! rename it to `TERM-INDEX.snapshot`, the position of the last log entry that it covers. A damaged snapshot is renamed
//! to `TERM-INDEX.damaged`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::snapshot_file::{FRAME_BYTES, failed};
use super::snapshot_file::{SnapshotFile, SnapshotReceiver, SnapshotWriter};
use crate::error::SnapshotError;
use crate::files::disk;
use crate::files::free_space::FreeSpace;
use crate::files::free_space::SNAPSHOT_LEAVES_BYTES;
use pilothouse_domain::state::LogPosition;

/// How many snapshots are kept: the newest, and one to fall back to.
const KEPT_MAX: usize = 2;
/// How many damaged snapshots are kept for analysis.
const DAMAGED_KEPT_MAX: usize = 2;

const COMPLETE: &str = "snapshot";
const PARTIAL: &str = "partial";
const DAMAGED: &str = "damaged";

#[derive(Debug, Clone)]
pub struct SnapshotFiles {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    directory: PathBuf,
    free_space: FreeSpace,
    /// This lock is never held during disk I/O, because Raft takes it.
    kept: Mutex<Generations>,
    /// Held while old files are removed.
    pruning: Mutex<()>,
    /// Numbers the incomplete files.
    partials: AtomicU64,
}

#[derive(Debug, Default)]
struct Generations {
    newest: Option<SnapshotFile>,
    /// The position of the second newest snapshot.
    older: Option<LogPosition>,
}

impl SnapshotFiles {
    /// Opens or creates the directory, and removes incomplete files. It verifies the snapshots from the newest on, and
    /// sets damaged ones aside until it finds a valid one.
    pub fn open(directory: &Path) -> Result<Self, SnapshotError> {
        Self::open_with(directory, FreeSpace::of_disk())
    }

    pub fn open_with(directory: &Path, free_space: FreeSpace) -> Result<Self, SnapshotError> {
        fs::create_dir_all(directory).map_err(failed("create the directory of", directory))?;
        disk::sync_parent(directory).map_err(failed("sync the directory of", directory))?;
        for path in list(directory, PARTIAL)? {
            fs::remove_file(&path).map_err(failed("remove", &path))?;
        }
        let newest = newest_valid(directory)?;
        // `newest_valid` has set the damaged newer files aside, so the last file of this list is `newest`.
        let complete = list(directory, COMPLETE)?;
        let older = complete.iter().rev().skip(1).find_map(|path| position_of(path));
        let kept = Mutex::new(Generations { newest, older });
        let inner = Inner {
            directory: directory.to_path_buf(),
            free_space,
            kept,
            pruning: Mutex::default(),
            partials: 0.into(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    pub fn newest(&self) -> Option<SnapshotFile> {
        self.inner.kept.lock().newest.clone()
    }

    /// Position of the second newest snapshot, which is used if the newest one is damaged. The log must be kept from
    /// there on.
    pub fn fallback(&self) -> Option<LogPosition> {
        self.inner.kept.lock().older
    }

    /// Starts a snapshot that covers the log up to `position`. It needs at least as much disk space as the newest one;
    /// should it become larger, each write checks the space again.
    pub fn create(&self, position: LogPosition) -> Result<SnapshotWriter, SnapshotError> {
        let Inner {
            directory, free_space, ..
        } = &*self.inner;
        let free_bytes = free_space
            .free_bytes(directory)
            .map_err(failed("determine the free space for a", directory))?;
        let newest_bytes = self
            .inner
            .kept
            .lock()
            .newest
            .as_ref()
            .map_or(FRAME_BYTES, SnapshotFile::length_bytes);
        let needed_bytes = SNAPSHOT_LEAVES_BYTES.saturating_add(newest_bytes);
        if free_bytes < needed_bytes {
            return Err(SnapshotError::DiskFull {
                path: directory.clone(),
                free_bytes,
                needed_bytes,
            });
        }
        SnapshotWriter::create(self.partial_path(), free_space.clone(), position)
    }

    /// Starts a file for a snapshot that arrives in chunks, as from a peer.
    pub fn receive(&self) -> Result<SnapshotReceiver, SnapshotError> {
        SnapshotReceiver::create(self.partial_path(), self.inner.free_space.clone())
    }

    /// Makes a complete snapshot durable under its final name, and removes old ones. A file from another directory is
    /// copied. The snapshot becomes the result of `newest`, unless that has a later position.
    pub fn install(&self, file: &SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
        let path = self.inner.directory.join(file_name(file.position()));
        if file.path() == path {
            return Ok(file.clone());
        }
        let ours = if file.path().parent() == Some(&self.inner.directory) {
            file.clone()
        } else {
            self.copy(file)?
        };
        fs::rename(ours.path(), &path).map_err(failed("publish", &path))?;
        disk::sync_parent(&path).map_err(failed("sync the directory of", &path))?;
        let installed = ours.renamed(path);
        let mut kept = self.inner.kept.lock();
        let before = kept.newest.as_ref().map(SnapshotFile::position);
        if before.is_none_or(|before| before <= installed.position()) {
            if before != Some(installed.position()) {
                kept.older = before;
            }
            kept.newest = Some(installed.clone());
        }
        drop(kept);
        let _turn = self.inner.pruning.lock();
        prune(&self.inner.directory, COMPLETE, KEPT_MAX)?;
        Ok(installed)
    }

    fn copy(&self, file: &SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
        let mut receiver = self.receive()?;
        loop {
            let chunk = file.read_chunk(receiver.received_bytes())?;
            if chunk.is_empty() {
                return receiver.finish();
            }
            receiver.append(&chunk)?;
        }
    }

    fn partial_path(&self) -> PathBuf {
        let number = self.inner.partials.fetch_add(1, Ordering::Relaxed);
        self.inner.directory.join(format!("{number}.{PARTIAL}"))
    }
}

/// The name of a complete snapshot's file. The names sort in the order of the positions.
fn file_name(position: LogPosition) -> String {
    format!("{:020}-{:020}.{COMPLETE}", position.term, position.index)
}

fn position_of(path: &Path) -> Option<LogPosition> {
    let (term, index) = path.file_stem()?.to_str()?.split_once('-')?;
    Some(LogPosition {
        term: term.parse().ok()?,
        index: index.parse().ok()?,
    })
}

/// Returns the files with this extension, in the order of their names. It skips files that an operator put there, which
/// it recognizes by their names.
fn list(directory: &Path, extension: &str) -> Result<Vec<PathBuf>, SnapshotError> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed("list", directory))? {
        let path = entry.map_err(failed("list", directory))?.path();
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let is_own = match extension {
            PARTIAL => stem.parse::<u64>().is_ok(),
            _ => position_of(&path).is_some_and(|position| file_name(position) == format!("{stem}.{COMPLETE}")),
        };
        if is_own && path.extension().is_some_and(|found| found == extension) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn newest_valid(directory: &Path) -> Result<Option<SnapshotFile>, SnapshotError> {
    for path in list(directory, COMPLETE)?.into_iter().rev() {
        match SnapshotFile::open(&path) {
            Ok(file) if path.ends_with(file_name(file.position())) => {
                return Ok(Some(file));
            }
            Ok(_) => set_aside(directory, &path, "its name does not match its position")?,
            Err(SnapshotError::Damaged { reason, .. }) => set_aside(directory, &path, &reason)?,
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

fn set_aside(directory: &Path, path: &Path, reason: &str) -> Result<(), SnapshotError> {
    let kept_as = path.with_extension(DAMAGED);
    fs::rename(path, &kept_as).map_err(failed("set aside", path))?;
    disk::sync_parent(path).map_err(failed("sync the directory of", path))?;
    tracing::error!(
        snapshot = %path.display(), reason, kept_as = %kept_as.display(),
        "snapshot is damaged and was set aside; the previous one is used: check the disk"
    );
    prune(directory, DAMAGED, DAMAGED_KEPT_MAX)
}

fn prune(directory: &Path, extension: &str, kept_max: usize) -> Result<(), SnapshotError> {
    let paths = list(directory, extension)?;
    let excess = paths.len().saturating_sub(kept_max);
    for path in &paths[..excess] {
        fs::remove_file(path).map_err(failed("remove", path))?;
    }
    Ok(())
}
