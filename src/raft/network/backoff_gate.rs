//! Makes the requests to a member wait after a failure. openraft itself retries without a pause while it cannot
//! connect.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::{self, Backoff};

/// The same failure of a channel is logged at most this often.
pub(super) const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How many different failures of a channel are logged within that interval.
pub(super) const FAILURES_LOGGED_MAX: usize = 4;

/// Delays attempts after a failure, by a jittered interval that grows with each further failure.
pub(super) struct BackoffGate {
    pub(super) to: ControllerId,
    pub(super) random: Arc<dyn Fn() -> u32 + Send + Sync>,
    pub(super) state: Mutex<Failures>,
    /// Wakes the waiting attempts when `reset` ends the delay early.
    pub(super) opened: Notify,
}

#[derive(Default)]
pub(super) struct Failures {
    /// Failures since the last success.
    pub(super) count: u32,
    /// The earliest start of the next attempt; `None` if it need not wait.
    pub(super) retry_at: Option<Instant>,
    /// The reasons that were logged recently, each with its time.
    pub(super) logged: Vec<(Instant, String)>,
}

impl BackoffGate {
    pub(super) fn new(to: ControllerId, random: Arc<dyn Fn() -> u32 + Send + Sync>) -> Self {
        Self {
            to,
            random,
            state: Mutex::default(),
            opened: Notify::new(),
        }
    }

    /// Waits until the next attempt may start.
    pub(super) async fn wait(&self) -> RunningAttempt<'_> {
        loop {
            let opened = self.opened.notified();
            let Some(retry_at) = self.lock().retry_at.filter(|retry_at| *retry_at > Instant::now()) else {
                return RunningAttempt {
                    gate: self,
                    decided: false,
                };
            };
            tokio::select! {
                biased;
                () = opened => {}
                () = tokio::time::sleep_until(retry_at) => {}
            }
        }
    }

    pub(super) fn failed(&self, reason: &str) {
        let mut failures = self.lock();
        let now = Instant::now();
        failures.retry_at = Some(now + retry::delay(Backoff::PEER, failures.count, (self.random)()));
        failures.count = failures.count.saturating_add(1);
        failures.logged.retain(|(at, _)| *at + FAILURE_LOG_INTERVAL > now);
        if failures.logged.len() < FAILURES_LOGGED_MAX && !failures.logged.iter().any(|(_, logged)| logged == reason) {
            tracing::warn!(
                controller = self.to.get(),
                reason,
                in_a_row = failures.count,
                "a request to another controller failed; retrying"
            );
            failures.logged.push((now, reason.to_owned()));
        }
    }

    pub(super) fn succeeded(&self) {
        let mut failures = self.lock();
        if failures.count > 0 {
            tracing::info!(controller = self.to.get(), "another controller responds again");
            *failures = Failures::default();
        }
    }

    /// Lets the next attempt start now. The failure count stays, so the next failure still has a long interval.
    pub(super) fn reset(&self) {
        if self.lock().retry_at.take().is_some() {
            self.opened.notify_waiters();
        }
    }

    pub(super) fn lock(&self) -> parking_lot::MutexGuard<'_, Failures> {
        self.state.lock()
    }
}

/// An attempt in progress. Dropping it without an outcome counts as a failure: openraft drops requests that take too
/// long, and would otherwise repeat them ten times a second while a member hangs.
pub(super) struct RunningAttempt<'g> {
    pub(super) gate: &'g BackoffGate,
    /// Whether dropping the attempt reports nothing, because its outcome was reported or deferred.
    pub(super) decided: bool,
}

impl RunningAttempt<'_> {
    pub(super) fn succeeded(mut self) {
        self.decided = true;
        self.gate.succeeded();
    }

    pub(super) fn failed(mut self, reason: &str) {
        self.decided = true;
        self.gate.failed(reason);
    }

    /// Ends the attempt without an outcome, which the caller reports to the gate later.
    pub(super) fn defer(mut self) {
        self.decided = true;
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        if !self.decided {
            self.gate.failed("no answer in time");
        }
    }
}
