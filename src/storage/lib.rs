//! A controller's data directory, with the log, the votes, the snapshots and the format marker. This is the only crate
//! that knows sled.
//!
//! ```text
//! DIR/FORMAT       format version, incarnation and, once assigned, cluster, epoch and controller id
//! DIR/STARTS       counts the starts, so that other controllers detect a directory restored from an older copy
//! DIR/ENDORSED     the published controller list with its signatures
//! DIR/EVENTS       the newest events
//! DIR/AUDIT        the audit trail; DIR/AUDIT-NEWEST: entries that it does not have yet
//! DIR/LOCK         locked while a process uses the directory
//! DIR/log/         `journal-0`, `journal-1`: the write-ahead journal, where every write goes first
//!                  sled database: tree `meta` (header, vote, committed, purged), tree `log` (index -> record)
//!                  `tail`, `voted`: last entry and newest vote that the sled database must contain
//! DIR/snapshots/   one file per snapshot; the newest two are kept
//! ```
//!
//! The directory may also have `FORMER`, with the members from before a recovery, and `PRIMARIES`, with the primary of
//! each service.
//!
//! A write to the log counts only after an fsync. Its writers request their fsyncs from one [`Flusher`], which reports
//! the result. A failed fsync ends the process, because the content of the disk is unknown after it. An entry is a
//! string of bytes at an index, so this crate does not know openraft.
//!
//! Each folder in this table uses only the folders above it.
//!
//! | folder | content |
//! |---|---|
//! | `files` | single files that are replaced or appended to, and free space |
//! | [`error`], [`fatal`] | errors, and the handler of a failed disk |
//! | [`log`] | the trait of a log; the journal with its memtables, sled behind it, and the [`Flusher`] |
//! | `snapshots` | snapshot files |
//! | [`directory`] | opens, locks and assigns a directory, and counts its starts |
//! | [`recovery`] | reads a stopped controller's directory without a write, and replaces its data |
//!
//! Terms: incarnation, store in `storage/directory/format.rs`; memtable in `storage/log/journaled_log/overlay.rs`.

pub mod directory;
pub mod error;
pub mod fatal;
pub mod files;
pub mod log;
pub mod recovery;
pub mod snapshots;

pub use self::directory::format::{Assignment, Marker};
pub use self::files::append_file::AppendFile;
pub use self::files::disk::free_inodes;
pub use self::files::free_space::{FreeSpace, SyncDelay};
pub use self::files::side_file::SideFile;
pub use self::files::stored_vote::StoredVote;
pub use self::log::flusher::{Flusher, IoMode};
pub use self::log::journaled_log::{JournalSettings, JournaledLog};
pub use self::log::memory_log::{MemoryDisk, MemoryLog};
pub use self::log::sled_log::SledLog;
pub use self::log::sync_watch::SyncTimes;
pub use self::snapshots::snapshot_file::{SnapshotFile, SnapshotReceiver, SnapshotWriter};
pub use self::snapshots::snapshot_files::SnapshotFiles;
pub use directory::{Directory, DirectoryOptions};
pub use error::{LogError, OpenError, SnapshotError};
pub use fatal::OnFatal;
pub use log::{Log, MetaKey, Record};
