//! The snapshots that this controller sends to members: their progress, and the log entries that must follow them.
//!
//! A member that has installed a snapshot continues with the entries after it. So the sender pins the log at the end of
//! the snapshot, and `tasks::log_retention` does not purge the entries after a pin, up to a size limit.
//!
//! Terms: log pin in `raft/tasks/log_retention.rs`.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::millis;
use pilothouse_domain::transfer::Transfer;

/// The running transfers, at most one for each member.
#[derive(Debug, Default)]
pub struct SnapshotTransfers {
    running: Mutex<BTreeMap<ControllerId, ActiveTransfer>>,
    /// Index of the last entry in each snapshot that is being sent.
    pins: Mutex<Vec<u64>>,
}

#[derive(Debug)]
struct ActiveTransfer {
    started: Instant,
    /// What the member already had at the start: an interrupted transfer is resumed.
    resumed_bytes: u64,
    received_bytes: u64,
    total_bytes: u64,
}

impl SnapshotTransfers {
    /// Progress of the snapshot to a member; `None` if none is being sent.
    pub fn to(&self, member: ControllerId) -> Option<Transfer> {
        let running = self.running.lock();
        let ActiveTransfer {
            started,
            resumed_bytes,
            received_bytes,
            total_bytes,
        } = running.get(&member)?;
        let milliseconds = millis(started.elapsed()).max(1);
        let bytes_per_second = received_bytes.saturating_sub(*resumed_bytes).saturating_mul(1_000) / milliseconds;
        Some(Transfer {
            received_bytes: *received_bytes,
            total_bytes: *total_bytes,
            bytes_per_second,
        })
    }

    /// Registers a transfer to a member that already has `resumed_bytes`.
    pub(crate) fn begin(&self, member: ControllerId, resumed_bytes: u64, total_bytes: u64) -> TransferReporter<'_> {
        let transfer = ActiveTransfer {
            started: Instant::now(),
            resumed_bytes,
            received_bytes: resumed_bytes,
            total_bytes,
        };
        self.running.lock().insert(member, transfer);
        TransferReporter {
            transfers: self,
            member,
        }
    }

    /// Keeps all log entries after `index` until the pin is dropped, or the log exceeds its size limit.
    pub(crate) fn pin_log(&self, index: u64) -> LogPin<'_> {
        self.pins().push(index);
        LogPin { transfers: self, index }
    }

    /// The lowest index whose following entries must be kept.
    pub(crate) fn pinned(&self) -> Option<u64> {
        self.pins().iter().min().copied()
    }

    fn pins(&self) -> MutexGuard<'_, Vec<u64>> {
        self.pins.lock()
    }
}

/// Keeps a part of the log until it is dropped.
#[derive(Debug)]
pub(crate) struct LogPin<'t> {
    transfers: &'t SnapshotTransfers,
    index: u64,
}

impl Drop for LogPin<'_> {
    fn drop(&mut self) {
        let mut pins = self.transfers.pins();
        if let Some(place) = pins.iter().position(|index| *index == self.index) {
            pins.swap_remove(place);
        }
    }
}

/// Reports the progress of one transfer, and its end when it is dropped.
#[derive(Debug)]
pub(crate) struct TransferReporter<'t> {
    transfers: &'t SnapshotTransfers,
    member: ControllerId,
}

impl TransferReporter<'_> {
    /// Updates how many bytes the member has.
    pub(crate) fn received(&self, bytes: u64) {
        if let Some(transfer) = self.transfers.running.lock().get_mut(&self.member) {
            transfer.received_bytes = bytes;
        }
    }
}

impl Drop for TransferReporter<'_> {
    fn drop(&mut self) {
        self.transfers.running.lock().remove(&self.member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_listed_until_it_ends() {
        let (transfers, member) = (SnapshotTransfers::default(), ControllerId::new(4).unwrap());

        let reporter = transfers.begin(member, 10, 100);
        reporter.received(41);
        let shown = transfers.to(member).unwrap();
        assert_eq!((shown.received_bytes, shown.total_bytes), (41, 100));
        drop(reporter);
        assert_eq!(transfers.to(member), None);
    }

    #[test]
    fn a_pin_lasts_until_it_is_dropped() {
        let transfers = SnapshotTransfers::default();
        let (first, second) = (transfers.pin_log(7), transfers.pin_log(5));
        assert_eq!(transfers.pinned(), Some(5));
        drop(second);
        assert_eq!(transfers.pinned(), Some(7));
        drop(first);
        assert_eq!(transfers.pinned(), None);
    }
}
