//! Converts Raft's values to and from the messages of `proto/store.proto`. Those values are log entries, votes, log
//! ids, memberships and snapshots. This module does not know where the bytes are stored or sent.
//!
//! Every entry and snapshot states the feature level that it needs, which is a version of the data formats. A level
//! above that of this build is an error that stops the node, because protobuf silently drops unknown fields, and
//! replicas that apply half an entry diverge.

mod command;
pub mod definitions;
mod invitation;
mod membership;
pub(crate) mod notes;
mod router_record;
#[cfg(test)]
mod services_tests;
mod snapshot;
#[cfg(test)]
mod tests;
mod token;

use bytes::Bytes;
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, alias};
use prost::Message;

pub(crate) use self::membership::{decode_keys, encode_endpoints, encode_keys, records};
pub use self::membership::{membership_from_bytes, membership_from_raft, membership_to_bytes, membership_to_raft};
pub(crate) use self::snapshot::encode_backup;
pub use self::snapshot::{SnapshotDecoder, encode_snapshot};
use super::types::TypeConfig;
use crate::types::encoded_command::EncodedCommand;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::state::LogPosition;
use pilothouse_proto::{elements, store};

type Vote = alias::VoteOf<TypeConfig>;
type LogId = alias::LogIdOf<TypeConfig>;
type Entry = alias::EntryOf<TypeConfig>;
type LeaderId = alias::LeaderIdOf<TypeConfig>;

#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("not decodable")]
    Undecodable(#[from] prost::DecodeError),
    #[error(transparent)]
    Elements(#[from] elements::CountError),
    /// A required field is missing. An id or a hash of the wrong length counts as missing too.
    #[error("{what} is absent")]
    Absent { what: &'static str },
    #[error("{what} is not valid: {reason}")]
    Invalid { what: &'static str, reason: String },
    /// A newer build wrote this, after the cluster was upgraded.
    #[error(
        "needs feature level {needs}, this build reads up to level {}: start the newer build again on this controller",
        FeatureLevel::SUPPORTED
    )]
    NewerLevel { needs: u32 },
}

impl CodecError {
    fn invalid(what: &'static str, reason: impl std::fmt::Display) -> Self {
        Self::Invalid {
            what,
            reason: reason.to_string(),
        }
    }
}

/// This has the same encoding as [`store::Entry`]. It keeps the command as bytes, so that the command need not be
/// encoded or copied again.
#[derive(Clone, PartialEq, Message)]
struct StoredEntry {
    #[prost(message, optional, tag = "1")]
    log_id: Option<store::LogId>,
    #[prost(uint32, tag = "2")]
    level: u32,
    #[prost(message, optional, tag = "3")]
    blank: Option<store::Blank>,
    #[prost(message, optional, tag = "4")]
    membership: Option<store::Membership>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    command: Option<Bytes>,
}

pub fn encode_entry(entry: &Entry) -> Bytes {
    stored_entry(entry).encode_to_vec().into()
}

/// Size of the command's log entry at the largest possible position.
pub fn entry_bytes_max(command: &EncodedCommand) -> usize {
    let log_id = log_id_at(LogPosition {
        term: u64::MAX,
        index: u64::MAX,
    });
    stored_entry(&Entry {
        log_id,
        payload: EntryPayload::Normal(command.clone()),
    })
    .encoded_len()
}

fn stored_entry(entry: &Entry) -> StoredEntry {
    // An entry states the lowest level that can express it. Services came with level 7, and zones with level 6.
    let level = match &entry.payload {
        EntryPayload::Normal(command) => command.change.level(),
        EntryPayload::Membership(members) if members.nodes().any(|(_, record)| !record.services.is_empty()) => {
            FeatureLevel::SEVEN
        }
        EntryPayload::Membership(members) if members.nodes().any(|(_, member)| member.zone.is_some()) => {
            FeatureLevel::SIX
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => FeatureLevel::ONE,
    };
    let log_id = Some(encode_log_id(&entry.log_id()));
    let mut stored = StoredEntry {
        log_id,
        level: level.get(),
        ..StoredEntry::default()
    };
    match &entry.payload {
        EntryPayload::Blank => stored.blank = Some(store::Blank {}),
        EntryPayload::Membership(membership) => {
            stored.membership = Some(membership::encode(&membership_from_raft(membership)));
        }
        EntryPayload::Normal(command) => stored.command = Some(command.bytes.clone()),
    }
    stored
}

pub fn decode_entry(bytes: Bytes) -> Result<Entry, CodecError> {
    let (log_id, entry) = decode_frame(bytes)?;
    let payload = match (entry.command, entry.membership, entry.blank) {
        (Some(command), ..) => EntryPayload::Normal(command::decode_keeping_bytes(command)?),
        (None, Some(membership), _) => EntryPayload::Membership(membership_to_raft(&membership::decode(membership)?)?),
        (None, None, Some(_)) => EntryPayload::Blank,
        (None, None, None) => {
            return Err(CodecError::Absent {
                what: "the entry's payload",
            });
        }
    };
    Ok(Entry { log_id, payload })
}

/// Returns the id of an entry, if this build supports the entry's feature level. The command is not decoded.
pub fn decode_entry_id(bytes: Bytes) -> Result<LogId, CodecError> {
    Ok(decode_frame(bytes)?.0)
}

/// Decodes everything except the command, and checks the feature level.
fn decode_frame(bytes: Bytes) -> Result<(LogId, StoredEntry), CodecError> {
    elements::check::<store::Entry>(&bytes)?;
    let entry = StoredEntry::decode(bytes)?;
    check_level(entry.level)?;
    let log_id = entry.log_id.ok_or(CodecError::Absent {
        what: "the entry's log id",
    })?;
    Ok((decode_log_id(&log_id), entry))
}

pub fn encode_log_id(log_id: &LogId) -> store::LogId {
    let LogPosition { term, index } = position(log_id);
    store::LogId { term, index }
}

pub fn decode_log_id(log_id: &store::LogId) -> LogId {
    log_id_at(LogPosition {
        term: log_id.term,
        index: log_id.index,
    })
}

pub fn encode_vote(vote: &Vote) -> store::Vote {
    store::Vote {
        term: vote.leader_id.term,
        voted_for: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub fn decode_vote(vote: &store::Vote) -> Vote {
    Vote {
        leader_id: LeaderId::new(vote.term, vote.voted_for),
        committed: vote.committed,
    }
}

pub fn position(log_id: &LogId) -> LogPosition {
    LogPosition {
        term: log_id.committed_leader_id().term,
        index: log_id.index(),
    }
}

pub fn log_id_at(position: LogPosition) -> LogId {
    LogId::new_term_index(position.term, position.index)
}

fn decode_router_id(text: String) -> Result<RouterId, CodecError> {
    RouterId::new(text).map_err(|error| CodecError::invalid("a router id", error))
}

/// Fails unless this build can read data of this feature level.
fn check_level(level: u32) -> Result<(), CodecError> {
    match FeatureLevel::new(level) {
        None => Err(CodecError::Absent {
            what: "the feature level",
        }),
        Some(level) if level > FeatureLevel::SUPPORTED => Err(CodecError::NewerLevel { needs: level.get() }),
        Some(_) => Ok(()),
    }
}
