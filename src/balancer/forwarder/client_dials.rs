//! Lets the clients of a forwarder wait for the first verdict since the router's start. That verdict tells the router
//! whether the primary that it has saved is still the right one.
//!
//! Verdicts come over sessions. While the router pauses between two attempts to open one, a client ends that pause, and
//! waits for the outcome of the next attempt, which is called a dial. Forwarders call `dial_for_client`, and the loops
//! of the sessions call `begin_attempt` and `until_due`. `balancer/rules/first_verdict.rs` has the rules.
//!
//! Terms: verdict in `guide/concepts.md`.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use pilothouse_balancer_rules::first_verdict::DialSchedule;

#[derive(Debug)]
pub struct ClientDials {
    /// The times in `state` are durations since this instant.
    started: Instant,
    /// Receivers are notified when the pending dial changes.
    state: watch::Sender<DialState>,
}

#[derive(Debug, Default)]
struct DialState {
    schedule: DialSchedule,
    running_attempts: usize,
    /// When the newest attempt began.
    newest_attempt: Duration,
}

/// A search for a controller, and the session that follows. A dial has failed only when the last attempt is dropped,
/// because a search skips the controllers that another search is trying.
pub struct SessionAttempt<'a>(&'a ClientDials);

impl ClientDials {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            state: watch::Sender::default(),
        }
    }

    /// Asks for a dial, and returns when the client should go on without a verdict: at once if the schedule does not
    /// make it wait, or else when the dial has failed or its deadline has passed. A successful dial does not end this
    /// wait, so the caller also waits for the verdict.
    pub(crate) async fn dial_for_client(&self) {
        let mut awaited = None;
        self.change(|state| awaited = state.schedule.client_arrived(self.started.elapsed()));
        let Some(dial) = awaited else { return };
        let mut states = self.state.subscribe();
        let failure = states.wait_for(|state| state.schedule.pending() != Some(dial));
        let _ = timeout_at(self.started + dial.deadline, failure).await;
    }

    /// Records that a client has reached the saved primary without a verdict. Clients then cause dials less often.
    pub(crate) fn saved_primary_served(&self) {
        self.change(|state| state.schedule.saved_primary_served());
    }

    /// Counts an attempt as running until the result is dropped.
    pub fn begin_attempt(&self) -> SessionAttempt<'_> {
        self.change(|state| {
            state.running_attempts += 1;
            state.newest_attempt = self.started.elapsed();
        });
        SessionAttempt(self)
    }

    /// Returns when a session loop should end its pause, because a client has asked for a dial that starts after the
    /// loop's last attempt `began`. It does not return before `earliest`, which is the end of any pause that a
    /// controller has asked for.
    pub async fn until_due(&self, began: Instant, earliest: Instant) {
        let mut states = self.state.subscribe();
        loop {
            let pending = states.borrow_and_update().schedule.pending();
            let starts = pending.map(|dial| self.started + dial.starts);
            if let Some(starts) = starts
                && starts > began
            {
                sleep_until(starts.max(earliest)).await;
                return;
            }
            // It cannot fail, because `self` has the sender.
            let _ = states.changed().await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut DialState)) {
        self.state.send_if_modified(|state| {
            let before = state.schedule.pending();
            change(state);
            state.schedule.pending() != before
        });
    }
}

impl Drop for SessionAttempt<'_> {
    fn drop(&mut self) {
        let now = self.0.started.elapsed();
        self.0.change(|state| {
            state.running_attempts -= 1;
            if state.running_attempts == 0 {
                state.schedule.dial_failed(state.newest_attempt, now);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_waits_until_the_last_attempt_has_failed() {
        let dials = ClientDials::new();
        let minute = Duration::from_secs(60);
        let began = Instant::now();
        assert!(timeout(minute, dials.until_due(began, began)).await.is_err());

        let mut client = pin!(dials.dial_for_client());
        assert!(client.as_mut().now_or_never().is_none());
        assert!(timeout(minute, dials.until_due(began, began)).await.is_ok());
        let slow = dials.begin_attempt();
        drop(dials.begin_attempt());
        assert!(client.as_mut().now_or_never().is_none());
        drop(slow);
        assert!(client.now_or_never().is_some());
    }
}
