//! Pauses in background work that reads the whole state: a snapshot or a hash.
//!
//! At full speed, such work takes a core and the disk for seconds, and on two cores the p99 of writes rises fourfold. A
//! lower priority for its thread would need a system call that the systemd unit forbids, and would not spare the disk.

use std::time::{Duration, Instant};

/// How long the work runs between two pauses.
const TURN: Duration = Duration::from_millis(1);
/// Leaves the work an eighth of a core.
const PAUSE: Duration = Duration::from_millis(7);
/// A snapshot that has taken this long continues at full speed: the log grows until it is complete.
pub(super) const SNAPSHOT_PACED_MAX: Duration = Duration::from_secs(40);
/// The same for a hash, for which an operator may be waiting.
pub(super) const HASH_PACED_MAX: Duration = Duration::from_secs(20);

/// Returns a function to call after each small step. During `paced_max`, it blocks the thread for a moment if the result
/// of `writes` has changed since the previous turn. So work beside an idle log is not delayed.
pub(super) fn beside<T: PartialEq>(writes: impl Fn() -> T, paced_max: Duration) -> impl FnMut() {
    let mut pace = Pace::new(writes(), paced_max);
    let began = Instant::now();
    move || {
        if pace.must_pause(began.elapsed(), &writes) {
            std::thread::sleep(PAUSE);
        }
    }
}

/// Times count from the beginning of the work.
struct Pace<T> {
    writes: T,
    turn_ends: Duration,
    paced_max: Duration,
}

impl<T: PartialEq> Pace<T> {
    const fn new(writes: T, paced_max: Duration) -> Self {
        Self {
            writes,
            turn_ends: TURN,
            paced_max,
        }
    }

    fn must_pause(&mut self, now: Duration, writes: impl Fn() -> T) -> bool {
        if now < self.turn_ends || now >= self.paced_max {
            return false;
        }
        let before = std::mem::replace(&mut self.writes, writes());
        let pauses = before != self.writes;
        self.turn_ends = now + TURN + if pauses { PAUSE } else { Duration::ZERO };
        pauses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_blocks_the_thread() {
        let (began, turns) = (Instant::now(), std::cell::Cell::new(0));
        let mut after_step = beside(|| turns.replace(turns.get() + 1), Duration::MAX);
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
            (HASH_PACED_MAX / 2, 2, false, "nothing was written"),
            (HASH_PACED_MAX / 2 + TURN, 3, true, "writes have resumed"),
            (HASH_PACED_MAX, 4, false, "it has taken long enough"),
        ] {
            assert_eq!(pace.must_pause(now, || writes), pauses, "{why}");
        }
    }
}
