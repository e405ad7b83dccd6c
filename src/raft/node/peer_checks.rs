//! Checks that a peer is the member that it claims to be, and that a leader's log agrees with what is committed here.
//!
//! A *start* is one run of a controller on its data directory, with a number and a boot id. Each peer message with a
//! header names the start of its sender, which reveals a member that runs on an older copy of that directory.
//! `peers::tracker` compares the starts.

use std::net::IpAddr;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;
use tonic::Status;

use super::Node;
use crate::network::peer_record::PeerRecord;
use crate::peers::identity;
use crate::peers::identity::{MembershipView, PeerRejected};
use crate::peers::links::timing_from_wire;
use crate::peers::tracker::RejectedMember;
use crate::types::TypeConfig;
use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::peer::{AppendRequest, Header, Party};

/// Another process that runs as this controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Twin {
    /// It started from a copy that was made while this process ran.
    Copy,
    /// This process runs on the copy.
    Original,
}

impl Node {
    /// Checks that a peer message is meant for this controller, and that its sender is the member that it claims to be.
    /// Returns the sender's id, and records the timing settings in the header. A rejection is logged.
    ///
    /// `caller` is the identity that the connection has proved. Handlers of requests between members call this first.
    /// `Identify` has no header, and `Enlist` has its own checks.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    pub fn admit(&self, caller: &Caller, header: Option<&Header>) -> Result<ControllerId, Status> {
        self.check_sender(caller, header)
            .map_err(|rejection| self.refuse(rejection, None))
    }

    /// Logs a rejection, and returns it for the sender. `source` is the IP address that the request came from, by which
    /// operators find a copy.
    pub(crate) fn refuse(&self, rejection: PeerRejected, source: Option<IpAddr>) -> Status {
        if let PeerRejected::OlderCopy { id } | PeerRejected::SecondProcess { id } = rejection
            && let Some(source) = source
        {
            self.inner.peers.note_rejected_host(id, source);
        }
        self.inner.peers.log_rejection(&rejection);
        rejection.into()
    }

    /// [`Node::admit`], without the log line.
    pub(crate) fn check_sender(&self, caller: &Caller, header: Option<&Header>) -> Result<ControllerId, PeerRejected> {
        let me = self.me();
        let live_leader = self.live_leader();
        // `announced` is the sender's latest start that the log records, and `start` is the one that the header claims.
        let (id, announced) = self.read(|state| {
            let sender = identity::admit(&me, MembershipView::new(state, live_leader), caller, header)?;
            Ok::<_, PeerRejected>((sender.id, state.started(sender.id)))
        })?;
        let start = identity::start_of(header.and_then(|header| header.sender.as_ref()))?;
        self.inner
            .peers
            .check_request(id, start.as_ref(), announced, Instant::now())?;
        let timing = header.and_then(|header| header.timing.as_ref());
        self.links().record_timing(id, timing_from_wire(timing));
        Ok(id)
    }

    /// Members whose messages are rejected because they run on an older copy of their data directory, or lost
    /// entries that they had acknowledged.
    pub fn rejected_members(&self) -> Vec<RejectedMember> {
        self.inner.peers.rejected(Instant::now())
    }

    /// How long ago a member last answered at its address; `None` if it never has. Every controller asks each member
    /// every few seconds.
    pub fn silence_of(&self, member: ControllerId) -> Option<Duration> {
        Some(self.inner.peers.last_response(member)?.elapsed())
    }

    /// Whether a record is that of another process on this controller's data directory, or on a copy of it.
    pub fn twin_in(&self, record: &PeerRecord) -> Option<Twin> {
        let own = self.inner.peers.own();
        let other = record.start.as_ref()?;
        if record.incarnation != self.me().incarnation || other.start == own.start {
            None
        } else if other.earlier.contains(&own.start.boot) {
            Some(Twin::Copy)
        } else {
            Some(Twin::Original)
        }
    }

    /// Returns a leader whose log contradicts entries that are committed here. It is unknown which of the two logs is
    /// right.
    pub fn conflicting_leader(&self) -> Option<ControllerId> {
        self.inner.peers.conflicting_leader(Instant::now())
    }

    /// This controller as the sender of a response.
    pub(crate) fn party(&self) -> Party {
        self.me().party(self.inner.peers.own())
    }

    /// Rejects entries that contradict what is committed here. openraft does not compare them, and would continue as if
    /// they were equal. Checking the last comparable entry is enough: logs that agree there also agree before it.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    pub(crate) fn check_history(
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
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        let positions = request.prev_log_id.iter().chain(entries);
        let Some(last) = positions.take_while(|at| Some(at.index) <= committed).last() else {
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
        self.inner.peers.log_rejection(&rejection);
        Err(rejection.into())
    }

    /// Called after `admit` has rejected log entries or a heartbeat. If the sender was rejected as an older copy and
    /// leads all the same, a majority has lost the same entries. `conflicting_leader` then returns the sender.
    pub(crate) fn note_rejected_leader(&self, message: &AppendRequest) {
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
