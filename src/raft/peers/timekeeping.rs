//! The time that this controller writes to the log as leader, and what it knows about the members' clocks. This file
//! only reads and stores the clocks. [`pilothouse_domain::clocks`] makes the decisions.
//!
//! A clock is stored as its *offset*: the time that it shows, minus this controller's monotonic clock. Offsets can be
//! compared even if the clocks were read at different moments. In this file, `own_ms` is the offset of this machine's
//! clock. `OwnClock::look` records that offset and returns `held_ms`, which is the offset without a recent jump.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use pilothouse_domain::clocks::{CLOCK_OFF_MS, FOLLOWED_MS_MAX, OwnClock, Reading, clocks_off, followed_ms, shown_ms};
use pilothouse_domain::controller_list::CONTROLLERS_MAX;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::{millis, steady};

/// Older readings are ignored: the member may be gone for good.
const READING_MAX_AGE: Duration = Duration::from_secs(600);
/// For this long, a reading is not replaced by a less certain one that agrees with it.
const PRECISE_READING_KEPT_FOR: Duration = Duration::from_secs(10);
/// Longest assumed delivery time of a leader's message, which states only when it was sent.
const DELIVERY_MS_MAX: u64 = 2_000;
/// Largest number of clocks: those of a full cluster, and as many of former members.
const CLOCKS_MAX: usize = 2 * CONTROLLERS_MAX;

/// Returns milliseconds since 1970. Tests provide their own.
pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

pub struct Timekeeper {
    clock: Clock,
    started: Instant,
    readings: Mutex<Readings>,
}

#[derive(Default)]
struct Readings {
    own: OwnClock,
    /// When each other member's clock was read, and the reading.
    others: BTreeMap<ControllerId, (Instant, Reading)>,
    /// The skew of each member that was reported last, in seconds. A small change is not reported.
    reported_s: BTreeMap<ControllerId, i64>,
    /// By how many seconds the time in the log was last reported to be ahead.
    ahead_s: Option<i64>,
}

impl std::fmt::Debug for Timekeeper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Timekeeping")
            .field("started", &self.started)
            .finish_non_exhaustive()
    }
}

impl Timekeeper {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            started: Instant::now(),
            readings: Mutex::default(),
        }
    }

    /// This machine's clock, right or wrong, in milliseconds since 1970. Sent to the other members.
    pub fn shown_ms(&self) -> u64 {
        (self.clock)()
    }

    /// The time for proposals, in milliseconds since 1970: this machine's clock, limited by the other members' clocks.
    pub fn now_ms(&self) -> u64 {
        let now_ms = self.monotonic_ms();
        let own_ms = offset_ms(self.shown_ms(), now_ms);
        let mut readings = self.readings.lock();
        let held_ms = readings.own.look(own_ms, now_ms);
        let others_ms: Vec<i64> = readings.recent().map(|(_, reading)| reading.offset_ms).collect();
        shown_ms(followed_ms(own_ms, held_ms, &others_ms), now_ms)
    }

    /// Records the clock in a member's response, which was read after `asked` and before now. Older builds send 0.
    pub(crate) fn record_response(&self, member: ControllerId, shows_ms: u64, asked: Instant) {
        self.record(member, shows_ms, millis(asked.elapsed()) / 2);
    }

    /// Records the clock in a leader's message, which was read when the message was sent.
    pub(crate) fn record_request(&self, leader: ControllerId, shows_ms: u64) {
        self.record(leader, shows_ms, DELIVERY_MS_MAX / 2);
    }

    /// Stores a reading of a member's clock, unless `shows_ms` is 0. `uncertainty_ms` is half of the period in which
    /// the clock was read. That period ends now, and the reading is dated to its middle.
    fn record(&self, member: ControllerId, shows_ms: u64, uncertainty_ms: u64) {
        if shows_ms == 0 {
            return;
        }
        let then_ms = self.monotonic_ms().saturating_sub(uncertainty_ms);
        let reading = Reading {
            offset_ms: offset_ms(shows_ms, then_ms),
            uncertainty_ms,
        };
        let mut readings = self.readings.lock();
        if let Some((read_at, known)) = readings.others.get(&member)
            && known.uncertainty_ms < reading.uncertainty_ms
            && read_at.elapsed() < PRECISE_READING_KEPT_FOR
            && known.agrees_with(reading)
        {
            return;
        }
        if readings.others.len() >= CLOCKS_MAX {
            readings.others.retain(|_, (at, _)| at.elapsed() < READING_MAX_AGE);
        }
        if readings.others.len() < CLOCKS_MAX || readings.others.contains_key(&member) {
            readings.others.insert(member, (Instant::now(), reading));
        }
    }

    /// Members whose clocks are wrong, and by how many seconds, which is negative for a clock that is behind. `own` is
    /// this controller. Each result is remembered, and is returned again until the skew differs from it by more than a
    /// quarter.
    pub fn skewed(&self, own: ControllerId) -> Vec<(ControllerId, i64)> {
        let now_ms = self.monotonic_ms();
        let own_ms = offset_ms(self.shown_ms(), now_ms);
        let mut readings = self.readings.lock();
        let held_ms = readings.own.look(own_ms, now_ms);
        let mut clocks: BTreeMap<_, _> = readings.recent().collect();
        // Without other clocks, this one is compared with its own past, to detect jumps.
        let jump_ms = own_ms.saturating_sub(held_ms);
        let jumped = (clocks.is_empty() && jump_ms != 0).then_some((own, jump_ms));
        clocks.insert(
            own,
            Reading {
                offset_ms: own_ms,
                uncertainty_ms: 0,
            },
        );
        let reported_before = std::mem::take(&mut readings.reported_s);
        for (member, by_ms) in clocks_off(&clocks).into_iter().chain(jumped) {
            let by_s = steady(reported_before.get(&member).copied(), by_ms / 1_000);
            readings.reported_s.insert(member, by_s);
        }
        readings
            .reported_s
            .iter()
            .map(|(member, by_s)| (*member, *by_s))
            .collect()
    }

    /// By how many seconds `replicated_ms`, the time in the log, is ahead of `now_ms`; `None` if it is within what a
    /// correct leader may write. As in `skewed`, a small change returns the previous result again.
    pub fn ahead_s(&self, replicated_ms: u64) -> Option<u64> {
        let by_ms = i64::try_from(replicated_ms.saturating_sub(self.now_ms())).unwrap_or(i64::MAX);
        let mut readings = self.readings.lock();
        let by_s = (by_ms > FOLLOWED_MS_MAX + CLOCK_OFF_MS).then_some(by_ms / 1_000);
        readings.ahead_s = by_s.map(|by_s| steady(readings.ahead_s, by_s));
        readings.ahead_s.map(i64::unsigned_abs)
    }

    /// Milliseconds of a monotonic clock.
    fn monotonic_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }
}

impl Readings {
    fn recent(&self) -> impl Iterator<Item = (ControllerId, Reading)> {
        let recent = self.others.iter().filter(|(_, (at, _))| at.elapsed() < READING_MAX_AGE);
        recent.map(|(member, (_, reading))| (*member, *reading))
    }
}

/// How far a wall clock is ahead of the monotonic clock.
fn offset_ms(shows_ms: u64, monotonic_ms: u64) -> i64 {
    let shows_ms = i64::try_from(shows_ms).unwrap_or(i64::MAX);
    let monotonic_ms = i64::try_from(monotonic_ms).unwrap_or(i64::MAX);
    shows_ms.saturating_sub(monotonic_ms)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use pilothouse_domain::fixtures::id;

    const TODAY: u64 = 1_790_000_000_000;
    const YEAR: u64 = 365 * 24 * 3_600_000;
    /// Far longer than a test takes.
    const SLACK: u64 = 30_000;

    fn keeping(shows_ms: u64) -> (Timekeeper, Arc<AtomicU64>) {
        let shows = Arc::new(AtomicU64::new(shows_ms));
        let clock = Arc::clone(&shows);
        (Timekeeper::new(Arc::new(move || clock.load(Ordering::Relaxed))), shows)
    }

    #[test]
    fn a_future_clock_is_not_written_while_two_others_are_right() {
        let (keeping, _) = keeping(TODAY + YEAR);
        keeping.record_response(id(2), TODAY, Instant::now());
        keeping.record_response(id(3), TODAY, Instant::now());
        let ahead = keeping.now_ms() - TODAY;
        assert!(ahead <= FOLLOWED_MS_MAX.unsigned_abs() + SLACK, "{ahead} ms ahead");
        let off = keeping.skewed(id(1));
        assert!(
            matches!(off[..], [(member, by_s)] if member == id(1) && by_s > 0),
            "{off:?}"
        );
    }

    #[test]
    fn a_lone_clock_that_jumps_is_reported_and_not_followed() {
        let (keeping, shows) = keeping(TODAY);
        assert_eq!((keeping.now_ms(), keeping.skewed(id(1))), (TODAY, Vec::new()));
        shows.store(TODAY + YEAR, Ordering::Relaxed);
        assert!(keeping.now_ms() < TODAY + SLACK);
        assert_eq!(keeping.skewed(id(1)).len(), 1);
    }

    #[test]
    fn a_time_in_the_log_is_ahead_only_beyond_what_a_leader_may_write() {
        let (keeping, _) = keeping(TODAY);
        assert_eq!(keeping.ahead_s(TODAY + FOLLOWED_MS_MAX.unsigned_abs()), None);
        assert!(
            keeping
                .ahead_s(TODAY + YEAR)
                .is_some_and(|by_s| by_s > 300 * 24 * 3_600)
        );
    }

    #[test]
    fn a_changed_clock_is_noticed_with_its_next_reading() {
        let (keeping, _) = keeping(TODAY);
        keeping.record_response(id(2), TODAY, Instant::now());
        keeping.record_request(id(2), TODAY + YEAR);
        assert_eq!(keeping.skewed(id(1)).len(), 2, "the two clocks differ now");
    }

    #[test]
    fn ignores_older_builds_that_send_no_clock() {
        let (keeping, _) = keeping(TODAY);
        keeping.record_response(id(2), 0, Instant::now());
        assert_eq!((keeping.now_ms(), keeping.skewed(id(1))), (TODAY, Vec::new()));
    }
}
