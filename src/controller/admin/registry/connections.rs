//! Asks the members which routers are connected, once for all consumers, and only while there are any. Sessions are not
//! in the log, because each failover would then cause a burst of writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::cluster::context::ControllerContext;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::registry::ConnectedRouters;
use pilothouse_domain::timing::millis;
use pilothouse_raft::off_worker;

/// Shortest time from one round to the next.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A pause is at least this many times as long as the work on the reports, so that a huge fleet is asked less often.
const PAUSE_PER_WORK: u32 = 4;

/// The result of one round.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Connected {
    pub(super) ids: BTreeSet<RouterId>,
    /// See [`ConnectedRouters::is_complete`].
    pub(super) is_complete: bool,
    /// The members that did not report.
    pub(super) unreachable: Vec<u64>,
}

/// Has `None` until the first round has ended.
pub(super) type Subscription = watch::Receiver<Option<Arc<Connected>>>;

/// Clones share everything.
#[derive(Clone, Default)]
pub(super) struct Connections {
    newest: watch::Sender<Option<Arc<Connected>>>,
    wanted: Arc<Notify>,
}

impl Connections {
    pub(super) fn subscribe(&self) -> Subscription {
        let subscription = self.newest.subscribe();
        self.wanted.notify_one();
        subscription
    }

    /// Runs the rounds.
    pub(super) async fn follow(self, context: ControllerContext) {
        let started = Instant::now();
        let mut routers = ConnectedRouters::default();
        loop {
            self.wanted.notified().await;
            routers.resume(millis(started.elapsed()));
            while self.newest.receiver_count() > 0 {
                let next_round = self.round(&context, &mut routers, started).await;
                tokio::time::sleep_until(next_round).await;
            }
            self.newest.send_replace(None);
        }
    }

    /// Returns when the next round is due.
    async fn round(&self, context: &ControllerContext, routers: &mut ConnectedRouters, started: Instant) -> Instant {
        let began = Instant::now();
        let gathered = context.sessions().contacts().await;
        // Waiting for a silent member is no work.
        let working_since = if gathered.unreachable.is_empty() {
            began
        } else {
            Instant::now()
        };
        let connected = off_worker(|| {
            let present = gathered.routers.into_iter().filter(|(_, seen)| seen.is_connected());
            let present = present.map(|(router, seen)| (router, seen.connected_to()));
            routers.observe(millis(started.elapsed()), present, &gathered.remembers_ms);
            Connected {
                ids: routers.ids().cloned().collect(),
                is_complete: routers.is_complete(),
                unreachable: gathered.unreachable.iter().map(|id| id.get()).collect(),
            }
        });
        if self.newest.borrow().as_deref() != Some(&connected) {
            self.newest.send_replace(Some(Arc::new(connected)));
        }
        let rested = Instant::now() + working_since.elapsed() * PAUSE_PER_WORK;
        rested.max(began + ROUND_INTERVAL)
    }
}

/// The result of the newest round, which waits for the first one.
pub(super) async fn newest(subscription: &mut Subscription) -> Arc<Connected> {
    let newest = subscription.wait_for(Option::is_some).await;
    let newest = newest.ok().and_then(|newest| newest.clone());
    newest.expect("the registry outlives its subscriptions")
}
