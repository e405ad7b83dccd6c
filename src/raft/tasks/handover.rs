//! Observes a leader, and makes it hand over or step down when `elections::reign` says so.
//!
//! To *hand over* is to transfer the leadership to another voter. To *step down* is to end it without a successor.
//! `Reign` remembers the earlier observations.
//!
//! Terms: resigned in `raft/node/transfer.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep, timeout};

use crate::elections::reign::{Followers, LogPositions, Reign, ReignDecision, Seen};
use crate::network::peer_channel::ChannelKind;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::types::{LogId, NO_CANDIDATE, Vote};

/// How often the disk and the quorum are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the node stops.
pub(crate) async fn run(node: Node, raft: RaftHandle) {
    let mut reign = Reign::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(seen) = observe(&node, &raft).await else {
            continue;
        };
        let decision = reign.decide(&node.limits(), &seen, Instant::now());
        // A transfer reads this: while commits stall, a successor need not have the uncommitted entries.
        *node.inner.stalled_at.lock() = reign.stalled_at(Instant::now());
        match decision {
            ReignDecision::Stay => {}
            ReignDecision::HandOver(reason) => hand_over(&node, reason).await,
            ReignDecision::StepDown(reason) => {
                // Without a majority this controller cannot win, so it leaves the next election to the others.
                if seen.followers == Followers::Minority {
                    node.inner.candidacy.lock().abstain(Instant::now());
                }
                step_down(&node, &raft, seen.term, reason).await;
            }
        }
    }
}

/// Collects the input of the decision. Returns `None` if this controller does not lead.
async fn observe(node: &Node, raft: &RaftHandle) -> Option<Seen> {
    let before = node.status();
    if !before.leads() {
        return None;
    }
    // After a resignation, the voters are not probed: waiting for a dead successor would only delay the step down.
    let has_resigned = node.resigned(before.term).is_some();
    let is_timely = before.is_sole_voter || has_resigned || majority_is_timely(node, raft).await;
    let status = node.status();
    if !status.leads() || status.term != before.term {
        return None;
    }
    let voters = node.voters();
    let disk = node.sync_times();
    let mut live = status.live(node.limits().silence);
    let followers = if is_timely {
        Followers::Timely
    } else if node.live_leader().is_some() {
        Followers::Slow
    } else if live.any(|id| Some(id) != status.id && voters.contains(&id)) {
        Followers::Minority
    } else {
        Followers::Silent
    };
    Some(Seen {
        term: status.term,
        resigned: node.resigned(status.term),
        sync: disk.median.unwrap_or_default(),
        disk_is_full: disk.disk_full,
        log: LogPositions {
            last: status.last_log,
            committed: status.committed.map(|at| at.index),
            durable_below: node.inner.log.durable().borrow().below,
        },
        followers,
        has_successor: !node.successors(&status).is_empty(),
    })
}

/// Whether a majority answers in time. Answers to heartbeats may wait for the members' disks, which a new leader would
/// not mend. So if those answers are late, a request that needs no disk decides.
async fn majority_is_timely(node: &Node, raft: &RaftHandle) -> bool {
    let limits = node.limits();
    let (acknowledged, membership) = {
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        (now.last_quorum_acked, now.membership_config.clone())
    };
    if acknowledged.is_some_and(|at| at.elapsed() <= limits.timely) {
        return true;
    }
    let me = node.me().id;
    let voters: BTreeSet<_> = membership.voter_ids().collect();
    let probes = membership
        .nodes()
        .filter(|(id, _)| voters.contains(id))
        .map(async |(id, member)| {
            let responds =
                Some(member.id) == me || node.pool()?.reaches(member, ChannelKind::Control, limits.lease).await;
            responds.then_some(*id)
        });
    let answered: BTreeSet<u64> = join_all(probes).await.into_iter().flatten().collect();
    let voter_sets = membership.get_joint_config();
    voter_sets
        .iter()
        .all(|set| 2 * set.intersection(&answered).count() > set.len())
}

async fn hand_over(node: &Node, reason: &str) {
    tracing::warn!(reason, "transferring leadership");
    // The empty set excludes no voter as the successor.
    if let Err(error) = node.hand_over([].into()).await {
        tracing::warn!(%error, "cannot confirm the leadership transfer");
    }
}

/// Ends the leadership in `term`. openraft has no call for that, so this controller votes for no candidate in the next term.
async fn step_down(node: &Node, raft: &RaftHandle, term: u64, reason: &str) {
    tracing::warn!(term, reason, "stepping down");
    // openraft grants this request to itself: the log that it claims is not behind this controller's, and the transfer
    // that it claims lifts the lease.
    let request = VoteRequest {
        vote: Vote::new(term.saturating_add(1), NO_CANDIDATE),
        last_log_id: Some(LogId::new_term_index(term, u64::MAX)),
        leadership_transfer_from: Some(Vote::new_committed(term, *raft.node_id())),
    };
    // If this fails, the next check tries again.
    let _ = timeout(node.leader_change_timeout(), raft.vote(request)).await;
}
