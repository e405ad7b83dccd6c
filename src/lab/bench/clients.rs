//! What each client of a measurement does until the end.
//!
//! A client is a task that acts as a simulated router. It runs one method: `write` for `bench register` and `bench
//! failover`, `read` for `bench read`, `storm` for `bench storm`, and `stay` for `bench fanout`.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Barrier;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use super::load::Load;
use super::routers::{Router, Routers};
use super::session::{Session, first_list, reason};
use crate::demo::prober::register;
use pilothouse_controller::transport::call_limits::CALLS_PER_CONNECTION;
use pilothouse_controller::transport::rate_limits::REGISTRATIONS_PER_ROUTER;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_proto::router::Digest;
use pilothouse_proto::router::router_control_client::RouterControlClient;

/// Longest wait for a response: a little longer than a controller waits for a leader, so that it can state the reason.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);
/// Longest pause after a failure. The actual one is random.
const RETRY_AFTER_MAX: Duration = Duration::from_millis(500);
/// How often the sessions of a storm are opened.
const STORMS: usize = 2;

pub(super) struct Clients {
    /// The pool of simulated routers. A router that is given back connects to the next controller when it is taken
    /// again.
    pub(super) routers: Routers,
    /// The results so far, and the signal that ends the measurement.
    pub(super) load: Load,
}

/// The time at which the first session got each list, by the list's digest.
pub(super) type FirstSeen = Mutex<HashMap<Option<Digest>, Instant>>;

impl Clients {
    /// Registers one router after the other. With `turns`, each write waits for the next tick.
    pub(super) async fn write(self: Arc<Self>, mut turns: Option<Interval>) {
        while !self.load.stop.is_cancelled() {
            if let Err(reason) = self.write_as_next(&mut turns).await {
                self.retry_later(&reason).await;
            }
        }
    }

    async fn write_as_next(&self, turns: &mut Option<Interval>) -> Result<(), String> {
        let mut router = self.routers.take()?;
        let written = self.write_as(&mut router, turns).await;
        self.routers.give_back(router);
        written
    }

    /// Registers a router as often in a row as one controller permits. Each registration is a write.
    async fn write_as(&self, router: &mut Router, turns: &mut Option<Interval>) -> Result<(), String> {
        let channel = self.routers.connect(router).await?;
        for _ in 0..REGISTRATIONS_PER_ROUTER.burst {
            if let Some(turns) = turns {
                self.load.stop.run_until_cancelled(turns.tick()).await;
            }
            if self.load.stop.is_cancelled() {
                break;
            }
            let began = Instant::now();
            let sequence = self.routers.next_sequence(router);
            let registering = register(channel.clone(), router.id.as_str(), &router.boot_id, sequence);
            answer(async { registering.await.map_err(|status| reason(&status)) }).await?;
            self.load.succeeded(began.elapsed());
        }
        Ok(())
    }

    /// Fetches the list again and again, from one controller after the other if that fails.
    pub(super) async fn read(self: Arc<Self>) {
        while !self.load.stop.is_cancelled() {
            if let Err(reason) = self.read_as_next().await {
                self.retry_later(&reason).await;
            }
        }
    }

    async fn read_as_next(&self) -> Result<(), String> {
        let router = self.routers.take()?;
        let read = self.read_as(&router).await;
        self.routers.give_back(router);
        read
    }

    /// Fetches the list until the measurement ends. A read that has begun is finished, so that a controller that hangs
    /// counts as a failure.
    async fn read_as(&self, router: &Router) -> Result<(), String> {
        let mut client = RouterControlClient::new(self.routers.connect(router).await?);
        // A controller closes a connection that calls more often.
        let mut turns = interval(Duration::from_millis(CALLS_PER_CONNECTION.every_ms));
        turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while self.load.stop.run_until_cancelled(turns.tick()).await.is_some() {
            let began = Instant::now();
            answer(first_list(&mut client)).await?;
            self.load.succeeded(began.elapsed());
        }
        Ok(())
    }

    /// Opens a session at the same moment as all other clients, and repeats that once all have their list.
    pub(super) async fn storm(self: Arc<Self>, together: Arc<Barrier>) {
        let router = match self.routers.take() {
            Ok(router) => router,
            Err(reason) => {
                self.load.failed(&reason);
                return;
            }
        };
        // All certificates are issued before the first attempt.
        self.load.stop.run_until_cancelled(together.wait()).await;
        for _ in 0..STORMS {
            let began = Instant::now();
            let Some(session) = self.session(&router).await else {
                return;
            };
            self.load.succeeded(began.elapsed());
            self.load.stop.run_until_cancelled(together.wait()).await;
            drop(session);
        }
    }

    /// Keeps a session open, and measures how much later than the first session it gets each new list. It arrives at
    /// the barrier `opened` once it has its first list.
    pub(super) async fn stay(self: Arc<Self>, opened: Arc<Barrier>, seen: Arc<FirstSeen>) {
        let router = match self.routers.take() {
            Ok(router) => router,
            Err(reason) => {
                self.load.failed(&reason);
                return;
            }
        };
        let Some(mut session) = self.session(&router).await else {
            return;
        };
        // The session must not wait for the others, or it would miss its heartbeats.
        tokio::spawn(async move { opened.wait().await });
        while let Some(next) = self.load.stop.run_until_cancelled(session.next()).await {
            match next {
                // `Session::next` returns whether the message was a list that differs from the held one.
                Ok(false) => {}
                Ok(true) => {
                    let first = *seen
                        .lock()
                        .entry(session.held.digest.clone())
                        .or_insert_with(Instant::now);
                    self.load.succeeded(first.elapsed());
                }
                Err(reason) => {
                    self.load.failed(&reason);
                    return;
                }
            }
        }
    }

    /// Opens a session with a list, and retries like a real router; `None` if the measurement has ended.
    async fn session(&self, router: &Router) -> Option<Session> {
        for attempt in 0.. {
            let opening = async { Session::open(self.routers.connect(router).await?, router).await };
            match self.load.stop.run_until_cancelled(answer(opening)).await? {
                Ok(session) => return Some(session),
                Err(reason) => self.load.failed(&reason),
            }
            self.load
                .stop
                .run_until_cancelled(sleep(delay(Backoff::DIAL, attempt, rand::random())))
                .await?;
        }
        None
    }

    async fn retry_later(&self, reason: &str) {
        self.load.failed(reason);
        sleep(RETRY_AFTER_MAX.mul_f64(rand::random())).await;
    }
}

async fn answer<T>(asking: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(ANSWER_WITHIN, asking)
        .await
        .unwrap_or_else(|_| Err(format!("no response within {} s", ANSWER_WITHIN.as_secs())))
}
