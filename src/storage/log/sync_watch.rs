//! Measures how long fsyncs of the log take, and detects one that hangs. Readers never wait for the disk.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use pilothouse_ops::Latency;

/// How many fsyncs the median covers.
const RECENT_MAX: usize = 64;
/// A shorter fsync never counts as hung.
const HUNG_MIN: Duration = Duration::from_secs(1);
/// An fsync counts as hung when it takes this many times the median.
const HUNG_MEDIANS: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncTimes {
    /// Median of the last fsyncs; `None` before the first.
    pub median: Option<Duration>,
    /// How long the current fsync has been running; `None` if none is.
    pub in_progress: Option<Duration>,
    /// Whether the last fsync failed for lack of disk space.
    pub disk_full: bool,
}

impl SyncTimes {
    /// Whether the current fsync takes so much longer than the others that the disk must be considered hung.
    pub fn is_hung(&self) -> bool {
        let slow = self.median.unwrap_or_default().saturating_mul(HUNG_MEDIANS);
        self.in_progress.is_some_and(|elapsed| elapsed > HUNG_MIN.max(slow))
    }
}

#[derive(Debug, Default)]
pub(crate) struct SyncWatch {
    state: Mutex<State>,
    pub(crate) latency: Latency,
}

#[derive(Debug, Default)]
struct State {
    started: Option<Instant>,
    recent: VecDeque<Duration>,
    disk_full: bool,
}

impl SyncWatch {
    /// Runs and times an fsync. One that fails for lack of space is not part of the median: it says nothing about the
    /// speed of the disk. `disk_full` recognizes that failure in the result of `sync`.
    pub(crate) fn time<T>(&self, sync: impl FnOnce() -> T, disk_full: impl FnOnce(&T) -> bool) -> T {
        let started = Instant::now();
        self.state.lock().started = Some(started);
        let result = sync();
        let disk_full = disk_full(&result);
        let mut state = self.state.lock();
        state.started = None;
        state.disk_full = disk_full;
        if !disk_full {
            if state.recent.len() == RECENT_MAX {
                state.recent.pop_front();
            }
            state.recent.push_back(started.elapsed());
            self.latency.record(started.elapsed());
        }
        result
    }

    pub(crate) fn times(&self) -> SyncTimes {
        let state = self.state.lock();
        let mut recent: Vec<_> = state.recent.iter().copied().collect();
        recent.sort_unstable();
        SyncTimes {
            median: recent.get(recent.len() / 2).copied(),
            in_progress: state.started.map(|started| started.elapsed()),
            disk_full: state.disk_full,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_is_hung_when_it_takes_over_a_second_and_ten_medians() {
        let ms = Duration::from_millis;
        let times = |median, in_progress| SyncTimes {
            median,
            in_progress,
            disk_full: false,
        };
        assert!(!times(None, None).is_hung());
        assert!(!times(Some(ms(1)), Some(ms(1_000))).is_hung());
        assert!(times(Some(ms(1)), Some(ms(1_001))).is_hung());
        assert!(times(None, Some(ms(1_001))).is_hung());
        assert!(
            !times(Some(ms(400)), Some(ms(4_000))).is_hung(),
            "a slow disk is not hung"
        );
        assert!(times(Some(ms(400)), Some(ms(4_001))).is_hung());
    }

    #[test]
    fn reports_a_sync_while_it_runs() {
        let watch = SyncWatch::default();
        assert_eq!(watch.times(), SyncTimes::default());
        let during = watch.time(|| watch.times(), |_| false);
        assert!(during.in_progress.is_some() && during.median.is_none());
        let after = watch.times();
        assert!(after.in_progress.is_none() && after.median.is_some() && !after.disk_full);
        watch.time(|| (), |()| true);
        assert!(watch.times().disk_full);
    }
}
