//! [`Status`]: Raft's condition in domain types, for `cluster status`, metrics and health checks.
//!
//! The routers' list does not depend on this status. It follows only from the applied membership, see `Node::lists`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::codec::position;
use crate::peers::links::Links;
use crate::types::{TypeConfig, Vote};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::CAUGHT_UP_LAG_ENTRIES_MAX;
use pilothouse_domain::state::LogPosition;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum RaftRole {
    /// Belongs to no cluster yet: Raft does not run.
    #[default]
    Blank,
    /// Receives the log, but has no vote.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    Candidate,
    Leader,
    Stopped,
}

impl RaftRole {
    /// Stable name, part of the JSON output: never change one.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What the leader knows about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberProgress {
    /// Last entry known to be on the member's disk.
    pub matched: Option<LogPosition>,
    /// When the member last responded.
    pub contact: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// Id of this controller; `None` while it is blank.
    pub id: Option<ControllerId>,
    pub leader: Option<ControllerId>,
    pub term: u64,
    pub role: RaftRole,
    /// Index of the last entry in this controller's log.
    pub last_log: Option<u64>,
    pub committed: Option<LogPosition>,
    pub applied: Option<LogPosition>,
    /// Last entry in the newest snapshot.
    pub snapshot: Option<LogPosition>,
    /// Last purged entry: the log begins after it.
    pub purged: Option<LogPosition>,
    /// On a leader: progress of each member, including itself.
    pub members: BTreeMap<ControllerId, MemberProgress>,
    /// On a follower or learner: when it last heard from a leader. On a leader: when a majority last responded.
    pub leader_contact: Option<Instant>,
    /// Whether this controller is the only voter of the cluster.
    pub is_sole_voter: bool,
}

impl Status {
    pub fn leads(&self) -> bool {
        self.role == RaftRole::Leader
    }

    /// Time since this controller last heard from a leader, or as a leader from a majority. `None` if it never has
    /// since its start.
    pub fn leader_contact_age(&self) -> Option<Duration> {
        // A sole voter needs no response.
        if self.leads() && self.is_sole_voter {
            return Some(Duration::ZERO);
        }
        self.leader_contact.map(|at| at.elapsed())
    }

    /// Whether this controller leads, but no majority has responded to it yet.
    pub fn leads_without_answers(&self) -> bool {
        self.leads() && self.leader_contact_age().is_none()
    }

    /// How many entries a member lags behind this leader; `None` if this controller does not lead, or does not know.
    pub fn lag_entries(&self, member: ControllerId) -> Option<u64> {
        let matched = self.members.get(&member)?.matched?;
        Some(self.last_log?.saturating_sub(matched.index))
    }

    /// Members that responded to this leader within `timeout`, including itself. Empty on a follower or learner.
    pub fn live(&self, timeout: Duration) -> impl Iterator<Item = ControllerId> {
        self.members.iter().filter_map(move |(id, progress)| {
            let has_responded = progress.contact.is_some_and(|at| at.elapsed() <= timeout);
            (Some(*id) == self.id || has_responded).then_some(*id)
        })
    }

    /// Live members that can confirm the next entry quickly, because they lack only a few entries.
    pub fn caught_up(&self, timeout: Duration) -> impl Iterator<Item = ControllerId> {
        self.live(timeout).filter(move |id| {
            let is_near = self
                .lag_entries(*id)
                .is_some_and(|lag| lag <= CAUGHT_UP_LAG_ENTRIES_MAX);
            Some(*id) == self.id || is_near
        })
    }

    /// Records that Raft has stopped while the process goes on, which happens when the log's files are lost.
    pub(crate) fn withdraw(&mut self) {
        self.role = RaftRole::Stopped;
        self.leader = None;
        // A former leader may have no contact with a leader on record, but it took part in the cluster until now.
        self.leader_contact.get_or_insert_with(Instant::now);
        self.members.clear();
    }

    /// Converts openraft's metrics.
    pub(crate) fn new(metrics: &RaftMetrics<TypeConfig>, contact: &LeaderContact, links: &Links) -> Self {
        let mut status = Self {
            id: ControllerId::new(metrics.id),
            leader: metrics.current_leader.and_then(ControllerId::new),
            term: metrics.current_term,
            role: role(metrics.state),
            last_log: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(position),
            applied: metrics.last_applied.as_ref().map(position),
            snapshot: metrics.snapshot.as_ref().map(position),
            purged: metrics.purged.as_ref().map(position),
            members: BTreeMap::new(),
            leader_contact: contact.at(),
            is_sole_voter: metrics.membership_config.voter_ids().eq([metrics.id]),
        };
        // openraft's metrics stand still while it saves a vote. If a leader's message has brought a newer vote, the
        // status shows that leader already, so that requests find it without waiting for this controller's disk.
        if let Some(vote) = contact.vote().filter(|vote| *vote > metrics.vote) {
            status.leader = ControllerId::new(vote.leader_id.voted_for);
            status.term = vote.leader_id.term;
            if matches!(status.role, RaftRole::Leader | RaftRole::Candidate) {
                status.role = RaftRole::Follower;
            }
        } else if status.leads() {
            status.members = progress(metrics, links);
            // The contact stays `None` until a majority has acknowledged this leader for the first time.
            status.leader_contact = metrics.last_quorum_acked.and_then(|_| status.majority_contact(metrics));
        }
        status
    }

    /// When a majority of each set of voters had last responded to this leader.
    fn majority_contact(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<Instant> {
        let voter_sets = metrics.membership_config.get_joint_config();
        voter_sets
            .iter()
            .map(|voters| self.contact_with_majority_of(voters))
            .min()?
    }

    fn contact_with_majority_of(&self, voters: &BTreeSet<u64>) -> Option<Instant> {
        let mut contacts: Vec<_> = voters.iter().map(|id| self.contact_with(*id)).collect();
        contacts.sort_unstable();
        // The voters from this place on are a majority, and none of them has an older contact.
        let place = contacts.len().checked_sub(1)? / 2;
        contacts[place]
    }

    fn contact_with(&self, voter: u64) -> Option<Instant> {
        let id = ControllerId::new(voter);
        if id == self.id {
            return Some(Instant::now());
        }
        self.members.get(&id?)?.contact
    }
}

/// openraft wraps its instants in a type that only reveals the elapsed time.
fn instant(at: &openraft::metrics::SerdeInstant<openraft::TokioInstant>) -> Instant {
    Instant::now().checked_sub(at.elapsed()).unwrap_or_else(Instant::now)
}

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Learner => RaftRole::Learner,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Leader => RaftRole::Leader,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}

fn progress(metrics: &RaftMetrics<TypeConfig>, links: &Links) -> BTreeMap<ControllerId, MemberProgress> {
    let Some(replication) = &metrics.replication else {
        return BTreeMap::new();
    };
    let mut members = BTreeMap::new();
    for (id, matched) in replication {
        let Some(id) = ControllerId::new(*id) else { continue };
        let matched = matched.as_ref().map(position);
        let contact = last_response(metrics, links, id);
        members.insert(id, MemberProgress { matched, contact });
    }
    members
}

/// When a member last responded to this leader. openraft only knows when the answered request was sent, and on a slow
/// link the response arrives much later. So the time that `links` has recorded counts if it is later.
fn last_response(metrics: &RaftMetrics<TypeConfig>, links: &Links, member: ControllerId) -> Option<Instant> {
    let sent = instant(metrics.heartbeat.as_ref()?.get(&member.get())?.as_ref()?);
    Some(sent).max(links.answered(member))
}

/// When a leader last sent a message to this controller, which openraft's metrics do not include. The peer port records
/// the messages, and the tasks for the status and for elections read them.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    at: Mutex<Option<Instant>>,
    /// The vote in the last message that was passed to `received`.
    vote: Mutex<Option<Vote>>,
    heard: Notify,
    lost: Notify,
}

impl LeaderContact {
    /// Records contact with a leader at this moment, and wakes the callers of `next`.
    pub(crate) fn heard(&self) {
        *self.at.lock() = Some(Instant::now());
        self.heard.notify_waiters();
    }

    /// Notes a message from the leader with this vote, which openraft has yet to process.
    pub(crate) fn received(&self, vote: Vote) {
        *self.vote.lock() = Some(vote);
        self.heard();
    }

    fn vote(&self) -> Option<Vote> {
        *self.vote.lock()
    }

    pub(crate) fn at(&self) -> Option<Instant> {
        *self.at.lock()
    }

    /// Notes that the connection over which a leader sent its messages has ended.
    pub(crate) fn lose(&self) {
        self.lost.notify_one();
    }

    /// Waits until the connection to a leader ends.
    pub(crate) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Waits for the next message of a leader.
    pub(crate) async fn next(&self) {
        self.heard.notified().await;
    }
}
