//! Exponential backoff with full jitter.
//!
//! Source: Marc Brooker, "Exponential Backoff And Jitter" (AWS Architecture Blog, 2015). A lower bound is added, so
//! that a random number of 0 does not cause a busy loop. The caller passes in the random numbers.

use std::time::Duration;

/// The limits of the delays between attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// Upper bound of the first delay.
    pub base: Duration,
    /// Upper bound of every delay.
    pub cap: Duration,
}

impl Backoff {
    /// For a router that looks for a controller: it waits at most 200 ms before the first retry and at most 5 s before
    /// later ones, and never gives up.
    pub const DIAL: Self = Self {
        base: Duration::from_millis(200),
        cap: Duration::from_secs(5),
    };
    /// For connections between controllers. The delays are short, because Raft waits for these connections.
    pub const PEER: Self = Self {
        base: Duration::from_millis(50),
        cap: Duration::from_secs(1),
    };
}

/// The delay before retry number `attempt`, counted from 0. The caller draws `random` uniformly from all of `u32`.
///
/// The delay is at least a quarter of `base`. Its upper bound doubles with each attempt until it reaches `cap`.
pub fn delay(backoff: Backoff, attempt: u32, random: u32) -> Duration {
    let floor = (backoff.base / 4).min(backoff.cap);
    let bound = backoff
        .base
        .saturating_mul(1_u32.checked_shl(attempt).unwrap_or(u32::MAX))
        .min(backoff.cap);
    let spread_ns = bound.saturating_sub(floor).as_nanos();
    // Integer arithmetic, because rounding must not exceed the bound.
    let drawn_ns = spread_ns.saturating_mul(u128::from(random)) / u128::from(u32::MAX);
    floor + Duration::from_nanos(u64::try_from(drawn_ns).unwrap_or(u64::MAX))
}

/// A random part of `within`, so that clients which are disconnected at the same moment do not reconnect at once. The
/// caller draws `random` uniformly from all of `u32`.
pub fn spread(within: Duration, random: u32) -> Duration {
    within.mul_f64(f64::from(random) / f64::from(u32::MAX))
}
