//! Where the replay of the journal starts. The store keeps this value together with the writes that it covers.

use std::path::Path;

use super::super::record::damaged;
use super::super::{Log, MetaKey};
use super::journal::Journal;
use crate::error::LogError;

/// The value of [`MetaKey::JournalStart`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JournalStart {
    /// The last group that is completely in the store.
    pub(super) group: u64,
    /// The key of all groups, see [`super::journal_group`].
    pub(super) key: u64,
}

impl JournalStart {
    /// Reads the start of the journal from the store. For a new log, it chooses a key and saves the first start.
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
