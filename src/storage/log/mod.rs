//! [`Log`]: the trait between the Raft log and its storage engines. Entries are opaque bytes at an index.
//!
//! A controller uses [`journaled_log`], which puts a write-ahead journal in front of [`sled_log`]. Tests also use
//! [`memory_log`]. The same test suites run on all three implementations.
//!
//! To *truncate* is to remove entries from the end of the log. To *purge* is to remove entries from its beginning, once
//! a snapshot covers them.
//!
//! The trait is synchronous. [`super::Flusher`] owns the thread that syncs.

pub(crate) mod extent;
pub mod flusher;
pub mod journaled_log;
pub mod memory_log;
pub mod record;
pub mod sled_log;
pub mod sync_watch;

use std::fmt;

use bytes::Bytes;

use crate::error::LogError;
use pilothouse_domain::state::LogPosition;

/// Largest entry, in bytes: a quarter of a peer message (4 MiB), and ten times a full batch of ordinary registrations.
pub const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// How many entries one purge step removes. Removing 10,000 at once would block the log for 60 ms.
pub const PURGE_STEP_ENTRIES: u64 = 128;

/// An entry of the log, with its index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub index: u64,
    pub bytes: Bytes,
}

/// Key of a value that is stored beside the entries. The numbers are on disk: add new ones, never change old ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum MetaKey {
    /// The incarnation of the data directory: the random id that it got when it was formatted. Written first.
    Header = 1,
    Vote = 2,
    /// The last position that is known to be committed. After a crash it may be too low, but never too high.
    Committed = 3,
    /// The position of the last purged entry.
    Purged = 4,
    /// Where the replay of the journal starts: the last group of journaled writes that sled has completely, and the
    /// random key that marks the groups of this log.
    JournalStart = 5,
}

impl MetaKey {
    pub const fn byte(self) -> u8 {
        self as u8
    }

    pub(super) const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Header),
            2 => Some(Self::Vote),
            3 => Some(Self::Committed),
            4 => Some(Self::Purged),
            5 => Some(Self::JournalStart),
            _ => None,
        }
    }
}

impl fmt::Display for MetaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Header => "the header of the log",
            Self::Vote => "the vote",
            Self::Committed => "the committed position",
            Self::Purged => "the purged position",
            Self::JournalStart => "the start of the journal",
        })
    }
}

/// A durable log. A write is readable as soon as the call returns, and survives a crash once a later [`Log::sync`] has
/// returned. A sync covers all writes before it, in their order.
///
/// Supports one writer and any number of readers at a time.
pub trait Log: fmt::Debug + Send + Sync {
    /// The value that is stored beside the entries under `key`; `None` if none was saved.
    fn load(&self, key: MetaKey) -> Result<Option<Vec<u8>>, LogError>;

    fn save(&self, key: MetaKey, value: &[u8]) -> Result<(), LogError>;

    /// Appends entries atomically: after a crash either all or none of them exist. The first must follow the last entry
    /// of the log; otherwise nothing is written.
    fn append(&self, records: &[Record]) -> Result<(), LogError>;

    /// Removes all entries after `index`; all entries if it is `None`.
    fn truncate_after(&self, index: Option<u64>) -> Result<(), LogError>;

    /// Records `position` as purged and hides all entries up to it. [`Log::purge_step`] frees their space.
    fn purge_to(&self, position: LogPosition) -> Result<(), LogError>;

    /// Removes up to [`PURGE_STEP_ENTRIES`] purged entries. Returns whether more are left.
    fn purge_step(&self) -> Result<bool, LogError>;

    /// Returns the entries in `start..end` as a consistent snapshot. Stops before `bytes_max` is exceeded, but returns
    /// at least one entry if there is one.
    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Record>, LogError>;

    /// Index of the last entry; `None` if the log has no entries.
    fn last_index(&self) -> Option<u64>;

    /// The position of the last purged entry; `None` if nothing was purged.
    fn purged(&self) -> Option<LogPosition>;

    /// Records in a separate file how far the log is synced, so that the next start detects a lost end. While the log
    /// is being synced, the flusher calls this once a second. No writer waits for the call.
    fn mark(&self) {}

    /// Moves synced writes from the journal to sled, if they have waited long enough. The flusher calls this before
    /// each [`Log::mark`]. Returns whether writes still wait, in which case the flusher calls it again.
    fn checkpoint(&self) -> bool {
        false
    }

    /// Makes all previous writes durable.
    ///
    /// # Errors
    /// After [`LogError::DiskFull`], nothing is lost, and a later attempt may succeed. After any other error the
    /// content of the disk is unknown, and the process must exit.
    fn sync(&self) -> Result<(), LogError>;
}
