//! Replaces a leader that crashed as soon as its lease has ended.
//!
//! The connections of a process that crashes break at once, while those of a leader that hangs or is cut off stay open.
//! So a broken connection is a hint that is worth an early attempt, and only that: a controller stands for election
//! with a pre-vote, which the others reject as long as they hear from the leader. Without the hint, or if the attempts
//! fail, openraft's election timeout follows.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::node::Node;
use super::node_inner::RaftHandle;
use super::status::RaftRole;

/// The lease of another controller may end a little later, by the time between two heartbeats to it.
const ATTEMPTS_MAX: usize = 3;

/// Runs until the node stops.
pub(super) async fn run(node: Node, raft: RaftHandle) {
    loop {
        node.inner.contact.lost().await;
        if let Some((heard, turn)) = lost_leader(&node) {
            replace(&node, &raft, heard, turn).await;
        }
    }
}

/// When the leader was last heard from, and the turn of this controller among the voters that are left.
fn lost_leader(node: &Node) -> Option<(Instant, u32)> {
    let status = node.status();
    let (leader, me) = (status.leader?, status.id?);
    let voters = node.voters();
    let earlier = voters.iter().filter(|id| **id != leader && **id < me).count();
    let is_candidate = leader != me && voters.contains(&me);
    is_candidate.then_some((node.inner.contact.at()?, u32::try_from(earlier).unwrap_or(u32::MAX)))
}

async fn replace(node: &Node, raft: &RaftHandle, heard: Instant, turn: u32) {
    let timing = node.settings().timing();
    let lease = Duration::from_millis(timing.election_max_ms);
    // One after the other, so that they do not split the votes: a request arrives before the next one stands.
    let between_turns = Duration::from_millis(timing.round_trip_ms_max());
    sleep_until(heard + lease + between_turns.saturating_mul(turn)).await;
    for _ in 0..ATTEMPTS_MAX {
        // A leader that is heard from again either never crashed or is a new one. An election that is under way may only
        // be slow.
        let waits = node.status().role == RaftRole::Follower;
        if node.inner.contact.at() != Some(heard) || !waits {
            return;
        }
        if raft.trigger().elect(true).await.is_err() {
            return;
        }
        // Longer than a round of pre-votes takes.
        sleep(Duration::from_millis(timing.heartbeat_ms + timing.heartbeat_ms / 4)).await;
    }
}
