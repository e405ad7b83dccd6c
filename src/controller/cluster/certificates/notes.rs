//! Observations of routers on their way into the replicated state. Each controller keeps its own observations until
//! they are applied. The leader collects them with the request that it sends to all members every second.
//!
//! The replicated state keeps these observations as a router's notes: its newest certificate, whether it renews that
//! certificate, and the newest controller that it knows.
//!
//! Terms: notes in `domain/replicated/certificates/mod.rs`.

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
    /// For each router, what this controller has observed, and when it last did.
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

    /// Merges an observation into those that wait for the leader. It is dropped if it would not change the state, if
    /// the feature level is too low for notes, or if too many other routers are waiting.
    pub(crate) fn observe(&self, router: &RouterId, mut observed: RouterNotes) {
        // A router that could not save the certificate that it shows is observed with just its key, and `made_s` is 0.
        // Such an observation counts only if no certificate is on record, so that it does not erase the time of an
        // enrolment.
        let has_certificate = self
            .node
            .read(|state| state.routers.get(router)?.notes.certificate)
            .is_some();
        if has_certificate {
            observed.certificate.take_if(|shown| shown.made_s == 0);
        }
        let is_useless = self
            .node
            .read(|state| !state.takes_notes() || is_news(state, router, observed) == Some(false));
        if is_useless {
            return;
        }
        let mut routers = self.routers.lock();
        let known = routers.get(router).map(|(known, _)| known.merged(observed));
        if known.is_some() || routers.len() < PACED_ROUTERS_MAX {
            routers.insert(router.clone(), (known.unwrap_or(observed), Instant::now()));
        }
    }

    /// Returns the next observations for the leader to write. They stay here until they are applied. This call also
    /// forgets those that are applied, and those whose router has not registered in time.
    pub(crate) fn prune_and_list_unwritten(&self) -> BTreeMap<String, store::RouterNotes> {
        let mut next = BTreeMap::new();
        let mut routers = self.routers.lock();
        routers.retain(|router, (observed, at)| {
            if next.len() == NOTES_PER_ENTRY_MAX {
                return true;
            }
            match self.node.read(|state| is_news(state, router, *observed)) {
                Some(true) => {
                    next.insert(router.to_string(), encode_notes(observed));
                    true
                }
                Some(false) => false,
                None => at.elapsed() < REGISTERS_WITHIN,
            }
        });
        next
    }
}

/// Writes what the members have observed, on the leader. After a failure they report it again.
pub(crate) async fn write_notes(leader: &Leader, answers: &BTreeMap<ControllerId, Option<SessionsResponse>>) {
    for answer in answers.values().flatten() {
        let reported = answer.notes.iter().take(NOTES_PER_ENTRY_MAX);
        let mut notes: BTreeMap<_, _> = reported
            .filter_map(|(id, notes)| Some((id.parse().ok()?, decode_notes(notes))))
            .collect();
        leader.node().read(|state| {
            notes.retain(|router, observed| state.takes_notes() && is_news(state, router, *observed) == Some(true));
        });
        if !notes.is_empty()
            && let Err(error) = leader.propose(Change::NoteRouters(notes)).await
        {
            tracing::debug!(%error, "cannot write notes on routers yet");
            return;
        }
    }
}
