//! Where the replay of the journal starts. The store keeps this value together with the writes that it covers.
//!
//! The journal consists of numbered journal groups. When the log is opened, the groups that the store lacks are
//! replayed into the store.
//!
//! Terms: store in `storage/directory/format.rs`; journal group in `storage/log/journaled_log/journal.rs`.

use std::path::Path;

use super::super::record::damaged;
use super::super::{Log, MetaKey};
use super::journal::Journal;
use crate::error::LogError;

/// The value of [`MetaKey::JournalStart`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JournalStart {
    /// The number of the last group that is completely in the store; 0 for a new log.
    pub(super) group: u64,
    /// A random number in the header of each group of this log, so that the content of an entry cannot pass for a
    /// group. See [`super::journal_group`].
    pub(super) key: u64,
}

impl JournalStart {
    /// Reads the start of the journal from the store. For a new log, it chooses a key and saves the first start.
    ///
    /// `orderly` says that the log is new or was closed in an orderly way. The store is then complete without the
    /// journal, so the files of the journal may be missing.
    pub(super) fn load_or_create(directory: &Path, store: &dyn Log, orderly: bool) -> Result<Self, LogError> {
        if let Some(value) = store.load(MetaKey::JournalStart)? {
            if !orderly {
                Journal::check_complete(directory)?;
            }
            return Self::decode(&value);
        }
        if Journal::exists(directory) {
            return Err(damaged("the log".into(), "its store has lost the start of the journal"));
        }
        let first = Self {
            group: 0,
            key: rand::random(),
        };
        store.save(MetaKey::JournalStart, &first.encode())?;
        store.sync()?;
        Ok(first)
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [self.group.to_be_bytes(), self.key.to_be_bytes()].concat()
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, LogError> {
        let parsed = value.split_first_chunk().and_then(|(group, key)| {
            Some(Self {
                group: u64::from_be_bytes(*group),
                key: u64::from_be_bytes(key.try_into().ok()?),
            })
        });
        parsed.ok_or_else(|| damaged(MetaKey::JournalStart.to_string(), "its length is wrong"))
    }
}
