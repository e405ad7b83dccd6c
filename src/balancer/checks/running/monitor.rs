//! Checks one address for as long as it is listed, in a task of its own, so that a check that hangs delays no other.
//!
//! An attempt is one run of the service's health check at the address. `AttemptHistory` turns the attempts into this
//! controller's result, which goes from passing to failing, or back, when two attempts in a row agree.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::attempt::Attempts;
use super::response::Response;
use crate::config::{Check, Method};
use pilothouse_balancer_rules::checks::{AttemptHistory, CheckOutcome, CheckResult};
use pilothouse_domain::services::Address;
use pilothouse_domain::timing::millis;
use pilothouse_net::ServerName;

/// An attempt that disagrees with the current result is repeated early, at the latest after the check's interval
/// divided by this.
const CONFIRMATION_DIVISOR: u32 = 4;
/// Time between the first two attempts, whatever the interval.
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// Dropping a monitor ends the checks.
pub struct Monitor {
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    attempts: Attempts,
    address: Address,
    history: Mutex<AttemptHistory>,
    began: Instant,
    changed: Arc<Notify>,
}

impl Monitor {
    /// Starts the checks. The first two attempts come in quick succession, because clients may be waiting for a
    /// primary. The regular attempts begin `phase` later; the caller picks it at random, to spread the checks over the
    /// interval. `changed` is notified when the result changes.
    pub fn start(attempts: Attempts, address: Address, phase: Duration, changed: Arc<Notify>) -> Self {
        let shared = Arc::new(Shared {
            attempts,
            address,
            history: Mutex::default(),
            began: Instant::now(),
            changed,
        });
        Self {
            _task: AbortOnDropHandle::new(tokio::spawn(shared.clone().run(phase))),
            shared,
        }
    }

    pub fn check(&self) -> &Check {
        &self.shared.attempts.check
    }

    /// This controller's result for the address; `None` until two attempts in a row have agreed.
    pub fn result(&self) -> Option<CheckResult> {
        self.shared.history.lock().result()
    }
}

impl Shared {
    async fn run(self: Arc<Self>, phase: Duration) {
        let check = &self.attempts.check;
        let mut due = self.began;
        let mut first_pauses = [FIRST_PAUSE, phase].into_iter();
        // This holds the requests that still wait for a response after their timeout, and those for liveness. Each ends
        // within three timeouts.
        let mut listening = JoinSet::new();
        loop {
            sleep_until(due).await;
            while listening.try_join_next().is_some() {}
            let began = Instant::now();
            let mut attempt = Box::pin(self.clone().attempt());
            // `None` means that the check's timeout has passed, so the attempt counts as failed. A command is ended at
            // the timeout by the code that runs it.
            let in_time = match check.method {
                Method::Http { .. } | Method::Tcp(_) => timeout(check.timeout, &mut attempt).await.ok(),
                Method::Command(_) => Some((&mut attempt).await),
            };
            let passed = in_time
                .as_ref()
                .is_some_and(|response| response.is(CheckOutcome::Passed));
            let needs_confirmation = self.update(|history| {
                let needs_confirmation = history.attempted(passed);
                if let Some(response) = &in_time {
                    self.record(history, response, began);
                }
                needs_confirmation
            });
            // The request stays open, because a late response tells a slow server from a dead one.
            if in_time.is_none() {
                let shared = self.clone();
                listening.spawn(async move {
                    let response = attempt.await;
                    shared.update(|history| shared.record(history, &response, began));
                });
            }
            if let Some(url) = check.liveness_url.clone().filter(|_| !passed) {
                listening.spawn(self.clone().check_liveness(url));
            }
            let mut pause = first_pauses.next().unwrap_or(check.interval);
            if needs_confirmation {
                pause = pause.min(check.interval / CONFIRMATION_DIVISOR);
                // The changed result may come from another server that has taken over the IP address, so the name is
                // looked up again.
                ServerName::of(self.address.endpoint())
                    .iter()
                    .for_each(ServerName::doubt);
            }
            due = began + pause;
        }
    }

    async fn attempt(self: Arc<Self>) -> Response {
        self.attempts.ask(&self.address, self.attempts.patience()).await
    }

    /// Requests the check's `liveness_url`, after an attempt has failed. A bad status there too shows that the server
    /// is broken, and not just shutting down.
    async fn check_liveness(self: Arc<Self>, url: String) {
        let response = self.attempts.get(&url, &self.address, self.attempts.patience()).await;
        self.update(|history| history.checked_liveness(response.is(CheckOutcome::Rejected)));
    }

    /// Records how the attempt that started at `began` has ended. The history's times count from the monitor's start.
    fn record(&self, history: &mut AttemptHistory, response: &Response, began: Instant) {
        let now_ms = millis(self.began.elapsed());
        match response {
            Response::Result(result) => history.responded(result.clone(), now_ms),
            Response::Silence(reason) => {
                let timeout_ms = self.attempts.check.policy().timeout_ms;
                history.unanswered(reason.clone(), millis(began - self.began), now_ms, timeout_ms);
            }
        }
    }

    /// Changes the history, and wakes the task in `controller/balancing` if that changes the result.
    fn update<T>(&self, change: impl FnOnce(&mut AttemptHistory) -> T) -> T {
        let mut history = self.history.lock();
        let before = history.result();
        let returned = change(&mut history);
        if history.result() != before {
            self.changed.notify_one();
        }
        returned
    }
}
