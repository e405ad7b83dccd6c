//! Checks that a peer is the member that it claims to be, and that a leader's log agrees with what is committed here.

use std::time::Duration;

use futures::future::join_all;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::identity::{self, MembershipView, PeerRejected};
use super::links::timing_from_wire;
use super::network::peer_channel::Traffic;
use super::node::Node;
use super::peer_record::PeerRecord;
use super::peer_tracker::RejectedMember;
use super::types::TypeConfig;
use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::starts::Start;
use pilothouse_proto::peer::{AppendRequest, Header, IdentifyRequest, Party};

/// How often each member is identified. Shorter than the delay before an outdated copy is reported, because the report
/// says whether the original still runs.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(2);
/// Longest time to wait for its response.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// Most voters that connect in advance: each takes four places of the peer port, which has 32 with 512 descriptors.
const CONNECTED_VOTERS_MAX: usize = 7;

/// Identifies all other members until the node stops. Raft's own messages are not enough, because followers contact
/// each other only for elections.
pub(super) async fn run(node: Node) {
    let mut connected = Vec::new();
    loop {
        let check = async |member: Member| {
            let process = (member.id, identify(&node, &member).await?);
            let is_needed = may_elect_together(&node, member.id);
            (is_needed && (connected.contains(&process) || connect(&node, &member).await)).then_some(process)
        };
        let checked = join_all(others(&node).into_iter().map(check)).await;
        connected = checked.into_iter().flatten().collect();
        tokio::time::sleep(IDENTIFY_INTERVAL).await;
    }
}

/// The other members; empty if this controller was removed.
fn others(node: &Node) -> Vec<Member> {
    let Some(own) = node.me().id else { return Vec::new() };
    node.read(|state| match &state.membership {
        Some(applied) if applied.membership.member(own).is_some() => applied
            .membership
            .members()
            .filter(|member| member.id != own)
            .cloned()
            .collect(),
        _ => Vec::new(),
    })
}

/// Returns the start of the member's process, if its build counts them; `None` if the member does not respond.
async fn identify(node: &Node, member: &Member) -> Option<Option<Start>> {
    let record = ask(node, member, Traffic::Relay).await?;
    if let Err(rejection) = node.check_record(member, &record) {
        node.inner.log_rejection(&rejection);
        node.pool()?.reconnect(member.id);
        return None;
    }
    Some(record.start.map(|lineage| lineage.start))
}

/// Whether this controller and the other one are voters of a cluster of the usual size.
fn may_elect_together(node: &Node, other: ControllerId) -> bool {
    let voters = node.read(|state| Some(state.membership.as_ref()?.membership.voters()));
    let voters = voters.unwrap_or_default();
    voters.len() <= CONNECTED_VOTERS_MAX
        && voters.contains(&other)
        && node.me().id.is_some_and(|me| voters.contains(&me))
}

/// Opens the connections that a change of the leader needs. Otherwise writes would wait for two handshakes in a row: one
/// for the votes, and one for the first entry.
async fn connect(node: &Node, member: &Member) -> bool {
    let kinds = [Traffic::Control, Traffic::Heartbeat, Traffic::Replication];
    let answers = join_all(kinds.map(|traffic| ask(node, member, traffic))).await;
    answers.iter().all(Option::is_some)
}

async fn ask(node: &Node, member: &Member, traffic: Traffic) -> Option<PeerRecord> {
    let mut client = node.pool()?.channel(member, traffic).client();
    let answer = timeout(IDENTIFY_TIMEOUT, client.identify(IdentifyRequest {})).await;
    PeerRecord::from_wire(answer.ok()?.ok()?.into_inner()).ok()
}

impl Node {
    /// Checks that a peer message is meant for this controller, and that its sender is the member that it claims to be.
    /// Every service for controllers calls this first.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    pub fn admit(&self, caller: &Caller, header: Option<&Header>) -> Result<ControllerId, Status> {
        let (me, live_leader) = (self.me(), self.live_leader());
        let admitted = self.read(|state| {
            let sender = identity::admit(&me, MembershipView::new(state, live_leader), caller, header)?;
            Ok::<_, PeerRejected>((sender.id, state.started(sender.id)))
        });
        let checked = admitted.and_then(|(id, announced)| {
            let start = identity::start_of(header.and_then(|header| header.sender.as_ref()))?;
            self.inner
                .peers
                .check_request(id, start.as_ref(), announced, Instant::now())
                .map(|()| id)
        });
        match checked {
            Ok(id) => {
                let timing = header.and_then(|header| header.timing.as_ref());
                self.links().record_timing(id, timing_from_wire(timing));
                Ok(id)
            }
            Err(rejection) => {
                self.inner.log_rejection(&rejection);
                Err(rejection.into())
            }
        }
    }

    /// Members whose messages are rejected because they run on an older copy of their data directory, or lost
    /// entries that they had acknowledged.
    #[must_use]
    pub fn rejected_members(&self) -> Vec<RejectedMember> {
        self.inner.peers.rejected(Instant::now())
    }

    /// A leader whose log contradicts entries that are committed here. It is unknown which of the two is right.
    #[must_use]
    pub fn conflicting_leader(&self) -> Option<ControllerId> {
        self.inner.peers.conflicting_leader(Instant::now())
    }

    /// This controller as the sender of a response.
    pub(super) fn party(&self) -> Party {
        self.me().party(self.inner.peers.own())
    }

    /// Checks the record of the process that responded at a member's address.
    pub(super) fn check_record(&self, member: &Member, record: &PeerRecord) -> Result<(), PeerRejected> {
        let (id, meant, own) = (member.id, member.incarnation, record.incarnation);
        if record.id.is_some_and(|other| other != id) {
            return Err(PeerRejected::WrongResponder { asked: id });
        }
        if own != meant {
            return Err(PeerRejected::WrongIncarnation { id, meant, own });
        }
        let announced = self.read(|state| state.started(member.id));
        self.inner
            .peers
            .check_answer(member.id, record.start.as_ref(), announced, Instant::now())
    }

    /// Rejects entries that contradict what is committed here. openraft does not compare them, and would continue as if
    /// they were equal. Checking the last comparable entry is enough: logs that agree there also agree before it.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    pub(super) fn check_history(
        &self,
        leader: ControllerId,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), Status> {
        let (term, committed) = self.inner.log.progress();
        if request.vote.leader_id.term < term {
            // A deposed leader may still send entries that were never committed. openraft tells it about the newer
            // term.
            return Ok(());
        }
        let comparable = |at: &&super::types::LogId| committed.is_some_and(|committed| at.index <= committed);
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        let Some(last) = request.prev_log_id.iter().chain(entries).take_while(comparable).last() else {
            return Ok(());
        };
        if !self.inner.log.contradicts(last) {
            return Ok(());
        }
        self.inner.peers.set_conflicting_leader(leader, Instant::now());
        let rejection = PeerRejected::DivergentLog {
            leader,
            index: last.index,
        };
        self.inner.log_rejection(&rejection);
        Err(rejection.into())
    }

    /// Called when the sender of log entries was rejected. If it leads all the same, a majority has lost the same
    /// entries.
    pub(super) fn note_rejected_leader(&self, message: &AppendRequest) {
        let sender = message
            .header
            .as_ref()
            .and_then(|header| identity::parse(header.sender.as_ref()));
        let (Some((leader, _)), Some(vote)) = (sender, &message.vote) else {
            return;
        };
        let leads = vote.committed && vote.voted_for == leader.get() && vote.term >= self.status().term;
        if leads && self.inner.peers.is_rejected(leader, Instant::now()) {
            self.inner.peers.set_conflicting_leader(leader, Instant::now());
        }
    }
}
