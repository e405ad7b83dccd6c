//! Reports new routers, lost ones, those whose certificates end, and a fleet that is too large for the loss of a
//! controller. However many routers are affected, each of these is one event.
//!
//! A registered router is lost if it has had neither a session nor a watch for the `patience`, which is
//! `Patience::router_lost`. A *search* asks the members which routers are connected, and compares that with the
//! registered routers (`census.rs`). On the leader, a search also writes absence times to the Raft log: since when a
//! router is gone, or that it is back. And it forgets the routers that their tokens' rules give up.
//!
//! Terms: lost in `controller/health/findings/census.rs`; absence time in `domain/replicated/absence.rs`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::census::{Census, Lost};
use crate::cluster::context::ControllerContext;
use crate::cluster::decisions::FORGOTTEN_AT_ONCE;
use crate::events::store::finding_about_routers;
use crate::transport::peers::count_request;
use pilothouse_domain::certificates::{RouterNotes, Upkeep};
use pilothouse_domain::command::{Change, REGISTRATIONS_PER_ENTRY_MAX};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::placement::lacking_capacity;
use pilothouse_domain::state::{ClusterState, ForgetRules, RouterTable};
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::{Event, EventRecord, Kind};
use pilothouse_raft::Node;

/// How many searches run within the time after which a router counts as lost.
const CHECKS_PER_PATIENCE: u32 = 3;

/// The first new router that registered since the last check, and the number of others. The registrar adds them on the
/// leader. Clones share them.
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
    /// When the first search ran; `None` while this controller does not watch the fleet.
    since: Option<Duration>,
    /// When the next search is due.
    next: Duration,
    /// When each router was last found connected. A router is dropped from here once it counts as lost.
    connected: Arc<HashMap<String, Duration>>,
    /// The findings about lost routers and about certificates that end. They stay until a search can judge them.
    of_routers: Vec<Event>,
    /// The hash of the ids of the lost routers.
    lost_ids: u64,
    /// The finding that the other controllers could not take all sessions after the loss of one.
    of_capacity: Option<Event>,
    /// See [`Census::unregistered_since_ms`].
    unregistered_since_ms: HashMap<RouterId, u64>,
    /// The task that forgets routers, and stores since when routers are gone or that they are back. It runs apart, so
    /// that a slow log delays no other check.
    marking: Option<AbortOnDropHandle<()>>,
}

impl FleetWatch {
    /// Resumes what this controller had reported before it restarted.
    pub(super) fn resuming(reported: &[EventRecord]) -> Self {
        Self {
            of_routers: reported.iter().filter_map(finding_about_routers).collect(),
            ..Self::default()
        }
    }

    /// Runs a search if one is due, and returns the current findings. Followers call this too, because each controller
    /// notes which members its own routers know.
    pub(super) async fn look(&mut self, context: &ControllerContext, now: Duration, patience: Duration) -> Vec<Event> {
        let serving = &context.serving;
        let is_due = now >= self.next && serving.leader().leader.is_some();
        if is_due {
            self.next = now + patience / CHECKS_PER_PATIENCE;
            note_known_members(context);
        }
        let has_findings = !self.of_routers.is_empty() || self.of_capacity.is_some();
        // A controller that has no reason to watch forgets what it has seen. A new leader searches at once.
        if serving.is_removed() || (!serving.node().status().leads() && !has_findings) {
            *self = Self {
                next: self.next,
                ..Self::default()
            };
        } else if is_due || (self.since.is_none() && serving.leader().leader.is_some()) {
            let ((), of_capacity) = tokio::join!(self.search(context, now, patience), capacity(context));
            self.of_capacity = of_capacity;
        }
        self.of_routers.iter().chain(&self.of_capacity).cloned().collect()
    }

    async fn search(&mut self, context: &ControllerContext, now: Duration, patience: Duration) {
        let gathered = context.sessions().contacts().await;
        let connected = Arc::make_mut(&mut self.connected);
        let found = gathered.routers.iter().filter(|(_, seen)| seen.is_connected());
        connected.extend(found.map(|(id, _)| (id.to_string(), now)));
        connected.retain(|_, at| now < *at + patience);
        let node = context.serving.node();
        let is_idle = self.marking.as_ref().is_none_or(|task| task.is_finished());
        // The records of routers have no marks below feature level 9.
        let takes_marks = node.read(|state| state.require_level(FeatureLevel::NINE)).is_ok();
        let (registered, forget_rules) = node.read(|state| (state.routers.clone(), state.forget_rules()));
        self.note_unregistered(&forget_rules, &registered, node.clock_ms());
        let census = Census {
            registered,
            forget_rules,
            unregistered_since_ms: self.unregistered_since_ms.clone(),
            window: context.sessions().contact_window(&gathered),
            gathered,
            connected: self.connected.clone(),
            settled_ms: node.clock_ms().saturating_sub(millis(patience)),
            policy: context.certificates.policy(),
        };
        let may_mark = takes_marks && is_idle && node.status().leads();
        // A router counts as lost only after the searches have missed it for the whole patience, so the first searches
        // leave the findings as they are.
        let may_judge = now >= *self.since.get_or_insert(now) + patience;
        // The search runs off the worker threads, because there may be a million routers.
        let search = tokio::task::spawn_blocking(move || {
            let marks = may_mark.then(|| (census.to_forget(), census.marks()));
            let findings = may_judge.then(|| (census.lost(), census.ending()));
            (marks, findings)
        });
        let (marks, findings) = search.await.unwrap_or_default();
        if let Some((departed, marks)) = marks {
            let node = node.clone();
            let writing = tokio::spawn(async move {
                forget(&node, departed).await;
                write_marks(node, marks).await;
            });
            self.marking = Some(AbortOnDropHandle::new(writing));
        }
        if let Some((lost, ending)) = findings {
            self.replace_findings(lost, ending);
        }
    }

    /// A host that ends between its enrollment and its first start holds a use of its token, but has no record that
    /// could say since when.
    fn note_unregistered(&mut self, rules: &ForgetRules, registered: &RouterTable, now_ms: u64) {
        let before = std::mem::take(&mut self.unregistered_since_ms);
        for (router, _) in rules.users().filter(|(router, _)| !registered.contains(router)) {
            let since_ms = before.get(router).copied().unwrap_or(now_ms);
            self.unregistered_since_ms.insert(router.clone(), since_ms);
        }
    }

    /// While the same routers are lost, the examples stay: two that left together may swap places in each search.
    fn replace_findings(&mut self, lost: Option<Lost>, ending: Option<Event>) {
        let before = self
            .of_routers
            .drain(..)
            .find(|finding| finding.kind() == Kind::RoutersLost);
        if let Some(lost) = lost {
            let unchanged = before.filter(|_| lost.ids == self.lost_ids);
            self.of_routers.push(unchanged.unwrap_or(lost.finding));
            self.lost_ids = lost.ids;
        }
        self.of_routers.extend(ending);
    }
}

/// Deletes the registrations of routers that have left. The next search repeats what has failed.
async fn forget(node: &Node, departed: Vec<RouterId>) {
    for batch in departed.chunks(FORGOTTEN_AT_ONCE) {
        let deletions = batch.iter().map(|router| node.propose(Change::Forget(router.clone())));
        if let Err(error) = futures::future::try_join_all(deletions).await {
            tracing::debug!(%error, "cannot forget the departed routers yet");
            return;
        }
        let routers = Vec::from_iter(batch.iter().map(RouterId::as_str)).join(", ");
        tracing::info!(routers, "forgot departed routers, as their token asks");
    }
}

/// Writes one entry after the other, so that other writes pass between them. The next search repeats what has failed.
async fn write_marks(node: Node, marks: Vec<(RouterId, u64)>) {
    for batch in marks.chunks(REGISTRATIONS_PER_ENTRY_MAX) {
        if let Err(error) = node.propose(Change::MarkGone(batch.iter().cloned().collect())).await {
            tracing::debug!(%error, "cannot store yet which routers are gone");
            return;
        }
    }
}

/// Notes that the routers which hold the committed list, and have a session here, know the newest member. The leader
/// later writes these notes to the log, so that a removal can name the routers that do not know that member.
fn note_known_members(context: &ControllerContext) {
    let committed = context.serving.committed();
    let newest = context.serving.node().read(ClusterState::newest_controller);
    for session in context.publisher.sessions() {
        if session.held().is_some_and(|held| Some(held.version) == committed) {
            // `None` and `Unknown` leave the notes on the router's certificate and on its renewals as they are.
            let notes = RouterNotes::new(None, Upkeep::Unknown, newest);
            context.certificates.notes.observe(&session.router, notes);
        }
    }
}

/// Finds whether the other controllers could take all sessions after the loss of one.
async fn capacity(context: &ControllerContext) -> Option<Event> {
    let drained = context.serving.node().read(|state| state.drained.clone());
    let serving = context
        .ask_all(count_request())
        .await
        .into_iter()
        .filter(|(id, _)| !drained.contains(id));
    // Older builds do not report their capacity.
    let known = serving
        .filter_map(|(_, answer)| answer)
        .map(|answer| (answer.capacity > 0).then_some((answer.count, answer.capacity)));
    let (sessions, capacity) = lacking_capacity(&known.collect::<Option<Vec<_>>>()?)?;
    Some(Event::CapacityShort { sessions, capacity })
}
