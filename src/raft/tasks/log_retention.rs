//! How much of the log is kept.
//!
//! openraft would purge everything up to the newest snapshot. This task keeps the log from the *second newest* snapshot
//! on, so that this snapshot can replace a damaged newest one. Up to a size limit, it also keeps the log after each
//! *log pin*, which is an index from which a member must continue. The end of a snapshot that is being sent is a pin,
//! and so is the last entry of the slowest live member.
//!
//! A log that grows too large gets its snapshot early. So does a small state, which would otherwise have no snapshot
//! for months, although one flipped bit makes the whole log unreadable.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::log::store::LogStore;
use crate::node::inner::RaftHandle;
use crate::node::status::Status;
use crate::peers::links::Links;
use crate::settings::staggered;
use pilothouse_domain::ids::ControllerId;
use pilothouse_storage::Directory;

/// Interval between two checks of the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A log with more bytes behind its newest snapshot gets a new one, however few entries these are.
const SNAPSHOT_EVERY_BYTES: u64 = 256 * 1024 * 1024;
/// A state is small if its newest snapshot has fewer bytes. A small state that has changed gets a new snapshot at each
/// orderly stop, and every `SMALL_STATE_SNAPSHOT_EVERY`.
const SMALL_STATE_BYTES: u64 = 10_000_000;
const SMALL_STATE_SNAPSHOT_EVERY: Duration = Duration::from_secs(3_600);
/// Size up to which the log is kept for slow members. Beyond it, they need another snapshot.
pub const PINNED_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// The log is kept only for members that responded within this time.
const LIVE_WITHIN: Duration = Duration::from_secs(5);

/// Index up to which the log may be purged; `None` keeps the whole log. It is the end of the second newest snapshot, or
/// the lowest pin if that is earlier. The pin is ignored if `pinned_bytes`, the size of the log after it, is too large.
fn purge_target(older_snapshot: Option<u64>, pinned: Option<u64>, pinned_bytes: u64) -> Option<u64> {
    match pinned {
        Some(pinned) if pinned_bytes <= PINNED_BYTES_MAX => older_snapshot.map(|older| older.min(pinned)),
        _ => older_snapshot,
    }
}

/// Last entry of the slowest live member that can still continue with this log, if this controller leads.
fn slowest_member_index(status: &Status, purged: Option<u64>) -> Option<u64> {
    status
        .live(LIVE_WITHIN)
        .filter_map(|id| status.members.get(&id)?.matched)
        .map(|position| position.index)
        .filter(|matched| Some(*matched) >= purged)
        .min()
}

/// Whether the state is small, and has changed since its newest snapshot.
pub(super) fn wants_snapshot(directory: &Directory, applied: Option<u64>) -> bool {
    let newest = directory.snapshots().newest();
    let is_small = newest
        .as_ref()
        .is_none_or(|file| file.length_bytes() < SMALL_STATE_BYTES);
    is_small && applied > newest.map(|file| file.position().index)
}

/// Purges the log and requests snapshots until the node stops.
pub(super) async fn run(
    id: ControllerId,
    raft: RaftHandle,
    directory: Directory,
    store: LogStore,
    links: Arc<Links>,
    status: watch::Receiver<Arc<Status>>,
) {
    let log = directory.log();
    let files = directory.snapshots();
    let sizes = store.sizes();
    let transfers = links.transfers();
    let mut small_state_checked_at = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let purged = log.purged().map(|position| position.index);
        let status = status.borrow().clone();
        let pinned = transfers
            .pinned()
            .into_iter()
            .chain(slowest_member_index(&status, purged))
            .min();
        let pinned_bytes = pinned.map_or(0, |pinned| sizes.after(pinned, purged));
        let target = purge_target(files.fallback().map(|position| position.index), pinned, pinned_bytes);
        if let Some(target) = target.filter(|target| Some(*target) > purged)
            && raft.trigger().purge_log(target).await.is_err()
        {
            return;
        }
        let covered = files.newest().map(|file| file.position().index);
        let grown = sizes.after(covered.unwrap_or(0), purged) > staggered(SNAPSHOT_EVERY_BYTES, id);
        let mut aged = false;
        if small_state_checked_at.elapsed() >= SMALL_STATE_SNAPSHOT_EVERY {
            small_state_checked_at = Instant::now();
            aged = wants_snapshot(&directory, status.applied.map(|at| at.index));
        }
        // openraft ignores this while it builds a snapshot.
        if (grown || aged) && raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_keep_the_log_up_to_a_size_limit() {
        assert_eq!(
            purge_target(None, None, 0),
            None,
            "without an older snapshot, only the log can replace the newest"
        );
        assert_eq!(purge_target(Some(50), None, 0), Some(50));
        assert_eq!(purge_target(Some(50), Some(20), 1), Some(20));
        assert_eq!(purge_target(Some(50), Some(70), 1), Some(50));
        assert_eq!(purge_target(Some(50), Some(20), PINNED_BYTES_MAX + 1), Some(50));
    }
}
