//! Asks each member who it is, and opens the connections that an election needs.
//!
//! Every controller runs this task, whether it leads or not. The responses reveal a *stranger*, which is a controller
//! of another cluster or of none at a member's address. They also show which run of the member is the valid one, so
//! that a process on a copy of its data directory can be rejected.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::network::peer_channel::{ChannelKind, ChannelPool};
use crate::network::peer_record::PeerRecord;
use crate::peers::links::{Links, Stranger};
use crate::peers::tracker::PeerTracker;
use crate::state::machine::AppliedState;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::starts::Start;

/// How often each member is identified. Shorter than the delay before an outdated copy is reported, because the report
/// says whether the original still runs.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(2);
/// Longest time to wait for its response.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// In a cluster with more voters, no connection is opened in advance. Each voter takes four connections of a peer port,
/// which allows 32 if the process has only 512 descriptors.
const CONNECTED_VOTERS_MAX: usize = 7;

/// One run of a member. A restart needs new connections.
#[derive(PartialEq)]
struct Process {
    member: ControllerId,
    /// This is `None` for a build that does not count its starts.
    start: Option<Start>,
}

/// The task that identifies the members. Raft's own messages are not enough for that, because followers contact each
/// other only for elections.
pub(super) struct MemberChecks {
    /// The id of this controller.
    pub(super) id: ControllerId,
    pub(super) cluster: Option<ClusterId>,
    pub(super) links: Arc<Links>,
    pub(super) peers: Arc<PeerTracker>,
    pub(super) applied: Arc<AppliedState>,
    pub(super) pool: Arc<ChannelPool>,
}

impl MemberChecks {
    /// Identifies all other members until the node stops.
    pub(super) async fn run(self) {
        let mut connected = Vec::new();
        loop {
            let others = self.others();
            let checked = join_all(others.iter().map(|member| self.check_member(member, &connected))).await;
            connected = checked.into_iter().flatten().collect();
            tokio::time::sleep(IDENTIFY_INTERVAL).await;
        }
    }

    /// Identifies a member, and connects to its process unless that process is among `connected`. Returns the process
    /// if this controller has its connections for an election now.
    async fn check_member(&self, member: &Member, connected: &[Process]) -> Option<Process> {
        let process = self.identify(member).await?;
        if !self.may_elect_with(member.id) {
            return None;
        }
        let is_connected = connected.contains(&process) || self.connect(member).await;
        is_connected.then_some(process)
    }

    /// The other members; empty if this controller was removed.
    fn others(&self) -> Vec<Member> {
        self.applied.read(|state| match &state.membership {
            Some(applied) if applied.membership.member(self.id).is_some() => {
                let others = applied.membership.members().filter(|member| member.id != self.id);
                others.cloned().collect()
            }
            _ => Vec::new(),
        })
    }

    /// Returns the member's process, or `None` if the member does not respond at its address.
    async fn identify(&self, member: &Member) -> Option<Process> {
        // Only a request from before the question can be compared with the answer.
        let claim = self.peers.take_claim(member.id);
        let record = self.pool.identify(member, ChannelKind::Relay, IDENTIFY_TIMEOUT).await;
        let stranger = record.as_ref().and_then(|record| self.stranger_in(record));
        self.links.record_stranger(member.id, stranger);
        let record = record?;
        // `confirm` rejects another controller, a replaced data directory and an older copy of it. If it accepts
        // the record, it also notes the member's run as the valid one.
        if !self.pool.confirm(member, &record) {
            return None;
        }
        if let Some((claim, answer)) = claim.zip(record.claim()) {
            self.peers.compare(member.id, &claim, &answer, Instant::now());
        }
        Some(Process {
            member: member.id,
            start: record.start.map(|lineage| lineage.start),
        })
    }

    fn stranger_in(&self, record: &PeerRecord) -> Option<Stranger> {
        match record.cluster {
            None => Some(Stranger::Blank),
            Some((cluster, _)) if Some(cluster) == self.cluster => None,
            Some((cluster, _)) => Some(Stranger::OfCluster(cluster)),
        }
    }

    /// Whether this controller and the other one are voters of a cluster of the usual size.
    fn may_elect_with(&self, other: ControllerId) -> bool {
        let voters = self.applied.voters();
        voters.len() <= CONNECTED_VOTERS_MAX && voters.contains(&other) && voters.contains(&self.id)
    }

    /// Opens the connections that a change of the leader needs. Otherwise writes would wait for two handshakes in a
    /// row: one for the votes, and one for the first entry.
    async fn connect(&self, member: &Member) -> bool {
        let kinds = [ChannelKind::Control, ChannelKind::Heartbeat, ChannelKind::Replication];
        // Each kind of traffic has a channel of its own, which connects on first use. The requests are sent for that
        // effect.
        let requests = kinds.map(|traffic| self.pool.reaches(member, traffic, IDENTIFY_TIMEOUT));
        let reached = join_all(requests).await;
        !reached.contains(&false)
    }
}
