//! The server side of the peer protocol. A message reaches openraft only after [`crate::peers::identity`] has accepted
//! its sender.
//!
//! `proto/peer.proto` defines the calls. A vote counts as committed if it is that of an elected leader.
//!
//! Terms: blank in `raft/node/mod.rs`; incarnation in `storage/directory/format.rs`.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::call_back::{CallBacks, VoteCandidate};
use super::snapshot_pieces;
use super::snapshot_pieces::IncomingSnapshot;
use crate::elections::limits::VOTE_TIMEOUT;
use crate::log::bounds::TermAndIndexBounds;
use crate::network::convert;
use crate::network::convert::MalformedMessage;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::peers::identity::PeerRejected;
use crate::types::{TypeConfig, Vote};
use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::peer::raft_peer_server::RaftPeer;
use pilothouse_proto::peer::{
    AppendRequest, AppendResponse, EnlistRequest, EnlistResponse, Header, IdentifyRequest, IdentifyResponse, Party,
    SnapshotPieceRequest, SnapshotPieceResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};

/// An append stream is closed when it is idle for this long. The leader opens another one when it needs it.
const APPEND_IDLE_MS_MAX: u64 = 60_000;

/// The other end of a connection to the peer port. Each request gets this as an extension.
#[derive(Debug, Clone)]
pub struct Accepted {
    /// The identity that the peer has proved; `Plain` without TLS.
    pub caller: Caller,
    pub source: Option<IpAddr>,
}

pub struct PeerService {
    node: Node,
    call_backs: CallBacks,
    /// The snapshot that is arriving through `SnapshotPiece`.
    incoming: IncomingSnapshot,
}

impl PeerService {
    pub(crate) fn new(node: Node) -> Self {
        let incoming = IncomingSnapshot::default();
        node.spawn(
            "partial snapshots",
            snapshot_pieces::remove_abandoned(Arc::clone(&incoming)),
        );
        Self {
            node,
            call_backs: CallBacks::default(),
            incoming,
        }
    }

    /// Checks the sender of a request and its vote. Returns openraft's handle, the vote, and the highest term and index
    /// that the rest of the request may contain.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    fn admitted(
        &self,
        caller: &Caller,
        header: Option<&Header>,
        vote: Option<&pilothouse_proto::store::Vote>,
    ) -> Result<(RaftHandle, Vote, TermAndIndexBounds), Status> {
        self.admitted_vote(self.node.admit(caller, header)?, vote)
    }

    /// The part of `admitted` that follows the check of the sender.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    fn admitted_vote(
        &self,
        sender: ControllerId,
        vote: Option<&pilothouse_proto::store::Vote>,
    ) -> Result<(RaftHandle, Vote, TermAndIndexBounds), Status> {
        let bounds = self.node.inner.log.advance_bounds(vote);
        let vote = convert::parse_vote(vote, &bounds)?;
        check_own_vote(sender.get(), &vote)?;
        // The sender is evidently up, so requests to it need not wait for the end of a backoff.
        if let Some(pool) = self.node.pool() {
            pool.reset_backoff(sender);
        }
        Ok((self.running()?, vote, bounds))
    }

    /// Checks a request for a vote or a pre-vote, and calls its candidate back if that may be a copy.
    async fn admitted_candidate(
        &self,
        request: Request<VoteRequest>,
    ) -> Result<(RaftHandle, openraft::raft::VoteRequest<TypeConfig>), Status> {
        let source = request
            .extensions()
            .get::<Accepted>()
            .and_then(|accepted| accepted.source);
        let refuse = |rejection| self.node.refuse(rejection, source);
        let (caller, message) = split(request);
        let sender = self
            .node
            .check_sender(&caller, message.header.as_ref())
            .map_err(refuse)?;
        if let Some(candidate) = VoteCandidate::of(&message).map_err(refuse)? {
            self.call_backs.confirm(&self.node, &candidate).await.map_err(refuse)?;
        }
        let (raft, _, bounds) = self.admitted_vote(sender, message.vote.as_ref())?;
        let request = convert::parse_vote_request(&message, self.node.inner.log.vote(), &bounds)?;
        // If the leader has been silent for the configured lease, openraft's own longer lease must not block the vote.
        self.node.inner.end_lapsed_lease(&raft).await;
        Ok((raft, request))
    }

    /// openraft's handle. A blank controller returns an error with its incarnation, so that the leader's log
    /// distinguishes a wiped data directory from a wrong address.
    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    fn running(&self) -> Result<RaftHandle, Status> {
        if self.node.lost_file().is_some() {
            return Err(Status::unavailable("its data directory was deleted or replaced"));
        }
        let incarnation = self.node.me().incarnation;
        self.node
            .running()
            .map_err(|_| PeerRejected::Blank { incarnation }.into())
    }
}

/// Splits a request into the caller that the transport verified, and the message.
fn split<T>(request: Request<T>) -> (Caller, T) {
    // The accept loop always sets a caller. If it did not, the request would count as unauthenticated.
    let caller = request
        .extensions()
        .get::<Caller>()
        .cloned()
        .unwrap_or(Caller::Anonymous);
    (caller, request.into_inner())
}

/// Checks that the sender of a vote is its candidate.
#[allow(clippy::result_large_err, reason = "tonic's error type")]
fn check_own_vote(sender: u64, vote: &Vote) -> Result<(), Status> {
    if vote.leader_id.voted_for == sender {
        return Ok(());
    }
    let candidate = vote.leader_id.voted_for;
    Err(Status::permission_denied(format!(
        "controller {sender} sent the vote of controller {candidate}"
    )))
}

#[tonic::async_trait]
impl RaftPeer for PeerService {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<AppendResponse, Status>> + Send>>;

    async fn identify(&self, _: Request<IdentifyRequest>) -> Result<Response<IdentifyResponse>, Status> {
        Ok(Response::new(self.node.record().to_wire()))
    }

    async fn enlist(&self, request: Request<EnlistRequest>) -> Result<Response<EnlistResponse>, Status> {
        let (caller, message) = split(request);
        self.node.accept_enlistment(&caller, &message).await?;
        Ok(Response::new(EnlistResponse {}))
    }

    async fn append(&self, request: Request<Streaming<AppendRequest>>) -> Result<Response<Self::AppendStream>, Status> {
        let raft = self.running()?;
        let refusal = Arc::new(OnceLock::new());
        let (caller, messages) = split(request);
        let input = Input {
            node: self.node.clone(),
            caller,
            messages,
            refusal: Arc::clone(&refusal),
            sender: Party::default(),
        };
        let requests = futures::stream::unfold(Some(input), |input| async { input?.next().await });
        let node = self.node.clone();
        // Only the first response of the stream identifies this controller.
        let mut from = Some(node.party());
        let answers = raft.stream_append(requests).map(move |answer| match answer {
            Ok(result) => {
                // Unless this controller has a higher vote, the sender is its leader. Recording the contact postpones
                // the next election.
                if !matches!(result, Err(AppendError::HigherVote(_))) {
                    node.inner.contact.heard();
                }
                let time_ms = node.clocks().shown_ms();
                Ok(AppendResponse {
                    time_ms,
                    ..convert::append_result(&result, from.take())
                })
            }
            Err(fatal) => Err(Status::unavailable(fatal.to_string())),
        });
        // A rejection is sent after the responses to all earlier messages; then the stream ends.
        let refused =
            futures::stream::once(async move { refusal.get().cloned().map(Err) }).filter_map(std::future::ready);
        Ok(Response::new(Box::pin(answers.chain(refused))))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        let (raft, request) = self.admitted_candidate(request).await?;
        let answer = await_answer(raft.vote(request)).await?;
        Ok(Response::new(convert::vote_response(&answer, self.node.party())))
    }

    async fn pre_vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        let (raft, request) = self.admitted_candidate(request).await?;
        let candidate = request.vote.leader_id.voted_for;
        let last_log = request.last_log_id;
        let mut answer = await_answer(raft.pre_vote(request)).await?;
        // `try_back` may still refuse a pre-vote that Raft grants, and remembers the candidate that it accepts. It runs
        // only now, because the request may have waited while a vote was saved.
        if answer.vote_granted {
            let seen = self.node.inner.seen(answer.vote);
            let mut candidacy = self.node.inner.candidacy.lock();
            answer.vote_granted = candidacy.try_back(&seen, Instant::now(), candidate, last_log > answer.last_log_id);
        }
        Ok(Response::new(convert::vote_response(&answer, self.node.party())))
    }

    async fn snapshot_piece(
        &self,
        request: Request<SnapshotPieceRequest>,
    ) -> Result<Response<SnapshotPieceResponse>, Status> {
        let (caller, piece) = split(request);
        let (raft, vote, _) = self.admitted(&caller, piece.header.as_ref(), piece.vote.as_ref())?;
        Ok(Response::new(
            snapshot_pieces::receive(&self.node, &raft, &self.incoming, vote, piece).await?,
        ))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let (caller, message) = split(request);
        let (raft, _, bounds) = self.admitted(&caller, message.header.as_ref(), message.from.as_ref())?;
        let answer = await_answer(raft.handle_transfer_leader(convert::parse_transfer(&message, &bounds)?)).await?;
        Ok(Response::new(convert::transfer_response(&answer, self.node.party())))
    }
}

/// The messages of an append stream, as openraft's input. Ends with the first message that is rejected or malformed.
struct Input {
    node: Node,
    caller: Caller,
    messages: Streaming<AppendRequest>,
    /// Receives the reason why the stream has ended, which is sent to the leader.
    refusal: Arc<OnceLock<Status>>,
    /// Sender of the previous message. Only the first message of a stream has the sender's earlier boot ids.
    sender: Party,
}

impl Input {
    /// Returns the next request with the state for the next call; `None` ends the stream. If the leader's side of the
    /// stream ends or breaks, the election task is notified, because the leader may have crashed.
    async fn next(mut self) -> Option<(AppendEntriesRequest<TypeConfig>, Option<Self>)> {
        let idle = Duration::from_millis(APPEND_IDLE_MS_MAX);
        let message = tokio::time::timeout(idle, self.messages.message()).await.ok()?;
        let parsed = match message {
            Ok(Some(message)) => self.parse(message),
            Ok(None) => {
                self.node.inner.contact.lose();
                return None;
            }
            Err(status) => {
                self.node.inner.contact.lose();
                Err(status)
            }
        };
        match parsed {
            Ok(request) => Some((request, Some(self))),
            Err(status) => {
                let _ = self.refusal.set(status);
                None
            }
        }
    }

    #[allow(clippy::result_large_err, reason = "tonic's error type")]
    fn parse(&mut self, mut message: AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        // `admit` needs the ids of the sender's earlier starts, to detect an older copy of its data directory. Later
        // messages of a stream omit those ids, so they are restored from the previous message.
        if let Some(sender) = sender_of(&mut message)
            && sender.earlier_boots.is_empty()
            && sender.boot == self.sender.boot
        {
            sender.earlier_boots = std::mem::take(&mut self.sender.earlier_boots);
        }
        let admitted = self.node.admit(&self.caller, message.header.as_ref());
        let sender = admitted.inspect_err(|_| self.node.note_rejected_leader(&message))?;
        self.sender = sender_of(&mut message).map(std::mem::take).unwrap_or_default();
        let bounds = self.node.inner.log.advance_bounds(message.vote.as_ref());
        let vote = convert::parse_vote(message.vote.as_ref(), &bounds)?;
        check_own_vote(sender.get(), &vote)?;
        self.node.clocks().record_request(sender, message.leader_time_ms);
        let request = convert::parse_append(&message, &bounds);
        if let Err(newer @ MalformedMessage::NewerLevel { .. }) = &request {
            self.node.report_outdated(&vote, newer.to_string());
        }
        let request = request?;
        self.node.check_history(sender, &request)?;
        // The contact with a current leader is recorded before openraft handles the message, which may wait for the
        // disk.
        if vote.committed && Some(vote) >= self.node.inner.log.vote() {
            self.node.inner.contact.received(vote);
        }
        Ok(request)
    }
}

fn sender_of(message: &mut AppendRequest) -> Option<&mut Party> {
    message.header.as_mut()?.sender.as_mut()
}

async fn await_answer<T, E: std::fmt::Display>(response: impl Future<Output = Result<T, E>>) -> Result<T, Status> {
    match tokio::time::timeout(VOTE_TIMEOUT, response).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "Raft did not answer within {VOTE_TIMEOUT:?}"
        ))),
    }
}
