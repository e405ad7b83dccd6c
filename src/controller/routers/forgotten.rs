//! Ends the session of a router when its record is deleted, as by `pilothouse routers forget`. A router registers only
//! when it opens a session, so a forgotten router that still runs would otherwise stay unregistered.
//!
//! A missing record alone ends no session: a router may never register, or the cluster may be unable to write.

use std::sync::Arc;

use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::list_publisher::{FAREWELL_SPREAD_PER_SESSION, ListPublisher};
use pilothouse_raft::Node;
use pilothouse_rpc::session::Farewell;

/// Runs until the node stops.
pub(crate) async fn end_forgotten_sessions(node: Node, publisher: Arc<ListPublisher>) {
    let mut forgotten = node.forgotten_routers();
    let mut spread_until = Instant::now();
    loop {
        let session = match forgotten.recv().await {
            Ok(router) => publisher.session_of(&router),
            Err(RecvError::Lagged(routers)) => {
                tracing::warn!(
                    routers,
                    "some forgotten routers may keep their sessions with this controller"
                );
                None
            }
            Err(RecvError::Closed) => return,
        };
        if let Some(session) = session {
            // One command can forget a whole fleet, which must not reconnect at once. So each further session gets a
            // longer period within which to end. `to: None` lets the router choose its next controller.
            let now = Instant::now();
            spread_until = spread_until.max(now) + FAREWELL_SPREAD_PER_SESSION;
            session.end(Farewell::Move {
                spread: spread_until - now,
                to: None,
            });
        }
    }
}
