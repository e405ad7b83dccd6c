//! Raft's timers: heartbeats, elections, and the end of a leader's lease.
//!
//! A controller stands with a pre-vote, which the others reject as long as they hear from a leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{Instant, sleep, sleep_until};

use crate::log::store::LogStore;
use crate::node::inner::{Lease, RaftHandle};
use crate::node::patience;
use crate::node::patience::Situation;
use crate::node::status::LeaderContact;
use crate::state::machine::AppliedState;
use crate::types::Vote;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::Timing;
use pilothouse_storage::Directory;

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

/// The handles of this task.
pub(super) struct Elections {
    pub(super) id: ControllerId,
    pub(super) timing: Timing,
    pub(super) lease: Lease,
    pub(super) contact: Arc<LeaderContact>,
    pub(super) applied: Arc<AppliedState>,
    pub(super) log: LogStore,
    pub(super) directory: Directory,
    pub(super) random: Arc<dyn Fn() -> u32 + Send + Sync>,
}

/// Runs until the node stops.
pub(super) async fn run(own: Elections, raft: RaftHandle) {
    let mut metrics = raft.server_metrics();
    let heartbeat = Duration::from_millis(own.timing.heartbeat_ms);
    let mut timer = Timer::new(&own, own.log.progress().0);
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
            timer = Timer::new(&own, vote.leader_id.term);
            continue;
        }
        let mut due = timer.due(&own, vote);
        if is_sole_voter && state == ServerState::Follower && timer.stood.is_none() {
            due = Instant::now();
        }
        if due > Instant::now() {
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() {
                    return;
                },
                () = own.contact.lost() => timer.broken_after = own.contact.at(),
                () = sleep_until(due) => {}
            }
        } else if own.directory.flusher().sync_times().in_progress.is_some() {
            // The leader waits for this disk before it sends again, and a vote would wait for it too.
            sleep(heartbeat).await;
        } else {
            own.lease.end_if_lapsed(&raft).await;
            if raft.trigger().elect(true).await.is_err() {
                return;
            }
            let attempts = timer.stood.map_or(0, |(_, attempts)| attempts);
            (timer.stood, timer.random) = (Some((Instant::now(), attempts.saturating_add(1))), (own.random)());
        }
    }
}

impl Timer {
    fn new(own: &Elections, led_term: u64) -> Self {
        Self {
            since: Instant::now(),
            led_term,
            broken_after: None,
            stood: None,
            random: (own.random)(),
        }
    }

    /// When to stand, unless a leader is heard or a vote is given before.
    fn due(&mut self, own: &Elections, vote: Vote) -> Instant {
        let (timing, heard, voted) = (own.timing, own.contact.at(), own.log.voted());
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
            let turn = turn(own, vote.leader_id.voted_for);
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
fn turn(own: &Elections, leader: u64) -> u32 {
    let voters = own.applied.voters();
    let earlier = voters.iter().filter(|id| id.get() != leader && **id < own.id).count();
    u32::try_from(earlier).unwrap_or(0)
}
