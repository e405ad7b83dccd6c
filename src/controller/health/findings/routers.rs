//! Reports new routers, lost ones, those whose certificates end, and a fleet that is too large for the loss of a
//! controller. However many routers are affected, each of these is one event.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::cluster::all_sessions::{Sessions, those};
use crate::transport::peers::count_request;
use pilothouse_domain::certificates::grace::Standing;
use pilothouse_domain::certificates::{RouterNotes, Upkeep};
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::placement::lacking_capacity;
use pilothouse_domain::state::{ClusterState, RouterRecord};
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::{Event, Finding};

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
    connected: Arc<HashMap<String, Duration>>,
    found: Vec<Finding>,
}

impl FleetWatch {
    pub(super) async fn look(&mut self, sessions: &Sessions, now: Duration, patience: Duration) -> Vec<Finding> {
        let serving = &sessions.serving;
        let is_due = now >= self.next && serving.leader().leader.is_some();
        if is_due {
            self.next = now + patience / CHECKS_PER_PATIENCE;
            note_what_they_know(sessions);
        }
        if serving.is_removed() || !serving.node().status().leads() && self.found.is_empty() {
            *self = Self {
                next: self.next,
                ..Self::default()
            };
        } else if is_due || self.since.is_none() && serving.leader().leader.is_some() {
            let (lost, capacity) = tokio::join!(self.lost(sessions, now, patience), capacity(sessions));
            self.found = lost.into_iter().chain(capacity).collect();
        }
        self.found.clone()
    }

    async fn lost(&mut self, sessions: &Sessions, now: Duration, patience: Duration) -> Vec<Finding> {
        let found = sessions.connected().await;
        let connected = Arc::make_mut(&mut self.connected);
        connected.extend(found.map(|id| (id, now)));
        connected.retain(|_, at| now < *at + patience);
        if now < *self.since.get_or_insert(now) + patience {
            return Vec::new();
        }
        let (node, policy) = (sessions.serving.node(), sessions.certificates.policy());
        let (registered, connected) = (node.read(|state| state.routers.clone()), self.connected.clone());
        let settled_ms = node.clock_ms().saturating_sub(millis(patience));
        // There may be a million.
        let search = tokio::task::spawn_blocking(move || {
            let is_connected = |record: &RouterRecord<'_>| connected.contains_key(record.router);
            let lost = those(&registered, |record| {
                record.history.registered_ms <= settled_ms && !is_connected(record)
            });
            let ending = those(&registered, |record| {
                let standing = policy.standing(record, is_connected(record));
                !matches!(standing, None | Some((Standing::Valid | Standing::Renewable, _)))
            });
            let lost = lost.map(|(routers, examples)| Finding::RoutersLost { routers, examples });
            let ending = ending.map(|(routers, examples)| Finding::RouterCertificatesEnd { routers, examples });
            lost.into_iter().chain(ending).collect()
        });
        search.await.unwrap_or_default()
    }
}

/// Notes which of its own routers have heard of the newest member, so that a removal can name those that have not.
fn note_what_they_know(sessions: &Sessions) {
    let committed = sessions.serving.committed();
    let newest = sessions.serving.node().read(ClusterState::newest_controller);
    for session in sessions.publisher.sessions() {
        if session.held().is_some_and(|held| Some(held.version) == committed) {
            let notes = RouterNotes::new(None, Upkeep::Unknown, newest);
            sessions.certificates.notes.observe(&session.router, notes);
        }
    }
}

async fn capacity(sessions: &Sessions) -> Option<Finding> {
    let drained = sessions.serving.node().read(|state| state.drained.clone());
    let serving = sessions
        .ask_all(count_request())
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
