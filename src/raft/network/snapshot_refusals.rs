//! Slows down the snapshots for a member that refuses them, for example because its disk is full.
//!
//! Such a member answers every piece but the last, so the backoff of the link, which each answer resets, would stay at
//! its shortest pause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::{self, Backoff};

/// Each attempt may send the whole snapshot, so the pauses are much longer than those for a broken link.
const BACKOFF: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(30),
};

/// The snapshots that one member has refused since it last installed one.
#[derive(Default)]
pub(super) struct SnapshotRefusals(Mutex<Option<Series>>);

#[derive(Clone, Copy)]
struct Series {
    count: u32,
    retry_at: Instant,
}

impl SnapshotRefusals {
    /// Waits until the next transfer may start.
    pub(super) async fn wait(&self) {
        let series = *self.0.lock();
        if let Some(series) = series {
            sleep_until(series.retry_at).await;
        }
    }

    /// Counts a refusal. Only the first of a series is logged.
    pub(super) fn refused(&self, member: ControllerId, reason: &str, random: u32) {
        let mut series = self.0.lock();
        let earlier = series.map_or(0, |series| series.count);
        if earlier == 0 {
            tracing::warn!(
                controller = member.get(),
                reason,
                "a controller refuses the snapshot; retrying with growing pauses"
            );
        }
        *series = Some(Series {
            count: earlier.saturating_add(1),
            retry_at: Instant::now() + retry::delay(BACKOFF, earlier, random),
        });
    }

    pub(super) fn installed(&self, member: ControllerId) {
        if let Some(series) = self.0.lock().take() {
            tracing::info!(
                controller = member.get(),
                refusals = series.count,
                "a controller has installed the snapshot"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::fixtures::id;

    #[tokio::test(start_paused = true)]
    async fn pause_grows_until_a_snapshot_is_installed() {
        let refusals = SnapshotRefusals::default();
        let next_pause_s = async || {
            refusals.refused(id(2), "its disk is full", u32::MAX);
            let began = Instant::now();
            refusals.wait().await;
            began.elapsed().as_secs()
        };
        for expected_s in [1, 2, 4, 8, 16, 30, 30] {
            assert_eq!(next_pause_s().await, expected_s);
        }
        refusals.installed(id(2));
        assert_eq!(next_pause_s().await, 1);
    }
}
