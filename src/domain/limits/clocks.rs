//! Detects wrong clocks, and decides which time a leader writes into the log.
//!
//! A clock is represented by its offset: its time minus that of this controller's monotonic clock, in milliseconds.
//! Offsets can be compared even if the clocks were read at different moments.
//!
//! To follow a clock is to take the time for the log from it. `now_ms` is a time of the monotonic clock.

use std::collections::BTreeMap;

use super::timing::median;
use crate::identity::ids::ControllerId;

/// A leader follows its own clock only up to this distance from the other members' clocks, in milliseconds.
pub const FOLLOWED_MS_MAX: i64 = 60_000;
/// A clock that deviates from the others by more than this is reported, in milliseconds.
pub const CLOCK_OFF_MS: i64 = 5_000;
/// If there are no other clocks to compare with, a clock that jumped is followed again after this time, because an
/// operator has probably set it.
pub const JUMP_FOLLOWED_AFTER_MS: u64 = 10 * 60 * 1_000;
/// Tolerated difference between two readings of one clock, in milliseconds, in addition to their uncertainty.
const CLOCK_STEP_MS: u64 = 100;
/// A clock with an earlier time than this (the beginning of 2025) was never set.
pub const CLOCK_SET_MS: u64 = 1_735_689_600_000;

/// A reading of a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// Offset of the clock.
    pub offset_ms: i64,
    /// Possible error of the offset, because reading another member's clock takes time.
    pub uncertainty_ms: u64,
}

impl Reading {
    /// Whether both can be readings of one clock that was not set in between.
    pub const fn agrees_with(self, other: Self) -> bool {
        let slack_ms = self
            .uncertainty_ms
            .saturating_add(other.uncertainty_ms)
            .saturating_add(CLOCK_STEP_MS);
        self.offset_ms.abs_diff(other.offset_ms) <= slack_ms
    }
}

/// This controller's own clock, which may have jumped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OwnClock {
    /// The offset that is being followed.
    held_ms: Option<i64>,
    /// When the clock was first seen to have jumped away from that offset.
    jumped_at_ms: Option<u64>,
}

impl OwnClock {
    /// Records the clock's offset at a time of the monotonic clock, and returns the offset to follow. After a jump of
    /// more than [`FOLLOWED_MS_MAX`], it keeps returning the earlier offset for [`JUMP_FOLLOWED_AFTER_MS`].
    pub fn look(&mut self, offset_ms: i64, now_ms: u64) -> i64 {
        let held_ms = self.held_ms.unwrap_or(offset_ms);
        // A clock that had never been set is followed at once when it jumps, because that jump sets it.
        let was_set = shown_ms(held_ms, now_ms) >= CLOCK_SET_MS;
        let jumped = was_set && held_ms.abs_diff(offset_ms) > FOLLOWED_MS_MAX.unsigned_abs();
        let since_ms = self.jumped_at_ms.unwrap_or(now_ms);
        if jumped && now_ms.saturating_sub(since_ms) < JUMP_FOLLOWED_AFTER_MS {
            *self = Self {
                held_ms: Some(held_ms),
                jumped_at_ms: Some(since_ms),
            };
            return held_ms;
        }
        *self = Self {
            held_ms: Some(offset_ms),
            jumped_at_ms: None,
        };
        offset_ms
    }
}

/// The time that a clock with this offset shows.
pub fn shown_ms(offset_ms: i64, now_ms: u64) -> u64 {
    now_ms.saturating_add_signed(offset_ms)
}

/// Returns the offset of the time that a leader writes. `own_ms` is the offset of its own clock, and `held_ms` is that
/// offset without a recent jump. `others_ms` are the known offsets of the other members.
///
/// - With two or more others, the leader follows its own clock within [`FOLLOWED_MS_MAX`] of the median of all clocks.
/// - With one other, it is unknown which clock is right. Time that was written too far ahead stays ahead, while time
///   that stands still catches up. So the leader is never more than [`FOLLOWED_MS_MAX`] ahead of the other.
/// - A single member follows its own clock, except for recent jumps.
pub fn followed_ms(own_ms: i64, held_ms: i64, others_ms: &[i64]) -> i64 {
    match others_ms {
        [] => held_ms,
        [other_ms] => held_ms.min(other_ms.saturating_add(FOLLOWED_MS_MAX)),
        _ => {
            let median_ms = median(others_ms.iter().copied().chain([own_ms])).unwrap_or(own_ms);
            own_ms.clamp(
                median_ms.saturating_sub(FOLLOWED_MS_MAX),
                median_ms.saturating_add(FOLLOWED_MS_MAX),
            )
        }
    }
}

/// Members whose clocks are wrong, each with its deviation in milliseconds, which is negative if the clock is behind.
/// Clocks are compared with their median. If only two clocks are known and differ, both are returned.
pub fn clocks_off(clocks: &BTreeMap<ControllerId, Reading>) -> Vec<(ControllerId, i64)> {
    let slack_ms = clocks
        .values()
        .map(|reading| reading.uncertainty_ms)
        .max()
        .unwrap_or_default();
    let mut wrong_clocks = Vec::new();
    for (member, reading) in clocks {
        let Some(reference_ms) = reference_offset_ms(clocks, *member) else {
            continue;
        };
        let by_ms = reading.offset_ms.saturating_sub(reference_ms);
        let certain_ms = by_ms.unsigned_abs().saturating_sub(slack_ms);
        if certain_ms > CLOCK_OFF_MS.unsigned_abs() {
            wrong_clocks.push((*member, by_ms));
        }
    }
    wrong_clocks
}

/// The offset with which a member's clock is compared. Of two clocks, each is compared with the other.
fn reference_offset_ms(clocks: &BTreeMap<ControllerId, Reading>, member: ControllerId) -> Option<i64> {
    if clocks.len() == 2 {
        let (_, other) = clocks.iter().find(|(id, _)| **id != member)?;
        return Some(other.offset_ms);
    }
    median(clocks.values().map(|reading| reading.offset_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A second after this controller started, on a day in 2026.
    const NOW: u64 = 1_000;
    const TODAY: i64 = 1_790_000_000_000;
    const CENTURY: i64 = 100 * 365 * 24 * 3_600_000;

    fn clocks(offsets_ms: &[i64], uncertainty_ms: u64) -> BTreeMap<ControllerId, Reading> {
        let reading = |offset_ms: &i64| Reading {
            offset_ms: *offset_ms,
            uncertainty_ms,
        };
        (1..)
            .map(|id| ControllerId::new(id).unwrap())
            .zip(offsets_ms.iter().map(reading))
            .collect()
    }

    #[test]
    fn leader_stays_near_the_median_of_the_clocks() {
        let near = FOLLOWED_MS_MAX;
        for (own, others, followed) in [
            (TODAY + 7, [TODAY, TODAY], TODAY + 7),
            (TODAY + CENTURY, [TODAY, TODAY + 5], TODAY + 5 + near),
            (TODAY - CENTURY, [TODAY, TODAY + 5], TODAY - near),
            (TODAY, [TODAY + CENTURY, TODAY + 5], TODAY),
        ] {
            assert_eq!(followed_ms(own, own, &others), followed, "{own} among {others:?}");
        }
    }

    #[test]
    fn leader_is_never_far_ahead_of_the_only_other_clock() {
        assert_eq!(
            followed_ms(TODAY + CENTURY, TODAY + CENTURY, &[TODAY]),
            TODAY + FOLLOWED_MS_MAX
        );
        assert_eq!(followed_ms(TODAY, TODAY, &[TODAY + CENTURY]), TODAY);
    }

    #[test]
    fn follows_a_clock_ten_minutes_after_it_jumped() {
        let mut own = OwnClock::default();
        assert_eq!(own.look(TODAY, NOW), TODAY);
        assert_eq!(
            own.look(TODAY + FOLLOWED_MS_MAX, NOW),
            TODAY + FOLLOWED_MS_MAX,
            "small steps are followed"
        );
        let (before, after) = (TODAY + FOLLOWED_MS_MAX, TODAY + CENTURY);
        assert_eq!(own.look(after, NOW), before);
        assert_eq!(own.look(after, NOW + 599_999), before);
        assert_eq!(own.look(after, NOW + 600_000), after);
        assert_eq!(own.look(after, NOW + JUMP_FOLLOWED_AFTER_MS + 1), after);
    }

    #[test]
    fn follows_a_clock_at_once_when_it_jumps_back_to_its_old_time() {
        let mut own = OwnClock::default();
        own.look(TODAY, NOW);
        own.look(TODAY + CENTURY, NOW);
        assert_eq!(own.look(TODAY + 9, NOW + 5), TODAY + 9);
        own.look(TODAY + CENTURY, NOW + 10);
        assert_eq!(
            own.look(TODAY + CENTURY, NOW + 9 + JUMP_FOLLOWED_AFTER_MS),
            TODAY + 9,
            "the ten minutes start at the latest jump"
        );
    }

    #[test]
    fn follows_the_first_setting_of_an_unset_clock_at_once() {
        let mut own = OwnClock::default();
        assert_eq!(own.look(0, NOW), 0, "1970");
        assert_eq!(own.look(TODAY, NOW), TODAY);
    }

    #[test]
    fn reports_the_clock_that_differs_from_the_median() {
        let off = |offsets: &[i64]| {
            clocks_off(&clocks(offsets, 0))
                .iter()
                .map(|(id, by)| (id.get(), *by))
                .collect::<Vec<_>>()
        };
        assert_eq!(off(&[TODAY, TODAY + CLOCK_OFF_MS, TODAY]), []);
        assert_eq!(off(&[TODAY, TODAY, TODAY + CENTURY]), [(3, CENTURY)]);
        assert_eq!(off(&[TODAY - 9_000, TODAY, TODAY + 2]), [(1, -9_000)]);
        assert_eq!(
            off(&[TODAY, TODAY + 7_000]),
            [(1, -7_000), (2, 7_000)],
            "it is unknown which one is right"
        );
        assert_eq!(off(&[TODAY]), []);
    }

    #[test]
    fn tolerance_grows_with_the_uncertainty_of_a_reading() {
        assert_eq!(clocks_off(&clocks(&[0, 0, 7_000], 2_500)), []);
        assert_eq!(clocks_off(&clocks(&[0, 0, 7_000], 1_500)).len(), 1);
    }

    #[test]
    fn readings_agree_within_their_uncertainties_and_one_step() {
        let at = |offset_ms| Reading {
            offset_ms,
            uncertainty_ms: 10,
        };
        assert!(at(0).agrees_with(at(120)) && !at(0).agrees_with(at(121)));
    }

    #[test]
    fn leader_without_two_other_clocks_ignores_its_own_jump() {
        assert_eq!(followed_ms(TODAY + CENTURY, TODAY, &[]), TODAY);
        assert_eq!(followed_ms(TODAY - CENTURY, TODAY, &[TODAY]), TODAY);
    }
}
