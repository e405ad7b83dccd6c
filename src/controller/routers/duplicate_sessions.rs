//! Finds two live routers with the same id on different controllers: the one that registered last keeps its session.
//!
//! Every controller sees every registration. Each one looks among its own sessions for one from an earlier start of the
//! router's process. Within one controller, the publisher finds duplicates without registrations.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast::error::RecvError;

use crate::list_publisher::{ListPublisher, send_away};
use pilothouse_domain::ids::{BootId, RouterId};
use pilothouse_domain::state::ClusterState;
use pilothouse_raft::Node;
use pilothouse_rpc::session::LiveSession;

/// Sessions that are compared in one read of the state. No entry can be applied meanwhile.
const SESSIONS_PER_READ: usize = 256;
/// Registrations collect for this long after the last one was handled, so that not every log entry wakes another thread.
const COLLECT_FOR: Duration = Duration::from_millis(10);

/// Ends the sessions that applied registrations supersede, until the node stops.
pub(crate) async fn end_duplicates(node: Node, publisher: Arc<ListPublisher>) {
    let mut registered = node.registrations();
    loop {
        let sessions = match registered.recv().await {
            Ok(Some(router)) => {
                // The superseded process may be the one that has registered. A twin that still runs shows itself again.
                publisher.forget_twins(&router);
                publisher.session_of(&router).into_iter().collect()
            }
            // Registrations were missed, or a whole state was installed: any session may be outdated.
            Ok(None) | Err(RecvError::Lagged(_)) => publisher.sessions(),
            Err(RecvError::Closed) => return,
        };
        end_outdated(&node, &publisher, &sessions);
        if registered.is_empty() {
            tokio::time::sleep(COLLECT_FOR).await;
        }
    }
}

/// Whether a session's router has registered from a later start of its process. Each start has a random boot id, and
/// the router's record keeps the ids of starts that were superseded. A session without a boot id is not outdated.
pub(crate) fn is_outdated(state: &ClusterState, session: &LiveSession) -> bool {
    session
        .boot
        .is_some_and(|boot| is_superseded(state, &session.router, boot))
}

pub(super) fn is_superseded(state: &ClusterState, router: &RouterId, boot: BootId) -> bool {
    let record = state.routers.get(router);
    record.is_some_and(|record| record.history.superseded_boots.contains(&boot))
}

fn end_outdated(node: &Node, publisher: &ListPublisher, sessions: &[Arc<LiveSession>]) {
    for batch in sessions.chunks(SESSIONS_PER_READ) {
        let outdated: Vec<_> = node.read(|state| {
            batch
                .iter()
                .filter(|session| is_outdated(state, session))
                .cloned()
                .collect()
        });
        for session in outdated {
            if session.read(|facts| facts.is_readmitted) {
                // This is probably its own registration. Its next hello has the new boot id, and needs no pause.
                send_away(&[session], None);
            } else {
                publisher.outdated(&session);
            }
        }
    }
}
