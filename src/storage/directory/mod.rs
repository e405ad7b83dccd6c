//! Opens a data directory. It locks the directory, identifies it, and rejects it if it belongs to another controller,
//! has a newer format, or is damaged. The owner and the format are checked before the log is opened, because opening
//! the log writes.
//!
//! The *marker* is the file `FORMAT`. It has the directory's incarnation, and its *assignment*, which names the cluster
//! and the controller that own it. The log consists of the journal and the store behind it.
//!
//! Terms: incarnation, journal, store in `storage/directory/format.rs`.

pub mod format;
pub mod last_release;
pub(crate) mod names;
pub(crate) mod recovery_moves;
pub(crate) mod starts;

use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::format::{Assignment, MARKER_BYTES_MAX, Marker};
use self::names::{LOCK_FILE, LOG_DIRECTORY, MARKER_FILE, SNAPSHOT_DIRECTORY};
use super::error::{explain_denied_access, failed};
use crate::error::{LogError, OpenError, SnapshotError};
use crate::fatal::OnFatal;
use crate::files::disk;
use crate::files::free_space::DISK_RESERVE_BYTES;
use crate::files::free_space::{FreeSpace, SyncDelay};
use crate::files::presence::WatchedFiles;
use crate::log::flusher::{Flusher, IoMode, SYNC_TIMEOUT};
use crate::log::journaled_log::{JournalSettings, JournaledLog, journal};
use crate::log::sled_log::SledLog;
use crate::log::{Log, MetaKey};
use crate::snapshots::snapshot_files::SnapshotFiles;
use pilothouse_domain::ids::{BootId, ClusterId, ControllerId, Incarnation};
use pilothouse_domain::starts::Lineage;
use pilothouse_ops::host::files;

#[derive(Debug, Clone)]
pub struct DirectoryOptions {
    /// Handles a failure after which the disk cannot be trusted.
    pub on_fatal: OnFatal,
    pub io_mode: IoMode,
    /// Incarnation of the directory if this start formats it.
    pub new_incarnation: Incarnation,
    /// Random id of this start of the process, which the file `STARTS` records.
    pub boot: BootId,
    /// The controller that must own the directory, unless it is unassigned. Checked before the log is opened, because
    /// opening writes.
    pub expected_id: Option<ControllerId>,
    pub free_space: FreeSpace,
    pub sync_delay: SyncDelay,
}

impl Default for DirectoryOptions {
    /// For production: a disk failure ends the process, and ids are random.
    fn default() -> Self {
        Self {
            on_fatal: OnFatal::exit(),
            io_mode: IoMode::Threads,
            new_incarnation: Incarnation::from_u128(rand::random()),
            boot: BootId::from_u128(rand::random()),
            expected_id: None,
            free_space: FreeSpace::of_disk(),
            sync_delay: SyncDelay::none(),
        }
    }
}

/// An open and locked data directory. The lock is released with the last clone.
#[derive(Debug, Clone)]
pub struct Directory {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    marker: Mutex<Marker>,
    lineage: Lineage,
    // Fields are dropped in their order, so the log is closed before the lock is released.
    flusher: Flusher,
    journaled_log: Arc<JournaledLog>,
    snapshots: SnapshotFiles,
    settings: DirectoryOptions,
    /// Notices if the log's files, the marker or the folder of snapshots disappear while the controller runs.
    log_files: Arc<WatchedFiles>,
    _lock: File,
}

impl Directory {
    /// Opens the directory at `path` with default settings. Creates and formats it if it is missing or empty.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        Self::open_with(path, DirectoryOptions::default())
    }

    pub fn open_with(path: &Path, settings: DirectoryOptions) -> Result<Self, OpenError> {
        Self::lock_and_open(path, settings).map_err(|error| explain_denied_access(path, error).or_no_inodes(path))
    }

    fn lock_and_open(path: &Path, mut settings: DirectoryOptions) -> Result<Self, OpenError> {
        // The directory is private because it contains the name of every router and the hashes of join tokens.
        files::make_private(path).map_err(failed(path, "create", path))?;
        let lock = lock(path)?;
        // A recovery that was interrupted may have left its new data half moved into place.
        recovery_moves::finish(path).map_err(failed(path, "finish the recovery of", path))?;
        let marker = match read_marker(path)? {
            Some(marker) => marker,
            None => format(path, settings.new_incarnation)?,
        };
        check_owner(path, &marker, settings.expected_id, None)?;
        check_free_space(path)?;
        let log_path = path.join(LOG_DIRECTORY);
        // `db` is sled's main file. Without it, sled would create an empty log.
        if marker.assignment.is_some() && !log_path.join("db").exists() {
            return Err(OpenError::LogLost {
                path: path.to_path_buf(),
            });
        }
        let store = SledLog::open(&log_path).map_err(log_failed(path))?;
        check_or_write_header(path, &store, &marker)?;
        // After an orderly shutdown, the store must be complete without the journal.
        let orderly = !marker.needs_replay;
        let journal = JournalSettings {
            io_mode: settings.io_mode,
            free_space: settings.free_space.clone(),
            sync_delay: settings.sync_delay.clone(),
            ..JournalSettings::default()
        };
        let log = JournaledLog::open(&log_path, Arc::new(store), orderly, journal);
        let log = Arc::new(log.map_err(log_failed(path))?);
        // The marker must change before the first write to the journal. It may change only after the log was found
        // complete, because a retry after a failed start would otherwise skip that check.
        let marker = Marker {
            needs_replay: true,
            ..marker
        };
        if orderly {
            write_marker(path, &marker)?;
        }
        let snapshots = open_snapshots(path, settings.free_space.clone())?;
        let log_files = watch_files(path).map_err(failed(path, "find the files in", &log_path))?;
        settings.on_fatal = unless_lost(settings.on_fatal, log_files.clone());
        let on_fatal = settings.on_fatal.clone();
        let flusher = Flusher::start_with(log.clone(), log_files.clone(), settings.io_mode, on_fatal, SYNC_TIMEOUT);
        let flusher = flusher.map_err(failed(path, "start the flusher of", path))?;
        // This names the process in the lock file, for the error of a second process that finds the directory locked.
        files::write_lock_holder(&lock);
        // This comes last, so that only a successful start is counted.
        let lineage = starts::begin(path, settings.boot)?;
        let inner = Inner {
            path: path.to_path_buf(),
            marker: Mutex::new(marker),
            lineage,
            flusher,
            journaled_log: log,
            snapshots,
            settings,
            log_files,
            _lock: lock,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Closes the log in an orderly way. Its store is then complete without the journal, so that builds without a
    /// journal can open the directory. Nothing is lost if this call fails or is never made, because the next start
    /// replays the journal.
    pub fn close(&self) -> Result<(), OpenError> {
        let path = &self.inner.path;
        if !self.marker().needs_replay {
            return Ok(());
        }
        self.inner.flusher.stop();
        if self.lost_file().is_some() {
            // The path may hold other data by now, and even dropping the log would write a mark there.
            std::mem::forget(self.inner.journaled_log.clone());
            return Err(OpenError::LogLost { path: path.clone() });
        }
        self.inner.journaled_log.close().map_err(log_failed(path))?;
        let mut marker = self.inner.marker.lock();
        let closed = Marker {
            needs_replay: false,
            ..*marker
        };
        write_marker(path, &closed)?;
        *marker = closed;
        Ok(())
    }

    /// Returns a file that was deleted or replaced since the start. After such a loss, the log acknowledges no write.
    pub fn lost_file(&self) -> Option<&Path> {
        self.inner.log_files.lost()
    }

    /// Whether the lost files are back in their place, so that a restart loses nothing.
    pub fn have_files_returned(&self) -> bool {
        self.inner.log_files.have_returned()
    }

    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Bytes that the files of the log take on the disk, including those of purged entries that sled has not reused yet.
    pub fn log_file_bytes(&self) -> u64 {
        allocated_bytes(&self.path().join(LOG_DIRECTORY))
    }

    pub fn marker(&self) -> Marker {
        *self.inner.marker.lock()
    }

    /// This start of the controller, and the earlier starts on this directory.
    pub fn lineage(&self) -> &Lineage {
        &self.inner.lineage
    }

    pub fn log(&self) -> Arc<dyn Log> {
        Arc::clone(self.inner.flusher.log())
    }

    pub fn flusher(&self) -> Flusher {
        self.inner.flusher.clone()
    }

    pub fn snapshots(&self) -> SnapshotFiles {
        self.inner.snapshots.clone()
    }

    pub fn on_fatal(&self) -> OnFatal {
        self.inner.settings.on_fatal.clone()
    }

    pub fn io_mode(&self) -> IoMode {
        self.inner.settings.io_mode
    }

    /// Checks that the directory belongs to the configured controller and cluster. An argument that is `None` is not
    /// checked, and an unassigned directory always passes.
    pub fn check_owner(&self, id: Option<ControllerId>, cluster: Option<ClusterId>) -> Result<(), OpenError> {
        check_owner(&self.inner.path, &self.marker(), id, cluster)
    }

    /// Assigns the directory durably to a controller of a cluster. A repeated or rejected assignment changes nothing.
    pub fn assign(&self, assignment: Assignment) -> Result<(), OpenError> {
        self.check_owner(Some(assignment.id), Some(assignment.cluster))?;
        let mut marker = self.inner.marker.lock();
        if marker.assignment.is_some() {
            return Ok(());
        }
        let assigned = Marker {
            assignment: Some(assignment),
            ..*marker
        };
        write_marker(&self.inner.path, &assigned)?;
        *marker = assigned;
        Ok(())
    }
}

fn watch_files(directory: &Path) -> std::io::Result<Arc<WatchedFiles>> {
    let names = journal::FILES.into_iter().chain(["db"]);
    let required = vec![directory.join(MARKER_FILE), directory.join(SNAPSHOT_DIRECTORY)];
    WatchedFiles::new(names.map(|name| directory.join(LOG_DIRECTORY).join(name)), required).map(Arc::new)
}

/// Wraps `on_fatal` so that it does nothing once the log's files are lost. The memory of this process may then be the
/// last copy of the data, so later errors must not end the process.
fn unless_lost(on_fatal: OnFatal, log_files: Arc<WatchedFiles>) -> OnFatal {
    OnFatal::call(move |error| {
        if log_files.lost().is_none() {
            on_fatal.raise(error);
        }
    })
}

pub(super) fn lock(directory: &Path) -> Result<File, OpenError> {
    let path = directory.join(LOCK_FILE);
    let file = File::options().create(true).truncate(false).write(true).open(&path);
    lock_open_file(directory, file.map_err(failed(directory, "open", &path))?)
}

/// Locks the open lock file of a directory.
pub(super) fn lock_open_file(directory: &Path, file: File) -> Result<File, OpenError> {
    let path = directory.join(LOCK_FILE);
    match files::lock(&file) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked {
            path: directory.to_path_buf(),
            holder: files::lock_holder(&path),
        }),
        Err(TryLockError::Error(source)) => Err(failed(directory, "lock", &path)(source)),
    }
}

fn check_owner(
    directory: &Path,
    marker: &Marker,
    id: Option<ControllerId>,
    cluster: Option<ClusterId>,
) -> Result<(), OpenError> {
    let Some(held) = marker.assignment else { return Ok(()) };
    if let Some(expected) = cluster
        && expected != held.cluster
    {
        return Err(OpenError::OtherCluster {
            path: directory.to_path_buf(),
            held: held.cluster,
            expected,
        });
    }
    if let Some(expected) = id
        && expected != held.id
    {
        return Err(OpenError::OtherController {
            path: directory.to_path_buf(),
            held: held.id,
            expected,
        });
    }
    Ok(())
}

pub(super) fn read_marker(directory: &Path) -> Result<Option<Marker>, OpenError> {
    let path = directory.join(MARKER_FILE);
    let mut content = Vec::new();
    match File::open(&path).and_then(|file| file.take(MARKER_BYTES_MAX).read_to_end(&mut content)) {
        Ok(_) => Marker::decode(directory, &path, &content).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(source) => Err(failed(directory, "read", &path)(source)),
    }
}

fn write_marker(directory: &Path, marker: &Marker) -> Result<(), OpenError> {
    let path = directory.join(MARKER_FILE);
    disk::replace(&path, marker.encode().as_bytes()).map_err(failed(directory, "write", &path))
}

/// Formats a directory that has no marker. If the directory has a log or snapshots, it is rejected instead.
fn format(directory: &Path, incarnation: Incarnation) -> Result<Marker, OpenError> {
    if [LOG_DIRECTORY, SNAPSHOT_DIRECTORY]
        .iter()
        .any(|name| directory.join(name).exists())
    {
        return Err(OpenError::NoMarker {
            path: directory.to_path_buf(),
        });
    }
    check_free_space(directory)?;
    let marker = Marker {
        incarnation,
        assignment: None,
        needs_replay: false,
    };
    write_marker(directory, &marker)?;
    disk::sync_parent(directory).map_err(failed(directory, "sync the parent of", directory))?;
    Ok(marker)
}

fn check_free_space(directory: &Path) -> Result<(), OpenError> {
    let free_bytes =
        disk::free_bytes(directory).map_err(failed(directory, "determine the free space of", directory))?;
    if free_bytes < DISK_RESERVE_BYTES {
        let path = directory.to_path_buf();
        return Err(OpenError::DiskFull {
            path,
            free_bytes,
            needed_bytes: DISK_RESERVE_BYTES,
        });
    }
    Ok(())
}

/// Checks that the log belongs to the marker: the log's header must be the marker's incarnation. An empty log without a
/// header is new, and gets its header here. An assigned directory must not have such a log.
fn check_or_write_header(directory: &Path, log: &SledLog, marker: &Marker) -> Result<(), OpenError> {
    let path = directory.to_path_buf();
    let Some(header) = log.load(MetaKey::Header).map_err(log_failed(directory))? else {
        let blank = log.last_index().is_none() && log.purged().is_none();
        if marker.assignment.is_some() || !blank {
            return Err(OpenError::LogLost { path });
        }
        log.save(MetaKey::Header, &marker.incarnation.to_bytes())
            .map_err(log_failed(directory))?;
        return log.sync().map_err(log_failed(directory));
    };
    let Some(found) = Incarnation::from_slice(&header) else {
        let source = LogError::Damaged {
            what: MetaKey::Header.to_string(),
            reason: "it is not an incarnation".into(),
        };
        return Err(OpenError::Log { path, source });
    };
    if found != marker.incarnation {
        return Err(OpenError::ForeignLog {
            path,
            found,
            expected: marker.incarnation,
        });
    }
    Ok(())
}

/// Returns a function that converts an error of the log in `directory`.
fn log_failed(directory: &Path) -> impl FnOnce(LogError) -> OpenError {
    let path = directory.to_path_buf();
    move |source| match source {
        LogError::DiskFull {
            free_bytes,
            needed_bytes,
        } => OpenError::DiskFull {
            path,
            free_bytes,
            needed_bytes,
        },
        source => OpenError::Log { path, source },
    }
}

pub(super) fn open_snapshots(path: &Path, free_space: FreeSpace) -> Result<SnapshotFiles, OpenError> {
    SnapshotFiles::open_with(&path.join(SNAPSHOT_DIRECTORY), free_space).map_err(|error| match error {
        SnapshotError::Io {
            operation,
            path: file,
            source,
        } => failed(path, operation, &file)(source),
        source => OpenError::Snapshot {
            path: path.to_path_buf(),
            source,
        },
    })
}

fn allocated_bytes(directory: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES),
    });
    sizes.sum()
}
