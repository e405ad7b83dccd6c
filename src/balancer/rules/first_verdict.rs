//! A router that has just started may have missed a switchover. So until it has its first verdict, each client of a
//! service with a primary makes it dial the controllers. This module decides when the router dials, and how long those
//! clients wait.
//!
//! A verdict comes with the name of the primary. The *saved primary* is the one that the router remembers from before
//! its start. Clients try it if no verdict comes in time.
//!
//! All times are durations since the router's start.
//!
//! Terms: verdict in `guide/concepts.md`.

use std::time::Duration;

use super::verdicts::ServiceView;
use pilothouse_domain::services::Address;

/// Longest wait of a client for the first verdict. It leaves room for one lost SYN, or for two dead controllers.
pub const FIRST_VERDICT_TIMEOUT: Duration = Duration::from_secs(2);
/// A dial that takes this long to fail uses the wait up, as a timeout does.
const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// Shortest time between two dials while the network may still be down. Clients wait for the next dial.
const OFFLINE_DIAL_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest time between two dials once a saved primary serves. Clients in between do not wait.
const SERVING_DIAL_INTERVAL: Duration = Duration::from_secs(1);

/// One attempt to reach the controllers, which all waiting clients share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedDial {
    pub starts: Duration,
    /// No client waits beyond this time.
    pub deadline: Duration,
}

/// When the router dials the controllers for its clients.
#[derive(Debug, Default)]
pub struct DialSchedule {
    pending: Option<SharedDial>,
    last_failure: Option<Duration>,
    /// Whether a slow failure has used the wait up, so that no later client waits.
    is_wait_used_up: bool,
    /// Whether a client has reached a saved primary.
    is_serving: bool,
}

impl DialSchedule {
    /// The dial that clients have asked for, until it has failed.
    pub const fn pending(&self) -> Option<SharedDial> {
        self.pending
    }

    /// Schedules a dial for a new client, unless one is pending or it is too early for one. Returns the dial for which
    /// the client waits. With `None` the client does not wait, although a dial may have been scheduled.
    pub fn client_arrived(&mut self, now: Duration) -> Option<SharedDial> {
        if self.pending.is_none() {
            self.pending = Some(SharedDial {
                starts: self.next_start(now)?,
                deadline: now + FIRST_VERDICT_TIMEOUT,
            });
        }
        self.pending.filter(|dial| !self.is_wait_used_up && now < dial.deadline)
    }

    /// When the next dial may start; `None` if this client causes no dial.
    fn next_start(&self, now: Duration) -> Option<Duration> {
        match self.last_failure {
            None => Some(now),
            Some(failed) if self.is_serving => (now >= failed + SERVING_DIAL_INTERVAL).then_some(now),
            Some(failed) => Some(now.max(failed + OFFLINE_DIAL_INTERVAL)),
        }
    }

    /// Records that no controller has responded to the attempts that `began` at this time.
    pub fn dial_failed(&mut self, began: Duration, now: Duration) {
        // An earlier attempt may have failed only because the network was not up yet.
        if let Some(dial) = self.pending.take_if(|dial| began >= dial.starts) {
            self.is_wait_used_up |= now >= dial.starts + SLOW_FAILURE;
            self.last_failure = Some(now);
        }
    }

    /// Records that a client has reached a saved primary. So the network is up, and the controllers are down.
    pub const fn saved_primary_served(&mut self) {
        self.is_serving = true;
    }
}

/// Whether the controllers' verdicts on a service end the clients' wait. `listed` are the service's servers in the
/// router's list.
///
/// Two kinds of view do not end the wait. A controller that has just started only says that the service has a primary.
/// And the name of a new server can arrive before the list that has that server.
pub fn is_conclusive(view: &ServiceView, listed: &[Address]) -> bool {
    match &view.named {
        Some(named) => listed.contains(&named.address),
        None => !view.primary || !view.verdicts.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::tests::address;
    use crate::verdicts::Primary;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn dial(starts_ms: u64, deadline_ms: u64) -> SharedDial {
        SharedDial {
            starts: ms(starts_ms),
            deadline: ms(deadline_ms),
        }
    }

    fn after_failure_at(failed_ms: u64) -> DialSchedule {
        let mut schedule = DialSchedule::default();
        schedule.client_arrived(ms(0));
        schedule.dial_failed(ms(0), ms(failed_ms));
        schedule
    }

    #[test]
    fn clients_share_one_dial_and_one_timeout() {
        let mut schedule = DialSchedule::default();
        assert_eq!(schedule.client_arrived(ms(100)), Some(dial(100, 2_100)));
        schedule.dial_failed(ms(99), ms(101));
        assert_eq!(schedule.client_arrived(ms(2_099)), Some(dial(100, 2_100)));
        assert_eq!(schedule.client_arrived(ms(2_100)), None);
    }

    #[test]
    fn only_a_slow_failure_uses_the_wait_up() {
        assert_eq!(
            after_failure_at(999).client_arrived(ms(9_000)),
            Some(dial(9_000, 11_000))
        );
        let mut schedule = after_failure_at(1_000);
        assert_eq!(schedule.client_arrived(ms(9_000)), None);
        assert!(schedule.pending().is_some(), "the client still causes a dial");
    }

    #[test]
    fn clients_wait_between_dials_only_until_the_saved_primary_serves() {
        assert_eq!(after_failure_at(1).client_arrived(ms(10)), Some(dial(251, 2_010)));
        let mut schedule = after_failure_at(1);
        schedule.saved_primary_served();
        assert_eq!(schedule.client_arrived(ms(1_000)), None);
        assert_eq!(schedule.pending(), None);
        assert_eq!(schedule.client_arrived(ms(1_001)), Some(dial(1_001, 3_001)));
    }

    #[test]
    fn a_view_is_conclusive_once_it_names_a_listed_primary() {
        let mut view = ServiceView::default();
        assert!(
            is_conclusive(&view, &[address(0)]),
            "the service has no primary any more"
        );
        view.primary = true;
        assert!(!is_conclusive(&view, &[address(0)]));
        view.named = Some(Primary {
            term: 1,
            address: address(1),
        });
        assert!(!is_conclusive(&view, &[address(0)]));
        assert!(is_conclusive(&view, &[address(0), address(1)]));
    }
}
