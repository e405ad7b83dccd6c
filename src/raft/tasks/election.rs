//! Raft's timers: heartbeats, elections, and the end of a leader's lease.
//!
//! A controller stands with a pre-vote, which the others reject as long as they hear from a leader.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{Instant, sleep, sleep_until};

use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::node::patience;
use crate::node::patience::Situation;
use crate::types::Vote;

/// What a controller remembers between two looks at the time.
struct Timer {
    /// When it started, or last led.
    since: Instant,
    /// The last term that had a leader.
    led_term: u64,
    /// The last message of the leader whose connection broke.
    broken_after: Option<Instant>,
    /// When it last stood, and how often since it heard from a leader or voted.
    stood: Option<(Instant, u32)>,
    random: u32,
}

/// Runs until the node stops.
pub(crate) async fn run(node: Node, raft: RaftHandle) {
    let (mut metrics, timing) = (raft.server_metrics(), node.settings().timing());
    let heartbeat = Duration::from_millis(timing.heartbeat_ms);
    let mut timer = Timer::new(&node, node.inner.log.progress().0);
    loop {
        let (state, vote, is_sole_voter) = {
            let now = metrics.borrow_and_update();
            (now.state, now.vote, now.membership_config.voter_ids().eq([now.id]))
        };
        if state == ServerState::Leader {
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
            sleep(heartbeat).await;
            timer = Timer::new(&node, vote.leader_id.term);
            continue;
        }
        let mut due = timer.due(&node, vote);
        if is_sole_voter && state == ServerState::Follower && timer.stood.is_none() {
            due = Instant::now();
        }
        if due > Instant::now() {
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() {
                    return;
                },
                () = node.inner.contact.lost() => timer.broken_after = node.inner.contact.at(),
                () = sleep_until(due) => {}
            }
        } else if node.sync_times().in_progress.is_some() {
            // The leader waits for this disk before it sends again, and a vote would wait for it too.
            sleep(heartbeat).await;
        } else {
            node.end_lapsed_lease(&raft).await;
            if raft.trigger().elect(true).await.is_err() {
                return;
            }
            let attempts = timer.stood.map_or(0, |(_, attempts)| attempts);
            (timer.stood, timer.random) = (Some((Instant::now(), attempts.saturating_add(1))), node.random());
        }
    }
}

impl Timer {
    fn new(node: &Node, led_term: u64) -> Self {
        Self {
            since: Instant::now(),
            led_term,
            broken_after: None,
            stood: None,
            random: node.random(),
        }
    }

    /// When to stand, unless a leader is heard or a vote is given before.
    fn due(&mut self, node: &Node, vote: Vote) -> Instant {
        let (timing, heard, voted) = (
            node.settings().timing(),
            node.inner.contact.at(),
            node.inner.log.voted(),
        );
        let last = heard
            .max(voted.map(|(at, _)| at))
            .map_or(self.since, |at| at.max(self.since));
        self.stood = self.stood.filter(|(at, _)| *at >= last);
        let attempts = self.stood.map_or(0, |(_, attempts)| attempts);
        if vote.committed {
            self.led_term = vote.leader_id.term;
        }
        let situation = if !vote.committed || heard.is_none() {
            Situation::Electing {
                terms: vote.leader_id.term.saturating_sub(self.led_term),
                sync: voted.map_or(Duration::ZERO, |(_, took)| took),
            }
        } else if self.broken_after == heard {
            let turn = turn(node, vote.leader_id.voted_for);
            Situation::Crashed { turn, attempts }
        } else {
            Situation::Following
        };
        let due = last + patience::stands_after(timing, situation, self.random);
        match self.stood {
            Some((at, _)) if due <= at + Duration::from_millis(timing.round_trip_ms_max()) || attempts > 2 => {
                at + patience::election_timeout(timing, self.random)
            }
            _ => due,
        }
    }
}

/// The place of this controller among the voters other than the leader.
fn turn(node: &Node, leader: u64) -> u32 {
    let (me, voters) = (node.me().id, node.voters());
    let earlier = voters.iter().filter(|id| id.get() != leader && Some(**id) < me).count();
    u32::try_from(earlier).unwrap_or(0)
}

impl Node {
    /// Frees this controller to vote if its leader has been silent for the configured lease. openraft's own lease is
    /// longer, and ends early only for a transfer: here one to the id 0, which no controller has.
    pub(crate) async fn end_lapsed_lease(&self, raft: &RaftHandle) {
        let me = self.me().id.map(pilothouse_domain::ids::ControllerId::get);
        let is_of_a_leader = |vote: &Vote| vote.committed && Some(vote.leader_id.voted_for) != me;
        let has_lapsed = self.inner.contact.at().is_none_or(|at| at.elapsed() >= self.lease());
        if let Some(vote) = self.inner.log.vote().filter(is_of_a_leader).filter(|_| has_lapsed) {
            // If Raft has stopped, the caller's next request fails too.
            let _ = raft
                .handle_transfer_leader(TransferLeaderRequest::new(vote, 0, None))
                .await;
        }
    }
}
