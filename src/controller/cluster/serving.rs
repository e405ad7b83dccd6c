//! Decides whether this controller serves routers, and tells whether it hears a leader.
//!
//! A drained controller refuses routers with `NotServing::Draining`, and so does a controller whose process is
//! stopping.
//!
//! Terms: drain in `guide/concepts.md`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::list_publisher::ListPublisher;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::{ListState, ListVersion};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_ops::events::{Event, Events};
use pilothouse_proto::router::ReportedEvent;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::events;
use pilothouse_rpc::errors::NotServing;
use pilothouse_rpc::session::{Farewell, LeaderView};

/// A leader is reported as unknown once this controller has not heard from it for this long, which is enough for
/// several elections. The limit is never shorter than the time after which a follower doubts its leader.
const LEADER_HEARD_WITHIN: Duration = Duration::from_secs(5);
/// A stream ends once its controller has had no leader for this long. That outlasts several elections.
const CUT_OFF_AFTER: Duration = Duration::from_secs(15);
/// How often a stream looks for a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A controller that finds no leader for this long after its start serves the endorsed list that it has stored.
const ALONE_AFTER: Duration = Duration::from_secs(10);

/// How far a controller's process has come in its life. The stage only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The data on disk may be long out of date, and must not be shown to routers as current.
    CatchingUp,
    /// It has caught up with its cluster at least once since its start.
    CaughtUp,
    /// It is stopping, and accepts no new sessions.
    Stopping,
    /// It was removed from its cluster. It keeps its data and its process.
    Removed,
}

/// Decides whether routers are served. Clones share the stage.
#[derive(Clone)]
pub(crate) struct Serving {
    node: Node,
    publisher: Arc<ListPublisher>,
    events: Events,
    started: Instant,
    stage: Arc<watch::Sender<Stage>>,
}

impl Serving {
    pub(crate) fn new(node: Node, publisher: Arc<ListPublisher>, events: Events) -> Self {
        let stage = Arc::new(watch::Sender::new(Stage::CatchingUp));
        Self {
            node,
            publisher,
            events,
            started: Instant::now(),
            stage,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Moves on to a later stage. Returns whether that changed anything.
    pub(crate) fn advance(&self, to: Stage) -> bool {
        self.stage.send_if_modified(|stage| {
            let later = to > *stage;
            *stage = to.max(*stage);
            later
        })
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.stage() == Stage::Removed
    }

    /// Marks this controller as removed from its cluster, and ends its sessions.
    pub(crate) fn remove(&self) {
        if self.advance(Stage::Removed) {
            self.events.raise(Event::Removed);
            self.publisher.close(Farewell::NotMember);
        }
    }

    /// Checks that this controller serves routers, and returns its cluster and its id.
    pub(crate) fn check(&self) -> Result<(ClusterId, ControllerId), NotServing> {
        let stage = self.stage();
        match stage {
            Stage::Removed => return Err(NotServing::NotMember),
            Stage::Stopping => return Err(NotServing::Draining),
            Stage::CatchingUp | Stage::CaughtUp => {}
        }
        let me = self.node.me();
        let (Some((cluster, _)), Some(id)) = (me.cluster, me.id) else {
            return Err(NotServing::NotMember);
        };
        // A leader's log contradicts entries that are committed here, so this controller's list may be wrong.
        if self.node.conflicting_leader().is_some() {
            return Err(NotServing::NotReady);
        }
        if self.is_drained() {
            return Err(NotServing::Draining);
        }
        let newest = self.publisher.newest();
        let listed = newest.as_ref().filter(|newest| newest.held().list.get(id).is_some());
        if listed.is_some_and(|newest| stage == Stage::CaughtUp || self.is_alone_with(newest.held())) {
            Ok((cluster, id))
        } else {
            Err(NotServing::NotReady)
        }
    }

    /// Whether this controller keeps routers away for maintenance. It does so only while it hears a leader that is not
    /// drained. Otherwise it may be the last controller that routers can reach, and promise P5 says that a router is
    /// never stranded.
    pub(crate) fn is_drained(&self) -> bool {
        let is_drained = |id| self.node.read(|state| state.drained.contains(&id));
        self.node.me().id.is_some_and(is_drained) && self.leader().leader.is_some_and(|leader| !is_drained(leader))
    }

    /// This controller's active conditions, which are its lasting problems, in their wire form.
    pub(crate) fn conditions(&self) -> Vec<ReportedEvent> {
        events::conditions(
            &self.events.active_conditions(),
            self.events.instance(),
            &own_source(&self.node),
        )
        .events
    }

    /// Whether the membership has outdated addresses of this controller.
    pub(crate) fn has_moved(&self) -> bool {
        self.events
            .active_conditions()
            .iter()
            .any(|condition| condition.event.kind() == pilothouse_ops::events::Kind::AddressDiffers)
    }

    /// Whether this controller has restarted, finds no leader, and holds a list that a majority signed. The list may be
    /// outdated, but it helps routers that have none, and routers with a newer one reject it.
    fn is_alone_with(&self, held: &HeldList) -> bool {
        held.rank == Rank::Majority && self.started.elapsed() >= ALONE_AFTER && self.leader().leader.is_none()
    }

    /// Version of the newest list that was applied here, whether it is published or not.
    pub(crate) fn committed(&self) -> Option<ListVersion> {
        match &**self.node.lists().borrow() {
            ListState::Known(list) => Some(list.version()),
            ListState::Unknown => None,
        }
    }

    /// Whether this controller learns what its cluster commits.
    pub(crate) fn follows_a_leader(&self) -> bool {
        self.leader().leader.is_some() && self.node.conflicting_leader().is_none()
    }

    /// Returns once this controller has followed no leader for [`CUT_OFF_AFTER`], counted from the call at the
    /// earliest. A client must then look elsewhere, because silence would tell it that nothing changes.
    pub(crate) async fn until_cut_off(&self) {
        let mut followed_at = tokio::time::Instant::now();
        while followed_at.elapsed() < CUT_OFF_AFTER {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            if self.follows_a_leader() {
                followed_at = tokio::time::Instant::now();
            }
        }
    }

    /// The leader as this controller sees it. A leader that it has not heard from recently is reported as `None`.
    pub(crate) fn leader(&self) -> LeaderView {
        let status = self.node.status();
        let lease = Duration::from_millis(self.node.settings().election_max_ms);
        let view = LeaderView {
            leader: status.leader,
            contact_age: status.leader_contact_age(),
        };
        view.within(LEADER_HEARD_WITHIN.max(lease))
    }
}

/// The source name of this controller in events.
pub(crate) fn own_source(node: &Node) -> String {
    node.me()
        .id
        .map_or_else(|| "controller".to_owned(), |id| format!("controller {id}"))
}
