//! A leader that cannot do its work hands over to another voter, or steps down.
//!
//! With a slow or full disk, it still commits entries on the disks of the others, but it can neither publish controller
//! lists nor vote. Without a quorum, its heartbeats keep the voters that it still reaches from electing another leader
//! (Raft thesis, 6.2). After a transfer that failed, openraft would stay mute for good.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep, timeout};

use crate::network::peer_channel::Traffic;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::node::patience;
use crate::node::status::Status;
use crate::types::{LogId, Vote};
use pilothouse_proto::peer::IdentifyRequest;

/// How often the disk and the quorum are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a handover because of slow links. If all links are slow, the next leader is no better.
const SLOW_LINKS_PAUSE: Duration = Duration::from_secs(300);

/// What a leader has observed in its term.
#[derive(Default)]
struct Reign {
    term: u64,
    unsynced: Option<Unsynced>,
    /// Since when no majority has answered within a lease.
    late_since: Option<Instant>,
}

/// An entry that is not on the leader's disk yet.
#[derive(Clone, Copy)]
struct Unsynced {
    index: u64,
    appended: Instant,
    committed: Option<Instant>,
}

/// Runs until the node stops.
pub(crate) async fn run(node: Node, raft: RaftHandle) {
    let (mut reign, mut left_slow_links) = (Reign::default(), None::<Instant>);
    loop {
        sleep(CHECK_INTERVAL).await;
        let status = node.status();
        if !status.leads() || status.is_sole_voter && node.resigned(status.term).is_none() {
            continue;
        }
        if reign.term != status.term {
            reign = Reign {
                term: status.term,
                ..Reign::default()
            };
        }
        if let Some(at) = node.resigned(status.term) {
            if at.elapsed() >= node.leader_change_timeout() {
                step_down(&node, &raft, status.term, "no voter has taken over").await;
            }
        } else if (reign.disk_is_behind(&node, &status) || node.sync_times().disk_full)
            && hand_over(&node, "the disk of the log is full, or much slower than the others").await
        {
            reign.late_since = None;
        } else if !reign.majority_is_late(&node, &raft).await {
            left_slow_links = left_slow_links.filter(|_| reign.late_since.is_some());
        } else if node.live_leader().is_some() {
            if left_slow_links.is_none_or(|at| at.elapsed() >= SLOW_LINKS_PAUSE)
                && hand_over(&node, "the links to a majority are slow").await
            {
                left_slow_links = Some(Instant::now());
            }
        } else if reaches_a_voter(&node) {
            step_down(&node, &raft, status.term, "no majority responds").await;
        }
    }
}

impl Reign {
    fn disk_is_behind(&mut self, node: &Node, status: &Status) -> bool {
        let (durable_below, now) = (node.inner.log.durable().borrow().below, Instant::now());
        let newest = status.last_log.map(|index| Unsynced {
            index,
            appended: now,
            committed: None,
        });
        self.unsynced = [self.unsynced, newest]
            .into_iter()
            .flatten()
            .find(|entry| entry.index >= durable_below);
        let is_committed = |entry: &&mut Unsynced| status.committed.is_some_and(|at| at.index >= entry.index);
        self.unsynced.as_mut().filter(is_committed).is_some_and(|entry| {
            let committed = *entry.committed.get_or_insert(now);
            patience::is_left_behind(committed - entry.appended, now - committed)
        })
    }

    /// Whether no majority has answered within a lease for longer than a stall lasts. Answers to heartbeats wait for the
    /// members' disks, which a new leader would not mend. So a request that needs no disk decides.
    async fn majority_is_late(&mut self, node: &Node, raft: &RaftHandle) -> bool {
        let timing = node.settings().timing();
        let (acknowledged, membership) = {
            let metrics = raft.metrics();
            let now = metrics.borrow_watched();
            (now.last_quorum_acked, now.membership_config.clone())
        };
        let (asked, timely) = (
            Instant::now(),
            node.lease() + Duration::from_millis(timing.heartbeat_ms),
        );
        if acknowledged.is_some_and(|at| at.elapsed() <= timely) {
            self.late_since = None;
            return false;
        }
        let (me, voters) = (node.me().id, membership.voter_ids().collect::<BTreeSet<_>>());
        let probes = membership
            .nodes()
            .filter(|(id, _)| voters.contains(id))
            .map(async |(id, member)| {
                if Some(member.id) != me {
                    let mut client = node.pool()?.channel(member, Traffic::Control).client();
                    timeout(node.lease(), client.identify(IdentifyRequest {}))
                        .await
                        .ok()?
                        .ok()?;
                }
                Some(*id)
            });
        let answered: BTreeSet<u64> = join_all(probes).await.into_iter().flatten().collect();
        let is_majority = |set: &BTreeSet<u64>| 2 * set.intersection(&answered).count() > set.len();
        let is_late = !membership.get_joint_config().iter().all(is_majority);
        self.late_since = is_late.then(|| self.late_since.unwrap_or(asked));
        self.late_since
            .is_some_and(|since| since.elapsed() >= patience::silence(timing))
    }
}

/// A leader that no voter hears blocks no election. It stays, and reports the lost quorum.
fn reaches_a_voter(node: &Node) -> bool {
    let (status, voters) = (node.status(), node.voters());
    let mut live = status.live(patience::silence(node.settings().timing()));
    live.any(|id| Some(id) != status.id && voters.contains(&id))
}

/// Returns whether a voter was fit to be asked.
async fn hand_over(node: &Node, reason: &str) -> bool {
    if node.successors(&node.status()).is_empty() {
        return false;
    }
    tracing::warn!(reason, "transferring leadership");
    if let Err(error) = node.hand_over([].into()).await {
        tracing::warn!(%error, "cannot confirm the leadership transfer");
    }
    true
}

/// Ends the leadership in `term`. openraft has no call for that, so this controller votes for the unused id 0 in the next term.
async fn step_down(node: &Node, raft: &RaftHandle, term: u64, reason: &str) {
    tracing::warn!(term, reason, "stepping down");
    let request = VoteRequest {
        vote: Vote::new(term.saturating_add(1), 0),
        last_log_id: Some(LogId::new_term_index(term, u64::MAX)),
        leadership_transfer_from: Some(Vote::new_committed(term, *raft.node_id())),
    };
    // If this fails, the next check tries again.
    let _ = timeout(node.leader_change_timeout(), raft.vote(request)).await;
}
