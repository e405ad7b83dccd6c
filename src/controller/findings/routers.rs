//! Reports new routers, lost ones, and a fleet that is too large for the loss of a controller. However many routers are
//! affected, each of these is one event.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::sessions::Sessions;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::placement::lacking_capacity;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::{Event, Finding};
use pilothouse_rpc::fleet::EXAMPLES;

/// How often the sessions of all controllers are collected within the time after which a router is lost.
const CHECKS_PER_PATIENCE: u32 = 3;

/// The first router that registered since the last check, and the number of others. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arrivals(Arc<Mutex<Option<(RouterId, u64)>>>);

impl Arrivals {
    pub(crate) fn add(&self, router: &RouterId) {
        match &mut *self.0.lock() {
            Some((_, others)) => *others += 1,
            none => *none = Some((router.clone(), 0)),
        }
    }

    pub(super) fn take(&self) -> Option<Event> {
        self.0.lock().take().map(|(router, others)| Event::RouterRegistered {
            router: router.to_string(),
            others,
        })
    }
}

/// The leader watches the fleet. A former leader continues until its findings end, so that they are not resolved early.
#[derive(Debug, Default)]
pub(super) struct FleetWatch {
    since: Option<Duration>,
    next: Duration,
    /// When each router was last found connected, within the patience.
    connected: BTreeMap<RouterId, Duration>,
    found: Vec<Finding>,
}

impl FleetWatch {
    pub(super) async fn look(&mut self, sessions: &Sessions, now: Duration, patience: Duration) -> Vec<Finding> {
        let serving = &sessions.serving;
        if serving.is_removed() || !serving.node().status().leads() && self.found.is_empty() {
            *self = Self::default();
        } else if now >= self.next && serving.leader().leader.is_some() {
            self.next = now + patience / CHECKS_PER_PATIENCE;
            let (lost, capacity) = tokio::join!(self.lost(sessions, now, patience), capacity(sessions));
            self.found = lost.into_iter().chain(capacity).collect();
        }
        self.found.clone()
    }

    async fn lost(&mut self, sessions: &Sessions, now: Duration, patience: Duration) -> Option<Finding> {
        let seen = sessions.gather("").await.routers.into_iter();
        self.connected.retain(|_, at| now < *at + patience);
        self.connected
            .extend(seen.filter(|(_, seen)| seen.is_connected()).map(|(id, _)| (id, now)));
        if now < *self.since.get_or_insert(now) + patience {
            return None;
        }
        let node = sessions.serving.node();
        let (registered, connected) = (node.read(|state| state.routers.clone()), self.connected.clone());
        let settled_ms = node.clock_ms().saturating_sub(millis(patience));
        // There may be a million.
        let search = tokio::task::spawn_blocking(move || {
            let mut lost = registered
                .iter()
                .filter(|record| record.history.registered_ms <= settled_ms && !connected.contains_key(record.router));
            let first: Vec<_> = lost.by_ref().take(EXAMPLES).map(|record| record.router).collect();
            (!first.is_empty()).then(|| Finding::RoutersLost {
                routers: first.len() + lost.count(),
                examples: first.join(", "),
            })
        });
        search.await.ok()?
    }
}

async fn capacity(sessions: &Sessions) -> Option<Finding> {
    let drained = sessions.serving.node().read(|state| state.drained.clone());
    let serving = sessions
        .ask_all(true, "")
        .await
        .into_iter()
        .filter(|(id, _)| !drained.contains(id));
    // Older builds do not report their capacity.
    let known = serving
        .filter_map(|(_, answer)| answer)
        .map(|answer| (answer.capacity > 0).then_some((answer.count, answer.capacity)));
    let (sessions, capacity) = lacking_capacity(&known.collect::<Option<Vec<_>>>()?)?;
    Some(Finding::CapacityShort { sessions, capacity })
}
