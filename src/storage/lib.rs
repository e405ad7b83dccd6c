//! A controller's data directory: log, votes, snapshots, and the format marker. The only module that knows sled.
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
//! A write counts only after an fsync. All callers request theirs from one [`Flusher`], which reports the result. A failed
//! fsync ends the process, because the content of the disk is unknown after it. Entries are opaque bytes at an index: this
//! module does not know openraft.
//!
//! | file | content |
//! |---|---|
//! | [`directory`], `names` | open, lock and assign a directory |
//! | [`mod@format`] | the format marker |
//! | `starts` | the count of starts |
//! | `side_file` | files that are replaced as a whole: published list, events, audit |
//! | `append_file` | a file that grows by one sync at a time: the newest audit entries |
//! | [`log`] | the trait that all log engines implement |
//! | [`journaled_log`] | the log that a controller uses: journal and memtables in front of sled |
//! | `journal`, `journal_group` | the write-ahead journal and its encoding |
//! | `overlay`, `memtable` | writes that are not in the store yet |
//! | [`sled_log`], [`memory_log`] | the engines |
//! | `extent` | which indexes a log contains |
//! | `log_end_mark`, `vote_mark`, `stored_vote` | detect entries and votes that sled dropped |
//! | [`record`] | encoding of a stored value: format, checksum, content |
//! | [`flusher`] | orders and groups fsyncs, and notifies the callers |
//! | [`sync_watch`] | how long fsyncs take, and whether one hangs |
//! | [`snapshot_files`], [`snapshot_file`] | snapshots |
//! | [`disk`] | atomic file replacement, free space |
//! | [`free_space`] | what writers leave free; free space and fsync delay, which tests replace |
//! | [`recovery`], `recovery_moves` | reads a stopped controller's directory without a write, and replaces its data |
//! | [`error`], [`fatal`] | errors, and the handler of a failed disk |

mod append_file;
pub mod directory;
pub mod disk;
pub mod error;
mod extent;
pub mod fatal;
pub mod flusher;
pub mod format;
pub mod free_space;
mod journal;
mod journal_group;
pub mod journaled_log;
pub mod log;
mod log_end_mark;
pub mod memory_log;
mod memtable;
mod names;
mod overlay;
pub mod record;
pub mod recovery;
mod recovery_moves;
#[deprecated(note = "use `recovery::Stopped`, which deletes nothing")]
pub mod replacement;
mod side_file;
pub mod sled_log;
pub mod snapshot_file;
pub mod snapshot_files;
mod starts;
mod stored_vote;
pub mod sync_watch;
mod vote_mark;

pub use append_file::AppendFile;
pub use directory::{Directory, DirectoryOptions};
pub use error::{LogError, OpenError, SnapshotError};
pub use fatal::OnFatal;
pub use flusher::{Flusher, IoMode};
pub use format::{Assignment, Marker};
pub use free_space::{FreeSpace, SyncDelay};
pub use journaled_log::{JournalSettings, JournaledLog};
pub use log::{Log, MetaKey, Record};
pub use memory_log::{MemoryDisk, MemoryLog};
pub use side_file::SideFile;
pub use sled_log::SledLog;
pub use snapshot_file::{SnapshotFile, SnapshotReceiver, SnapshotWriter};
pub use snapshot_files::SnapshotFiles;
pub use stored_vote::StoredVote;
pub use sync_watch::SyncTimes;
