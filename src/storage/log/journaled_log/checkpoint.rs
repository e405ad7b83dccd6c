//! Moves the writes of a quiet log to the store, long before they would fill a journal file.
//!
//! The store gets the journal's writes when the journal switches to its other file. A checkpoint makes that switch
//! early.
//!
//! Terms: store in `storage/directory/format.rs`; checkpoint in `storage/log/flusher/mod.rs`.

use super::JournaledLog;
use crate::error::LogError;
use crate::files::free_space::SNAPSHOT_LEAVES_BYTES;

/// How long a write stays only in the journal. A busy log fills a file sooner, so it does no additional work.
pub(super) const CHECKPOINT_AFTER_S: u32 = 4;

impl JournaledLog {
    /// Counts one second of waiting, and moves the journal's writes to the store once they have waited long enough. The
    /// flusher calls this once a second. Returns whether writes still wait for the store.
    pub(super) fn checkpoint_if_due(&self) -> Result<bool, LogError> {
        // On a nearly full disk there is no checkpoint, so that the log keeps using the space that the active journal
        // file already has.
        let free_bytes = self.shared.free_space.free_bytes(&self.shared.directory);
        let has_room = free_bytes.is_ok_and(|free| free >= SNAPSHOT_LEAVES_BYTES);
        let mut journal = self.journal.lock();
        let Some(waited_s) = &mut journal.unstored_s else {
            return Ok(false);
        };
        *waited_s = waited_s.saturating_add(1);
        if *waited_s < CHECKPOINT_AFTER_S || !has_room || !self.shared.is_store_idle()? {
            return Ok(true);
        }
        // A sync may have switched files and then found the disk full. A second switch would then discard writes that
        // the store lacks.
        if !journal.has_switched() {
            journal.switch_file()?;
        }
        // The first group after a switch also sends the memtable to the store, even if no write is pending.
        self.write_group(&mut journal)?;
        Ok(false)
    }
}
