//! Decides when a certificate is renewed, whether the new certificate is put to use, and which time a router assumes.
//!
//! SPIRE's agents renew halfway through the lifetime. Here renewals are also spread over a tenth of the lifetime,
//! because a fleet is often enrolled within an hour. The caller passes in time and random numbers.
//!
//! A new certificate first has a trial: the router tests which controllers accept it. A router whose clock is wrong
//! assumes the controllers' time when it judges certificates.

use std::time::Duration;

/// An operator must act if a certificate expires within this many seconds, which is a week.
const URGENT_SECONDS: i64 = 7 * 24 * 60 * 60;
/// Shortest pause between two attempts, however short the lifetime of the certificate is.
const PAUSE_LEAST: Duration = Duration::from_secs(1);

/// Longest pause between two renewals of a router whose clock is ahead.
const CLOCK_AHEAD_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

/// A clock that is off by no more than this many seconds counts as right, because certificates are back-dated by as
/// much.
const CLOCK_TOLERANCE_S: u64 = 5 * 60;

/// When to renew a certificate, in seconds since 1970: after 40 to 50 percent of its lifetime. The caller draws
/// `random` uniformly from all of `u32`. A certificate that ends before it begins is due at its beginning.
pub fn due(not_before: i64, not_after: i64, random: u32) -> i64 {
    let lifetime = i128::from(not_after.saturating_sub(not_before).max(0));
    let due_after_s = lifetime * 4 / 10 + lifetime / 10 * i128::from(random) / i128::from(u32::MAX);
    not_before.saturating_add(i64::try_from(due_after_s).unwrap_or(i64::MAX))
}

/// Whether an operator must act on a failed renewal: less than a third of the lifetime or less than a week is left.
pub const fn is_urgent(not_before: i64, not_after: i64, now: i64) -> bool {
    let left = not_after.saturating_sub(now);
    left < URGENT_SECONDS || left < not_after.saturating_sub(not_before) / 3
}

/// Longest pause between two attempts. `usual` suits certificates that are valid for weeks; the pause is at most a
/// tenth of the remaining time, so that short-lived certificates get several attempts too. An expired certificate gets
/// the usual pause.
pub fn pause_max(usual: Duration, not_after: i64, now: i64) -> Duration {
    match u64::try_from(not_after.saturating_sub(now)) {
        Ok(left) if left > 0 => usual.min((Duration::from_secs(left) / 10).max(PAUSE_LEAST)),
        _ => usual,
    }
}

/// Returns a pause if, right after a renewal, a quarter of the new certificate's lifetime seems to be over already. The
/// router's clock is then ahead, and every further certificate would soon be due as well.
pub fn pause_if_clock_is_ahead(issued: i64, not_after: i64, now: i64) -> Option<Duration> {
    let is_ahead = now.saturating_sub(issued) > not_after.saturating_sub(issued) / 4;
    is_ahead.then(|| pause_max(CLOCK_AHEAD_PAUSE, not_after, issued))
}

/// Whether a new certificate replaces the present one. `accepted` controllers accept the new certificate, and
/// `rejected` controllers reject it although they accept the present one.
///
/// A single controller can neither prevent the replacement nor bring it about, unless `one_suffices`. The router sets
/// that flag if the cluster has one voter, if the present certificate has lapsed, or if it knows the new issuer.
pub const fn passes_trial(accepted: usize, rejected: usize, one_suffices: bool) -> bool {
    accepted > rejected && (accepted > 1 || one_suffices)
}

/// Returns the seconds that a router adds to its own clock. `ahead_s` says how far the clock of each controller is
/// ahead of the router's clock.
///
/// The result is `None` unless two controllers agree, and 0 if the router's clock is right. With `one_suffices`, a lone
/// answer counts too. The router sets that flag if the cluster has one voter, or if the router's certificate is not
/// valid by the time that the router assumes so far.
pub fn clock_correction(ahead_s: &[i64], one_suffices: bool) -> Option<i64> {
    let mut sorted = ahead_s.to_vec();
    sorted.sort_unstable();
    let agreed = match sorted[..] {
        [only] if one_suffices => only,
        _ => sorted.windows(2).find(|pair| !clocks_differ(pair[0], pair[1]))?[0],
    };
    Some(if clocks_differ(agreed, 0) { agreed } else { 0 })
}

/// Whether two clocks, or two corrections, differ by enough to matter for certificates.
pub const fn clocks_differ(one_s: i64, other_s: i64) -> bool {
    one_s.abs_diff(other_s) > CLOCK_TOLERANCE_S
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: i64 = 24 * 60 * 60;

    #[test]
    fn ninety_day_certificate_is_renewed_between_day_36_and_day_45() {
        assert_eq!(due(1_000, 1_000 + 90 * DAY, 0), 1_000 + 36 * DAY);
        assert_eq!(due(1_000, 1_000 + 90 * DAY, u32::MAX), 1_000 + 45 * DAY);
    }

    #[test]
    fn is_urgent_in_the_last_third_and_in_the_last_week() {
        let (long, short) = (90 * DAY, 12 * DAY);
        assert_eq!([60, 61].map(|day| is_urgent(0, long, day * DAY)), [false, true]);
        assert_eq!([5, 6].map(|day| is_urgent(0, short, day * DAY)), [false, true]);
        assert!(is_urgent(0, long, long + 1));
    }

    #[test]
    fn pauses_shrink_with_the_remaining_lifetime() {
        let hour = Duration::from_secs(60 * 60);
        let pause = |left| pause_max(hour, 1_000 + left, 1_000).as_secs();
        assert_eq!(
            [pause(45 * DAY), pause(600), pause(3), pause(0), pause(-1)],
            [3_600, 60, 1, 3_600, 3_600]
        );
    }

    #[test]
    fn router_with_a_clock_far_ahead_renews_once_a_day() {
        let pause = |now| pause_if_clock_is_ahead(0, 90 * DAY, now);
        assert_eq!([-DAY, 0, 90 * DAY / 4].map(pause), [None; 3]);
        assert_eq!(
            [35 * DAY, 60 * DAY, 90 * DAY - 1, 100 * DAY].map(pause),
            [Some(Duration::from_hours(24)); 4]
        );
        assert_eq!(pause_if_clock_is_ahead(0, 3_600, 3_000), Some(Duration::from_secs(360)));
    }

    #[test]
    fn one_controller_neither_decides_a_trial_nor_sets_the_time() {
        let trials = [(2, 1), (1, 0), (1, 1), (1, 2), (0, 0)];
        let passed = |one_suffices| trials.map(|(accepted, rejected)| passes_trial(accepted, rejected, one_suffices));
        assert_eq!(passed(false), [true, false, false, false, false]);
        assert_eq!(passed(true), [true, true, false, false, false]);
        let reports: [&[i64]; 5] = [&[DAY, -DAY, DAY + 9], &[300, 299], &[DAY, 0], &[DAY], &[]];
        let corrections = |one_suffices| reports.map(|reports| clock_correction(reports, one_suffices));
        assert_eq!(corrections(false), [Some(DAY), Some(0), None, None, None]);
        assert_eq!(corrections(true), [Some(DAY), Some(0), None, Some(DAY), None]);
    }

    #[test]
    fn five_minutes_between_clocks_are_tolerated() {
        let differ = [-301, -300, 300, 301].map(|offset_s| clocks_differ(offset_s, 0));
        assert_eq!(differ, [true, false, false, true]);
    }

    proptest! {
        #![proptest_config(crate::tests::cases(256))]
        #[test]
        fn renewal_is_due_in_the_first_half_of_the_lifetime(from: i64, until: i64, random: u32) {
            let due = due(from, until, random);
            prop_assert!(due >= from);
            if until >= from {
                let (into, left) = (i128::from(due) - i128::from(from), i128::from(until) - i128::from(due));
                prop_assert!(into <= left);
            }
        }
    }
}
