//! Takes a controller out of Raft once its log's files are deleted or replaced.
//!
//! The process goes on, because its memory may be the last copy of the state. To the other members it is down. To routers
//! it is a controller without a leader, which they use until they find a better one.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::node::inner::RaftHandle;

/// The interval between two checks of the log's files. Each sync checks them too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops, or until it has stopped Raft.
pub(super) async fn run(node: Node, raft: RaftHandle) {
    // Each call of `lost_file` checks the files on the disk.
    while node.lost_file().is_none() {
        sleep(CHECK_INTERVAL).await;
    }
    // If this controller leads, it asks another voter to take over; the empty set excludes none. It no longer accepts a
    // leader's messages, so it never learns the outcome. If the handover fails, the others hold an election.
    let _ = timeout(node.limits().lease, node.hand_over([].into())).await;
    // Raft may be waiting for the sync of a vote. Stopping the flusher, which syncs the log, ends that wait.
    node.inner.directory.flusher().stop();
    let _ = raft.shutdown().await;
}
