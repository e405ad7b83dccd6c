//! Timeouts and intervals of a router's sessions. Tests use shorter ones.

use std::time::Duration;

use pilothouse_domain::retry::Backoff;

/// Timeouts and intervals of the sessions. [`Timing::DEFAULT`] fits production.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Timeout for a connection to one address.
    pub dial: Duration,
    /// Timeout for the response to the hello.
    pub welcome: Duration,
    /// Timeout for putting a message into the send queue. The queue stays full if the controller does not read.
    pub send: Duration,
    /// Shortest and longest heartbeat interval that a controller may ask for.
    pub heartbeat: (Duration, Duration),
    /// How long to wait for pending messages when a session is closed.
    pub close: Duration,
    /// Delay between two rounds over all candidates.
    pub retry: Backoff,
    /// A session that lasted this long resets the backoff.
    pub stable: Duration,
    /// Longest delay that a controller may ask for.
    pub retry_after_max: Duration,
    /// Delay after another router with the same id has opened a session. The controllers keep the two from displacing
    /// each other.
    pub superseded: Backoff,
    /// Leave a controller that has had no leader contact for this long, if another one has leader contact.
    pub leader_contact_age_max: Duration,
    /// Delay between two searches for a better controller while the current one still serves.
    pub improve: Backoff,
    /// Interval at which a router with a single session asks another controller for its list as well. The actual delay
    /// is random. A router that has sessions, but none with a controller of its held list, first asks after a twentieth
    /// of it.
    pub second_opinion: Duration,
    /// A session through a seed, which is an address in the router's configuration, ends after this time without a
    /// listed controller that has leader contact. The seed may be a name or a load balancer that leads to a better
    /// controller by now, and searches skip addresses that are in use.
    pub redial_seed: Duration,
    /// Timeout for a registration.
    pub register: Duration,
    /// Delay between two attempts to register.
    pub register_again: Backoff,
}

/// A controller is considered gone after this many missed heartbeats. That tolerates a virtual machine that is paused
/// for some seconds. A closed connection is noticed at once.
pub const HEARTBEATS_MISSED_MAX: u32 = 10;
/// Longest silence of a controller with rare heartbeats, unless three heartbeats take longer.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Fewer missed heartbeats are no sign of a failure.
const HEARTBEATS_MISSED_MIN: u32 = 3;

/// Longest silence of a controller that sends heartbeats at this interval.
pub(super) fn patience(heartbeat: Duration) -> Duration {
    (heartbeat * HEARTBEATS_MISSED_MAX)
        .min(SILENCE_MAX)
        .max(heartbeat * HEARTBEATS_MISSED_MIN)
}

impl Timing {
    /// Values for production.
    pub const DEFAULT: Self = Self {
        // A lost SYN is repeated after 1 s.
        dial: Duration::from_secs(2),
        // The protocol's own limit for a hello.
        welcome: Duration::from_secs(5),
        send: Duration::from_secs(5),
        heartbeat: (Duration::from_millis(100), Duration::from_secs(30)),
        close: Duration::from_millis(200),
        retry: Backoff::DIAL,
        stable: Duration::from_secs(10),
        retry_after_max: Duration::from_secs(60),
        // The first delays are short, because the router's early returns show the controllers that two hosts have this
        // id. The cap lets the router have its id back within a minute after the other host has gone.
        superseded: Backoff {
            base: Duration::from_secs(2),
            cap: Duration::from_secs(30),
        },
        // Several elections at the longest common election timeout.
        leader_contact_age_max: Duration::from_secs(10),
        improve: Backoff {
            base: Duration::from_secs(1),
            cap: Duration::from_secs(30),
        },
        second_opinion: Duration::from_secs(300),
        redial_seed: Duration::from_secs(60),
        // Longer than the controllers wait for an election before they respond.
        register: Duration::from_secs(15),
        register_again: Backoff {
            base: Duration::from_millis(500),
            cap: Duration::from_secs(30),
        },
    };
}

impl Timing {
    /// Upper bound for the delay between two attempts.
    pub fn pause_max(&self) -> Duration {
        self.retry_after_max.max(self.retry.cap).max(self.superseded.cap)
    }

    /// The heartbeat interval that a controller asks for, within the allowed bounds.
    pub fn heartbeat_of(&self, asked_ms: u32) -> Duration {
        let (least, most) = self.heartbeat;
        Duration::from_millis(asked_ms.into()).clamp(least, most)
    }

    /// The time over which a controller asks its routers to spread their reconnects, within the allowed bounds.
    pub fn spread_of(&self, asked_ms: u32) -> Duration {
        Duration::from_millis(asked_ms.into()).min(self.retry_after_max)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerates_ten_missed_heartbeats_or_three_rare_ones() {
        let seconds = [1, 10, 30].map(|heartbeat| patience(Duration::from_secs(heartbeat)).as_secs());
        assert_eq!(seconds, [10, 30, 90]);
    }
}
