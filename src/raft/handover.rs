//! A leader that cannot do its work transfers leadership to a voter that responds.
//!
//! With a hung or full disk, it can still commit entries while the other disks are a majority, but it can neither
//! publish controller lists nor vote. Nothing here waits for that disk.
//!
//! Without a quorum, its heartbeats keep the voters that it still reaches from electing another leader (Raft thesis,
//! 6.2). openraft's `quorum_loss_probe_interval` would end that too, but silences a leader after any short stall.

use std::time::Duration;

use super::node::Node;

/// How often the disk and the quorum are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a transfer that was not confirmed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// For how many leases a leader waits for its quorum to return.
const LEASES_WITHOUT_QUORUM: u32 = 2;

/// Runs until the node stops.
pub(super) async fn run(node: Node) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let disk = node.sync_times();
        let status = node.status();
        if node.successors(&status).is_empty() {
            continue;
        }
        let (voters, lease) = (node.voters(), node.lease());
        // Of three voters, the leader and its successor are a quorum.
        let lacks_quorum = voters.len() > 3 && status.leader_contact_age() > Some(lease * LEASES_WITHOUT_QUORUM);
        if disk.is_hung() || disk.disk_full {
            tracing::warn!("the disk of the log does not accept writes: transferring leadership");
        } else if lacks_quorum {
            tracing::warn!("no majority responds: transferring leadership to a voter that may reach one");
        } else {
            continue;
        }
        if let Err(error) = node.hand_over([].into()).await {
            // The transfer may have worked: this controller cannot follow the new leader before its own vote is on
            // disk.
            tracing::warn!(%error, "cannot confirm the leadership transfer; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
