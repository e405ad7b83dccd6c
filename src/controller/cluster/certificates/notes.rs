//! Observations of routers on their way into the replicated state. Each controller keeps its own until they are
//! applied, and the leader collects them with the question that it asks all members every second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cluster::leader::Leader;
use crate::transport::rate_limits::PACED_ROUTERS_MAX;
use pilothouse_domain::certificates::RouterNotes;
use pilothouse_domain::command::Change;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::relay::SessionsResponse;
use pilothouse_proto::store;
use pilothouse_raft::{Node, decode_notes, encode_notes};

/// Most routers in one response, and so in one log entry.
const NOTES_PER_ENTRY_MAX: usize = 512;
/// How long an observation waits for its router to register. The next connection repeats it.
const REGISTERS_WITHIN: Duration = Duration::from_secs(10 * 60);

pub(crate) struct PendingNotes {
    node: Node,
    routers: Mutex<BTreeMap<RouterId, (RouterNotes, Instant)>>,
}

/// Whether an observation changes the state; `None` if the router is not registered.
fn is_news(state: &ClusterState, router: &RouterId, observed: RouterNotes) -> Option<bool> {
    let known = state.routers.get(router)?.notes;
    Some(known.merged(observed) != known)
}

impl PendingNotes {
    pub(super) fn new(node: Node) -> Self {
        let routers = Mutex::default();
        Self { node, routers }
    }

    pub(crate) fn observe(&self, router: &RouterId, mut observed: RouterNotes) {
        // The bare key of an unsaved certificate only fills a gap. It must not erase the time of an enrolment.
        if self
            .node
            .read(|state| state.routers.get(router)?.notes.certificate)
            .is_some()
        {
            observed.certificate.take_if(|shown| shown.made_s == 0);
        }
        if self
            .node
            .read(|state| !state.takes_notes() || is_news(state, router, observed) == Some(false))
        {
            return;
        }
        let mut routers = self.routers.lock();
        let known = routers.get(router).map(|(known, _)| known.merged(observed));
        if known.is_some() || routers.len() < PACED_ROUTERS_MAX {
            routers.insert(router.clone(), (known.unwrap_or(observed), Instant::now()));
        }
    }

    /// The next observations to write. Forgets those that are applied.
    pub(crate) fn next(&self) -> BTreeMap<String, store::RouterNotes> {
        let (mut next, mut routers) = (BTreeMap::new(), self.routers.lock());
        routers.retain(|router, (observed, at)| {
            if next.len() == NOTES_PER_ENTRY_MAX {
                return true;
            }
            let is_news = self.node.read(|state| is_news(state, router, *observed));
            next.extend((is_news == Some(true)).then(|| (router.to_string(), encode_notes(observed))));
            is_news.unwrap_or_else(|| at.elapsed() < REGISTERS_WITHIN)
        });
        next
    }
}

/// Writes what the members have observed, on the leader. After a failure they report it again.
pub(crate) async fn write_notes(leader: &Leader, answers: &BTreeMap<ControllerId, Option<SessionsResponse>>) {
    for answer in answers.values().flatten() {
        let all = answer.notes.iter().take(NOTES_PER_ENTRY_MAX);
        let mut notes: BTreeMap<_, _> = all
            .filter_map(|(id, one)| Some((id.parse().ok()?, decode_notes(one))))
            .collect();
        leader.node().read(|state| {
            notes.retain(|router, observed| state.takes_notes() && is_news(state, router, *observed) == Some(true));
        });
        if !notes.is_empty()
            && let Err(error) = leader.propose(Change::NoteRouters(notes)).await
        {
            return tracing::debug!(%error, "cannot write notes on routers yet");
        }
    }
}
