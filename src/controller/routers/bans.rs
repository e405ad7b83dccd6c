//! Ends the sessions of banned routers.
//!
//! Bans are replicated, so each controller ends its own sessions as soon as it has applied a ban. A router's connection
//! may outlive its session. The ports close such connections themselves, and follow `Node::access_changes` as this file
//! does.

use std::time::Duration;

use crate::list_publisher::ListPublisher;
use pilothouse_domain::ids::RouterId;
use pilothouse_raft::Node;
use pilothouse_rpc::errors::NotServing;
use pilothouse_rpc::session::Farewell;

/// Sessions that are compared in one read of the state. No entry can be applied meanwhile.
const SESSIONS_PER_READ: usize = 256;
/// The pause after a search of all sessions. One command may ban thousands of routers, each with a log entry.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);

/// Ends the sessions of banned routers, until the node stops.
pub(crate) async fn end_banned_sessions(node: Node, publisher: std::sync::Arc<ListPublisher>) {
    let mut changes = node.access_changes();
    loop {
        changes.borrow_and_update();
        if node.read(|state| !state.banned.is_empty()) {
            end_banned(&node, &publisher);
            tokio::time::sleep(SEARCH_PAUSE).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

pub(crate) fn check(node: &Node, router: &RouterId) -> Result<(), NotServing> {
    if node.read(|state| state.banned.contains(router)) {
        Err(NotServing::Banned)
    } else {
        Ok(())
    }
}

/// Returns when this router is banned.
pub(crate) async fn until_banned(node: &Node, router: &RouterId) {
    let mut changes = node.access_changes();
    if changes.wait_for(|_| check(node, router).is_err()).await.is_err() {
        // The node has stopped, so no router can be banned any more.
        std::future::pending::<()>().await;
    }
}

fn end_banned(node: &Node, publisher: &ListPublisher) {
    for batch in publisher.sessions().chunks(SESSIONS_PER_READ) {
        let banned: Vec<_> = node.read(|state| {
            batch
                .iter()
                .filter(|session| state.banned.contains(&session.router))
                .cloned()
                .collect()
        });
        for session in banned {
            if session.end(Farewell::Banned) {
                tracing::info!(router = %session.router, "ended the session of a banned router");
            }
        }
    }
}
