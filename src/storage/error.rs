//! Errors of a data directory. A message names the object and the reason, and most also name the remedy.
//!
//! The *engine* is what stores the log: the journal, and sled behind it. A *mark* is a small file beside the log that
//! records what the log has acknowledged, so that a start notices a loss.
//!
//! Terms: incarnation in `storage/directory/format.rs`; marker in `storage/directory/mod.rs`.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc;
use nix::unistd::{AccessFlags, access, geteuid};

use crate::files::disk;
use crate::files::free_space::DISK_RESERVE_BYTES;
use crate::files::stored_vote::StoredVote;
use pilothouse_domain::ids::{ClusterId, ControllerId, Incarnation};
use pilothouse_domain::text::shell_word;

/// What to do with a damaged directory.
const REMEDY: &str = "keep this directory; if the other controllers have a leader, remove this controller from the cluster \
    and add it again after `pilothouse controller reset`; if not, `pilothouse controller recover --accept-loss` salvages its data";

/// Why a data directory cannot be used. A damaged or foreign directory is rejected, and is not formatted again.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot {operation} {}: {source}; check the path and its permissions", path.display())]
    Io {
        /// A verb, such as "create".
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(
        "data directory {} cannot be written to ({source}): mount it read-write, or give this user the right to write; a \
         systemd unit that confines the controller names it in ReadWritePaths=",
        path.display()
    )]
    ReadOnly { path: PathBuf, source: io::Error },
    #[error(
        "the disk of data directory {} is full: {free_bytes} bytes are free, at least {needed_bytes} are needed; \
         nothing is lost, free some space and start again",
        path.display()
    )]
    DiskFull {
        path: PathBuf,
        free_bytes: u64,
        needed_bytes: u64,
    },
    #[error(
        "the disk of data directory {} has no free inodes, so no file can be created: nothing is lost, delete some \
         other files there and start again",
        path.display()
    )]
    NoInodes { path: PathBuf },
    #[error(
        "data directory {} is in use by another process{}: stop it, or give this controller a directory of its own",
        path.display(), holder.as_ref().map_or_else(String::new, |holder| format!(" ({holder})"))
    )]
    Locked {
        path: PathBuf,
        /// Such as `process 4711`; `None` if the lock file does not name one.
        holder: Option<String>,
    },
    #[error(
        "data directory {} has format {found}, this build reads up to format {supported}: \
         use the newer build that wrote it",
        path.display()
    )]
    NewerFormat { path: PathBuf, found: u32, supported: u32 },
    #[error(
        "the format marker {} is damaged ({reason}): restore it from a backup, and keep this directory; if the other \
         controllers have a leader, remove this controller from the cluster and add it again after \
         `pilothouse controller reset`",
        path.display()
    )]
    DamagedMarker { path: PathBuf, reason: String },
    #[error(
        "{} is damaged, and the other controllers would detect a copy from a backup as older: {REMEDY}",
        path.display()
    )]
    DamagedStarts { path: PathBuf },
    #[error(
        "data directory {} contains a log or snapshots but no format marker, so it is incomplete: restore its FORMAT \
         file, or point data_dir at an empty directory",
        path.display()
    )]
    NoMarker { path: PathBuf },
    #[error(
        "data directory {} belongs to controller {held}, this one is configured as controller {expected}: \
         correct `id` or `data_dir` in the configuration",
        path.display()
    )]
    OtherController {
        path: PathBuf,
        held: ControllerId,
        expected: ControllerId,
    },
    #[error(
        "data directory {} belongs to cluster {held}, not to cluster {expected}: correct `data_dir`, or start with an \
         empty directory",
        path.display()
    )]
    OtherCluster {
        path: PathBuf,
        held: ClusterId,
        expected: ClusterId,
    },
    #[error(
        "data directory {} is assigned to a controller, but its log is gone: a controller that lost its votes must not \
         vote again under its old id; {REMEDY}",
        path.display()
    )]
    LogLost { path: PathBuf },
    #[error(
        "the log in {} has incarnation {found}, but the format marker has incarnation {expected}: the directory was \
         combined from two; restore all of it from one backup",
        path.display()
    )]
    ForeignLog {
        path: PathBuf,
        found: Incarnation,
        expected: Incarnation,
    },
    #[error("the snapshots in {} cannot be used: {source}", path.display())]
    Snapshot { path: PathBuf, source: SnapshotError },
    #[error("the log in {} cannot be used: {source}", path.display())]
    Log { path: PathBuf, source: LogError },
}

impl OpenError {
    /// Names the cause if a file could not be written for lack of inodes, which the system reports as a full disk.
    pub(super) fn or_no_inodes(self, directory: &Path) -> Self {
        let has_failed_to_write = matches!(
            self,
            Self::DiskFull { .. }
                | Self::Log {
                    source: LogError::Engine { .. },
                    ..
                }
        );
        if has_failed_to_write && disk::free_inodes(directory) == Some(0) {
            return Self::NoInodes {
                path: directory.to_path_buf(),
            };
        }
        self
    }

    /// Rewrites the path in an error about the copy at `from`, so that the error names the original directory at `to`.
    pub(super) fn moved(mut self, from: &Path, to: &Path) -> Self {
        let (Self::Io { path, .. }
        | Self::ReadOnly { path, .. }
        | Self::DiskFull { path, .. }
        | Self::NoInodes { path }
        | Self::Locked { path, .. }
        | Self::NewerFormat { path, .. }
        | Self::DamagedMarker { path, .. }
        | Self::DamagedStarts { path }
        | Self::NoMarker { path }
        | Self::OtherController { path, .. }
        | Self::OtherCluster { path, .. }
        | Self::LogLost { path }
        | Self::ForeignLog { path, .. }
        | Self::Snapshot { path, .. }
        | Self::Log { path, .. }) = &mut self;
        if let Ok(below) = path.strip_prefix(from) {
            *path = to.components().chain(below.components()).collect();
        }
        self
    }
}

/// Names the file and both users if access was denied because a file in the directory belongs to another user.
pub(super) fn explain_denied_access(directory: &Path, error: OpenError) -> OpenError {
    let denied = match &error {
        OpenError::ReadOnly { source, .. } => source,
        OpenError::Log {
            source: LogError::Engine { source, .. },
            ..
        } => source.as_ref(),
        _ => return error,
    };
    if denied.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let Some((file, owner)) = find_file_of_other_user(directory) else {
        return error;
    };
    let user = geteuid();
    let group = nix::unistd::getegid();
    let file = file.display();
    let path = directory.to_path_buf();
    let reason = format!(
        "{file} belongs to user {owner}, and this is user {user}; see `chown -R {user}:{group} {}`",
        shell_word(path.display())
    );
    let source = io::Error::new(io::ErrorKind::PermissionDenied, reason);
    OpenError::ReadOnly { path, source }
}

/// Returns a file that this user cannot read and write because it has another owner, and the id of that owner.
fn find_file_of_other_user(directory: &Path) -> Option<(PathBuf, u32)> {
    let mut paths = vec![directory.to_path_buf()];
    for folder in [directory, &directory.join("log")] {
        let Ok(entries) = std::fs::read_dir(folder) else {
            continue;
        };
        paths.extend(entries.flatten().map(|entry| entry.path()));
    }
    for path in paths {
        let Ok(metadata) = std::fs::metadata(&path) else {
            continue;
        };
        let is_closed = access(&path, AccessFlags::R_OK | AccessFlags::W_OK).is_err() && !path.ends_with("lost+found");
        if is_closed && metadata.uid() != geteuid().as_raw() {
            return Some((path, metadata.uid()));
        }
    }
    None
}

/// Converts a file system error, with separate variants for the causes that an operator can remove.
pub(super) fn failed<'a>(
    directory: &'a Path,
    operation: &'static str,
    path: &'a Path,
) -> impl Fn(io::Error) -> OpenError + 'a {
    move |source| match source.kind() {
        io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => OpenError::ReadOnly {
            path: directory.to_path_buf(),
            source,
        },
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => OpenError::DiskFull {
            path: directory.to_path_buf(),
            free_bytes: disk::free_bytes(directory).unwrap_or(0),
            needed_bytes: DISK_RESERVE_BYTES,
        },
        _ => OpenError::Io {
            operation,
            path: path.to_path_buf(),
            source,
        },
    }
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum LogError {
    #[error("{}", self.damage_and_remedy())]
    Damaged {
        /// The value, such as "log entry 17".
        what: String,
        reason: String,
    },
    #[error("{}", self.damage_and_remedy())]
    Gap { expected: u64, found: u64 },
    /// The log lost acknowledged entries: sled drops a damaged part and everything after it. `marked` is the index that
    /// the mark records, and `last` is the index at which the log ends now.
    #[error("{}", self.damage_and_remedy())]
    Shortened { marked: u64, last: u64 },
    /// The log lost an acknowledged vote. `marked` is the vote that the mark records, and `held` is the log's vote.
    #[error("{}", self.damage_and_remedy())]
    VoteLost {
        marked: StoredVote,
        held: Option<StoredVote>,
    },
    #[error("{what} has record format {found}, this build reads {supported}: use the newer build that wrote it")]
    NewerRecord { what: String, found: u8, supported: u8 },
    /// An entry is undamaged, but this build does not understand it.
    #[error("{what} cannot be read: {reason}")]
    Unreadable {
        what: String,
        /// The reason and the remedy.
        reason: String,
    },
    /// The entry exceeds [`super::log::ENTRY_BYTES_MAX`]; the proposer must respect that limit.
    #[error("log entry {index} has {bytes} bytes, the limit is {limit}")]
    TooLarge { index: u64, bytes: usize, limit: usize },
    /// The disk has less free space than the reserve. Returned before the engine runs out of space: nothing was
    /// written, and a later attempt may succeed.
    #[error(
        "the disk is full: {free_bytes} bytes are free, {needed_bytes} are needed; no acknowledged write is lost, free \
         some space"
    )]
    DiskFull { free_bytes: u64, needed_bytes: u64 },
    #[error("cannot {operation}: {source}; check the disk, then start again")]
    Engine {
        /// A phrase, such as "sync the log".
        operation: &'static str,
        source: Arc<io::Error>,
    },
    #[error("the log accepts no more writes: it was closed, or an earlier write failed")]
    Stopped,
}

impl LogError {
    /// What is missing or damaged, without the remedy; `None` for other errors.
    pub fn damage(&self) -> Option<String> {
        Some(match self {
            Self::Damaged { what, reason } => format!("{what} is damaged ({reason})"),
            Self::Gap { expected, found } => format!("log entry {expected} is missing (the next one is {found})"),
            Self::Shortened { marked, last } => {
                format!("the log reached entry {marked} and now ends at {last}: a part of it was damaged")
            }
            Self::VoteLost { marked, held } => format!(
                "the vote of {marked} was acknowledged, but the log now contains {}: a part of it was damaged, and a \
                 controller that forgot its vote could give it twice in one term",
                held.map_or_else(|| "no vote".to_owned(), |held| format!("the vote of {held}"))
            ),
            _ => return None,
        })
    }

    fn damage_and_remedy(&self) -> String {
        let damage = self.damage().unwrap_or_default();
        format!("{damage}; do not start it again as it is: {REMEDY}")
    }
}

/// Returns a function that converts an I/O error of `operation` into [`LogError::Engine`].
pub(super) fn engine_error(operation: &'static str) -> impl Fn(io::Error) -> LogError {
    move |source| LogError::Engine {
        operation,
        source: Arc::new(source),
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match &error {
            LogError::Damaged { .. }
            | LogError::Gap { .. }
            | LogError::Shortened { .. }
            | LogError::VoteLost { .. }
            | LogError::NewerRecord { .. }
            | LogError::Unreadable { .. } => io::ErrorKind::InvalidData,
            LogError::TooLarge { .. } => io::ErrorKind::InvalidInput,
            LogError::DiskFull { .. } => io::ErrorKind::StorageFull,
            LogError::Engine { source, .. } => source.kind(),
            LogError::Stopped => io::ErrorKind::BrokenPipe,
        };
        Self::new(kind, error)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot {operation} snapshot {}: {source}", path.display())]
    Io {
        /// A verb, such as "write".
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("snapshot {} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "snapshot {} has format {found}, this build reads up to format {supported}: use the newer build that wrote it",
        path.display()
    )]
    NewerFormat { path: PathBuf, found: u8, supported: u8 },
    /// The snapshot would take the free space that the log needs. Nothing was written.
    #[error(
        "not enough disk space for a snapshot in {}: {free_bytes} bytes are free, {needed_bytes} are needed; free some \
         space on this disk",
        path.display()
    )]
    DiskFull {
        path: PathBuf,
        free_bytes: u64,
        /// Free space that the snapshot needs, including what it must leave to the log.
        needed_bytes: u64,
    },
    #[error("snapshot {} would have more than {limit} bytes", path.display())]
    TooLarge { path: PathBuf, limit: u64 },
}

impl SnapshotError {
    /// Whether the cause is only a lack of disk space or of file descriptors. Nothing is damaged then, and a later
    /// attempt may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
                    || matches!(source.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
            }
            Self::Damaged { .. } | Self::NewerFormat { .. } | Self::TooLarge { .. } => false,
        }
    }
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        let kind = match &error {
            SnapshotError::DiskFull { .. } => io::ErrorKind::StorageFull,
            SnapshotError::Io { source, .. } => source.kind(),
            SnapshotError::Damaged { .. } | SnapshotError::NewerFormat { .. } => io::ErrorKind::InvalidData,
            SnapshotError::TooLarge { .. } => io::ErrorKind::FileTooLarge,
        };
        Self::new(kind, error)
    }
}
