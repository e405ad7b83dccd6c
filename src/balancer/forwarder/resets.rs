//! Counts and logs the connections that the forwarder resets, for one address.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use pilothouse_balancer_rules::steering::ResetReason;
use pilothouse_ops::measuring::table::Counter;

#[derive(Debug)]
pub(super) struct Resets {
    pub(super) service: String,
    pub(super) address: String,
    pub(super) counters: BTreeMap<ResetReason, Counter>,
    pub(super) unlogged: Mutex<BTreeMap<ResetReason, u64>>,
}

impl Resets {
    pub(super) fn count(&self, reason: ResetReason) {
        self.counters[&reason].inc();
        *self.unlogged.lock().entry(reason).or_default() += 1;
    }

    /// Logs one line for each reason since the last call.
    pub(super) fn log(&self) {
        let Self { service, address, .. } = self;
        for (reason, connections) in std::mem::take(&mut *self.unlogged.lock()) {
            tracing::warn!(%service, %address, reason = <&str>::from(reason), connections, "reset connections");
        }
    }
}

impl Drop for Resets {
    fn drop(&mut self) {
        self.log();
    }
}
