//! What a node measures about its log, for metrics.

use std::time::Duration;

use super::Node;
use pilothouse_ops::Latency;

impl Node {
    /// Time from a proposal until this leader has applied it, or has given up.
    pub fn proposal_latency(&self) -> &Latency {
        &self.inner.proposal_latency
    }

    /// Time that the state machine needs for one entry.
    pub fn apply_latency(&self) -> &Latency {
        &self.inner.applied.latency
    }

    /// Time of one fsync of the log.
    pub fn sync_latency(&self) -> Latency {
        self.inner.directory.flusher().sync_latency().clone()
    }

    /// Bytes of the entries that are not purged, with a precision of 1 MiB.
    pub fn log_bytes(&self) -> u64 {
        let purged = self.status().purged.map(|position| position.index);
        self.inner.log.sizes().after(purged.unwrap_or(0), purged)
    }

    /// Bytes that the log takes on the disk. This call lists a directory, so it may block.
    pub fn log_file_bytes(&self) -> u64 {
        self.inner.directory.log_file_bytes()
    }

    /// Time since the newest snapshot was written; `None` before the first.
    pub fn snapshot_age(&self) -> Option<Duration> {
        let file = self.inner.directory.snapshots().newest()?;
        let written_at = file.path().metadata().ok()?.modified().ok()?;
        Some(written_at.elapsed().unwrap_or_default())
    }
}
