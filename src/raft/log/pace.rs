//! Slows down background work while the log is busy. That work is a snapshot, a hash of the state, or the reading of
//! old entries for a member that catches up.
//!
//! At full speed, such work takes a core and the disk for seconds, and on two cores the p99 of writes rises fourfold. A
//! lower priority for its thread would need a system call that the systemd unit forbids, and would not spare the disk.

use std::time::{Duration, Instant};

use openraft::LogIdOptionExt as _;
use tokio::sync::watch;

use crate::types::LogId;

/// How long the work runs between two pauses.
const TURN: Duration = Duration::from_millis(1);
/// The pause between two turns. It leaves the work an eighth of a core.
const PAUSE: Duration = Duration::from_millis(7);
/// The log counts as busy for this long after a write. This is far longer than a commit within one region, because work
/// that slows commits down would otherwise mistake the log for idle.
const BUSY_FOR: Duration = Duration::from_millis(100);
/// A snapshot that has taken this long continues at full speed, because the log grows until the snapshot is complete.
pub(crate) const SNAPSHOT_PACED_MAX: Duration = Duration::from_secs(40);
/// A hash that has taken this long continues at full speed, because an operator may be waiting for it.
pub(crate) const HASH_PACED_MAX: Duration = Duration::from_secs(20);
/// A member that catches up gets at least this many entries for each new one, so pauses cannot keep it behind.
const CATCH_UP_RATIO_MIN: u64 = 3;

/// Returns a function that the work calls after each small step. That function blocks the thread for a moment if the
/// log is busy, and never after `paced_max`.
///
/// `writes` returns a value that changes with each write, such as the last applied position.
pub(crate) fn pause_while_busy<T: PartialEq>(writes: impl Fn() -> T, paced_max: Duration) -> impl FnMut() {
    let mut pace = Pace::new(writes(), paced_max);
    let began = Instant::now();
    move || {
        if pace.must_pause(began.elapsed(), &writes) {
            std::thread::sleep(PAUSE);
        }
    }
}

/// Decides when the work pauses. All times count from the beginning of the work.
struct Pace<T> {
    /// The value that `writes` returned last. The log has been written to if that value changes.
    writes: T,
    busy_until: Duration,
    turn_ends: Duration,
    paced_max: Duration,
}

impl<T: PartialEq> Pace<T> {
    const fn new(writes: T, paced_max: Duration) -> Self {
        Self {
            writes,
            busy_until: Duration::ZERO,
            turn_ends: TURN,
            paced_max,
        }
    }

    /// Whether the work must pause now. At the end of a turn, this also schedules the next turn, and assumes that the
    /// caller sleeps for `PAUSE` if the result is `true`.
    fn must_pause(&mut self, now: Duration, writes: impl Fn() -> T) -> bool {
        if now < self.turn_ends || now >= self.paced_max {
            return false;
        }
        let latest_writes = writes();
        if latest_writes != self.writes {
            self.writes = latest_writes;
            self.busy_until = now + BUSY_FOR;
        }
        let pauses = now < self.busy_until;
        self.turn_ends = now + TURN;
        if pauses {
            self.turn_ends += PAUSE;
        }
        pauses
    }
}

/// Paces the reading of old entries for one member. A turn lasts until the log has grown, so nothing is delayed while
/// the log is idle, and a commit that needs this member waits for at most one pause.
#[derive(Debug, Clone, Default)]
pub(crate) struct CatchUp {
    /// The index that followed the log's last entry when the turn began.
    end: u64,
    /// Entries that were read since then.
    read: u64,
}

impl CatchUp {
    /// Counts the entries of one read. If the log has grown meanwhile, this waits for at most [`PAUSE`].
    pub(crate) async fn after_read(&mut self, entries: u64, mut appended: watch::Receiver<Option<LogId>>) {
        self.read += entries;
        if appended.borrow().next_index() == self.end {
            return;
        }
        // The pause ends early once the log has grown by one entry for every `CATCH_UP_RATIO_MIN` that were read.
        let resume_at = self.end.saturating_add(self.read / CATCH_UP_RATIO_MIN);
        let _ = tokio::time::timeout(PAUSE, appended.wait_for(|last| last.next_index() >= resume_at)).await;
        self.end = appended.borrow().next_index();
        self.read = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[test]
    fn a_pause_blocks_the_thread() {
        let (began, turns) = (Instant::now(), std::cell::Cell::new(0));
        let mut after_step = pause_while_busy(|| turns.replace(turns.get() + 1), Duration::MAX);
        while turns.get() < 2 {
            after_step();
        }
        assert!(began.elapsed() >= TURN + PAUSE);
    }

    #[test]
    fn pauses_after_each_turn_with_writes_for_a_limited_time() {
        let mut pace = Pace::new(0, HASH_PACED_MAX);
        for (now, writes, pauses, why) in [
            (TURN / 2, 1, false, "its turn has not ended"),
            (TURN, 1, true, "something was written"),
            (TURN + PAUSE, 2, false, "a new turn follows a pause"),
            (TURN * 2 + PAUSE, 2, true, "writes during the pause count"),
            (TURN * 2 + BUSY_FOR, 2, true, "a slow commit is no idle log"),
            (TURN * 3 + PAUSE + BUSY_FOR, 2, false, "nothing was written for long"),
            (HASH_PACED_MAX / 2, 2, false, "nor since then"),
            (HASH_PACED_MAX / 2 + TURN, 3, true, "writes have resumed"),
            (HASH_PACED_MAX, 4, false, "it has taken long enough"),
        ] {
            assert_eq!(pace.must_pause(now, || writes), pauses, "{why}");
        }
    }

    #[tokio::test]
    async fn catch_up_pauses_only_while_it_is_three_times_as_fast_as_a_growing_log() {
        let log = watch::Sender::new(None);
        let grow_to = |index| log.send_replace(Some(LogId::new_term_index(1, index)));
        let mut catch_up = CatchUp::default();
        for (last, read, pauses, why) in [
            (1_000, 30, false, "the first read"),
            (1_000, 30, false, "the log is idle"),
            (1_010, 2, false, "32 entries for 10 new ones"),
            (1_020, 33, true, "33 entries for 10 new ones"),
            (1_020, 300, false, "the log is idle again"),
            (9_000, 1, false, "the member was away"),
            (9_001, 6, true, "which is forgotten"),
        ] {
            grow_to(last);
            let mut after_read = pin!(catch_up.after_read(read, log.subscribe()));
            // The timer cannot have fired: this test has one thread, and has not yielded.
            assert_eq!(futures::poll!(&mut after_read).is_pending(), pauses, "{why}");
            if pauses {
                after_read.await;
            }
        }
        grow_to(9_002);
        let mut after_read = pin!(catch_up.after_read(9, log.subscribe()));
        assert!(futures::poll!(&mut after_read).is_pending());
        grow_to(9_004);
        assert!(futures::poll!(after_read).is_ready(), "new entries end a pause");
    }
}
