//! Converts openraft's requests and responses to the messages of `proto/peer.proto` and back. The functions named
//! `parse_…` read a message, and their counterparts, such as `append`, build one without sending it. A `Party` named
//! `from` identifies the controller that responds.
//!
//! Entries are sent in their encoding in the log. The terms and indexes of parsed votes and log ids are checked against
//! [`TermAndIndexBounds`], and entries against their predecessor and the sender's vote.

use bytes::Bytes;
use openraft::errors::Unreachable;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::codec::{self, CodecError, encode_log_id, position};
use crate::log::bounds;
use crate::log::bounds::{OutOfBounds, TermAndIndexBounds};
use crate::types::{Entry, LogId, TypeConfig, Vote};
use pilothouse_proto::peer::append_response::Kind;
use pilothouse_proto::peer::{self, Header, Party};
use pilothouse_proto::store;
use pilothouse_storage::log::ENTRY_BYTES_MAX;

/// Why a message cannot be parsed. Its stream ends then, because no message may be skipped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MalformedMessage {
    #[error("the message has no {0}")]
    Missing(&'static str),
    #[error("entry {nth} of the message cannot be read: {reason}")]
    Entry { nth: usize, reason: String },
    /// This has the same text as the error when such an entry stops a start.
    #[error("log entry {index} cannot be read: {reason}")]
    NewerLevel { index: u64, reason: String },
    #[error("entry {nth} of the message has {bytes} bytes, the limit is {ENTRY_BYTES_MAX}: the message was rejected")]
    TooLarge { nth: usize, bytes: usize },
    #[error("entry {nth} of the message has index {found}, expected {expected}: the message was rejected")]
    OutOfOrder { nth: usize, found: u64, expected: u64 },
    #[error("entry {nth} of the message has term {found}, after one of term {before}: the message was rejected")]
    OlderTerm { nth: usize, found: u64, before: u64 },
    #[error(transparent)]
    OutOfBounds(#[from] OutOfBounds),
}

impl From<MalformedMessage> for tonic::Status {
    fn from(malformed: MalformedMessage) -> Self {
        Self::invalid_argument(malformed.to_string())
    }
}

/// Largest size of the entries in one append message: with one more entry of the largest size, the message stays below
/// 4 MiB.
pub(crate) const APPEND_BYTES_MAX: usize = 2 * 1024 * 1024;

pub(crate) fn vote(vote: &Vote) -> store::Vote {
    codec::encode_vote(vote)
}

pub(crate) fn parse_vote(vote: Option<&store::Vote>, bounds: &TermAndIndexBounds) -> Result<Vote, MalformedMessage> {
    let vote = vote.map(codec::decode_vote).ok_or(MalformedMessage::Missing("vote"))?;
    bounds.check_term(vote.leader_id.term)?;
    Ok(vote)
}

fn parse_log_id(log_id: &store::LogId, bounds: &TermAndIndexBounds) -> Result<LogId, MalformedMessage> {
    let log_id = codec::decode_log_id(log_id);
    bounds.check_position(position(&log_id))?;
    Ok(log_id)
}

/// Parses a log id in a request. It cannot be newer than the sender's vote, because it is in the sender's own log.
fn parse_own_log_id(
    log_id: Option<&store::LogId>,
    vote: &Vote,
    bounds: &TermAndIndexBounds,
) -> Result<Option<LogId>, MalformedMessage> {
    let Some(log_id) = log_id else { return Ok(None) };
    let log_id = parse_log_id(log_id, bounds)?;
    bounds::check_against_vote(position(&log_id), vote.leader_id.term)?;
    Ok(Some(log_id))
}

/// Converts a request to one message, or to several if its entries exceed `bytes_max`.
pub(crate) fn append(
    request: &AppendEntriesRequest<TypeConfig>,
    header: &Header,
    leader_time_ms: u64,
    bytes_max: usize,
) -> Vec<peer::AppendRequest> {
    let message_after = |prev: Option<LogId>, entries| peer::AppendRequest {
        header: Some(header.clone()),
        vote: Some(vote(&request.vote)),
        prev: prev.as_ref().map(encode_log_id),
        entries,
        commit: request.leader_commit.as_ref().map(encode_log_id),
        leader_time_ms,
    };
    let mut messages = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    // `prev` is the entry before the current batch, and `last` is the newest entry of any batch.
    let mut prev = request.prev_log_id;
    let mut last = request.prev_log_id;
    for entry in &request.entries {
        let encoded = codec::encode_entry(entry);
        if !batch.is_empty() && bytes + encoded.len() > bytes_max.min(APPEND_BYTES_MAX) {
            messages.push(message_after(prev, std::mem::take(&mut batch)));
            prev = last;
            bytes = 0;
        }
        bytes += encoded.len();
        batch.push(encoded);
        last = Some(entry.log_id);
    }
    messages.push(message_after(prev, batch));
    messages
}

pub(crate) fn parse_append(
    message: &peer::AppendRequest,
    bounds: &TermAndIndexBounds,
) -> Result<AppendEntriesRequest<TypeConfig>, MalformedMessage> {
    let vote = parse_vote(message.vote.as_ref(), bounds)?;
    let prev_log_id = parse_own_log_id(message.prev.as_ref(), &vote, bounds)?;
    let leader_commit = parse_own_log_id(message.commit.as_ref(), &vote, bounds)?;
    // Cannot overflow: the index is within its bounds.
    let first = prev_log_id.map_or(0, |prev| prev.index() + 1);
    let mut previous_term = prev_log_id.map_or(0, |prev| position(&prev).term);
    let mut entries = Vec::with_capacity(message.entries.len());
    for (nth, (expected, bytes)) in (first..).zip(&message.entries).enumerate() {
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(MalformedMessage::TooLarge {
                nth,
                bytes: bytes.len(),
            });
        }
        // The bytes are copied, because the message shares its buffer with other messages, which the entry would keep
        // in memory.
        let entry: Entry = codec::decode_entry(Bytes::copy_from_slice(bytes)).map_err(|error| match error {
            CodecError::NewerLevel { .. } => MalformedMessage::NewerLevel {
                index: expected,
                reason: error.to_string(),
            },
            other => MalformedMessage::Entry {
                nth,
                reason: other.to_string(),
            },
        })?;
        let found = entry.log_id.index();
        if found != expected {
            return Err(MalformedMessage::OutOfOrder { nth, found, expected });
        }
        let at = position(&entry.log_id);
        if at.term < previous_term {
            return Err(MalformedMessage::OlderTerm {
                nth,
                found: at.term,
                before: previous_term,
            });
        }
        bounds::check_against_vote(at, vote.leader_id.term)?;
        previous_term = at.term;
        entries.push(entry);
    }
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id,
        entries,
        leader_commit,
    })
}

/// `from` is set only in the first response of a stream.
pub(crate) fn append_result(result: &AppendResult<TypeConfig>, from: Option<Party>) -> peer::AppendResponse {
    let kind = match result {
        Ok(Some(matched)) => Kind::Matched(encode_log_id(matched)),
        Ok(None) => Kind::MatchedNone(peer::Empty {}),
        Err(AppendError::Conflict { log_id: at, .. }) => Kind::Conflict(encode_log_id(at)),
        Err(AppendError::HigherVote(higher)) => Kind::HigherVote(vote(higher)),
    };
    peer::AppendResponse {
        kind: Some(kind),
        from,
        ..peer::AppendResponse::default()
    }
}

pub(crate) fn parse_append_result(
    response: &peer::AppendResponse,
    bounds: &TermAndIndexBounds,
) -> Result<AppendResult<TypeConfig>, MalformedMessage> {
    Ok(match response.kind.as_ref().ok_or(MalformedMessage::Missing("kind"))? {
        Kind::Matched(matched) => Ok(Some(parse_log_id(matched, bounds)?)),
        Kind::MatchedNone(_) => Ok(None),
        Kind::Conflict(at) => Err(AppendError::Conflict {
            log_id: parse_log_id(at, bounds)?,
            hint: None,
        }),
        Kind::HigherVote(higher) => Err(AppendError::HigherVote(parse_vote(Some(higher), bounds)?)),
    })
}

pub(crate) fn vote_request(request: &VoteRequest<TypeConfig>, header: Header) -> peer::VoteRequest {
    peer::VoteRequest {
        header: Some(header),
        vote: Some(vote(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(encode_log_id),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        ..peer::VoteRequest::default()
    }
}

/// Parses a request for a vote. A candidate that stands because the leader has handed over to it sets
/// `leadership_transfer`, so that the lease of that leader does not block the vote.
///
/// The request does not say which leader has transferred its leadership. This function assumes the leader in `own`, the
/// receiver's vote, if the candidate stands for the very next term. So a delayed request cannot end the lease of a
/// later leader.
pub(crate) fn parse_vote_request(
    message: &peer::VoteRequest,
    own: Option<Vote>,
    bounds: &TermAndIndexBounds,
) -> Result<VoteRequest<TypeConfig>, MalformedMessage> {
    let vote = parse_vote(message.vote.as_ref(), bounds)?;
    let mut request = VoteRequest::new(vote, parse_own_log_id(message.last_log_id.as_ref(), &vote, bounds)?);
    if message.leadership_transfer
        && let Some(own) = own
        && own.committed
        && own.leader_id.term.checked_add(1) == Some(vote.leader_id.term)
    {
        request.leadership_transfer_from = Some(own);
    }
    Ok(request)
}

pub(crate) fn vote_response(response: &VoteResponse<TypeConfig>, from: Party) -> peer::VoteResponse {
    peer::VoteResponse {
        vote: Some(vote(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(encode_log_id),
        from: Some(from),
    }
}

pub(crate) fn parse_vote_response(
    message: &peer::VoteResponse,
    bounds: &TermAndIndexBounds,
) -> Result<VoteResponse<TypeConfig>, MalformedMessage> {
    let vote = parse_vote(message.vote.as_ref(), bounds)?;
    let last = message
        .last_log_id
        .as_ref()
        .map(|last| parse_log_id(last, bounds))
        .transpose()?;
    Ok(VoteResponse::new(vote, last, message.granted))
}

pub(crate) fn transfer(request: &TransferLeaderRequest<TypeConfig>, header: Header) -> peer::TransferLeaderRequest {
    peer::TransferLeaderRequest {
        header: Some(header),
        from: Some(vote(request.from_leader())),
        to: *request.to_node_id(),
        last_log_id: request.last_log_id().map(encode_log_id),
    }
}

pub(crate) fn parse_transfer(
    message: &peer::TransferLeaderRequest,
    bounds: &TermAndIndexBounds,
) -> Result<TransferLeaderRequest<TypeConfig>, MalformedMessage> {
    let from = parse_vote(message.from.as_ref(), bounds)?;
    let last = parse_own_log_id(message.last_log_id.as_ref(), &from, bounds)?;
    Ok(TransferLeaderRequest::new(from, message.to, last))
}

pub(crate) fn transfer_response(
    response: &TransferLeaderResponse<TypeConfig>,
    from: Party,
) -> peer::TransferLeaderResponse {
    let from = Some(from);
    let (current_vote, flushed) = match response {
        Ok(()) => {
            return peer::TransferLeaderResponse {
                accepted: true,
                vote: None,
                flushed: None,
                from,
            };
        }
        Err(TransferLeaderError::VoteChanged { actual, .. }) => (Some(vote(actual)), None),
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => (None, actual.as_ref().map(encode_log_id)),
    };
    peer::TransferLeaderResponse {
        accepted: false,
        vote: current_vote,
        flushed,
        from,
    }
}

pub(crate) fn parse_transfer_response(
    message: &peer::TransferLeaderResponse,
    request: &TransferLeaderRequest<TypeConfig>,
    bounds: &TermAndIndexBounds,
) -> Result<TransferLeaderResponse<TypeConfig>, MalformedMessage> {
    if message.accepted {
        return Ok(Ok(()));
    }
    Ok(Err(match &message.vote {
        Some(actual) => {
            let actual = parse_vote(Some(actual), bounds)?;
            TransferLeaderError::VoteChanged {
                expected: *request.from_leader(),
                actual,
            }
        }
        None => TransferLeaderError::LogNotFlushed {
            expected: request.last_log_id().copied(),
            actual: message
                .flushed
                .as_ref()
                .map(|flushed| parse_log_id(flushed, bounds))
                .transpose()?,
        },
    }))
}

/// Wraps a failure so that openraft waits before it retries.
pub(crate) fn unreachable(reason: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(reason)
}
