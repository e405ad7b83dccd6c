//! The encoding of a snapshot, which is a sequence of length-delimited records. A header comes first. Then there is one
//! record for each router, for each router that is or was banned, and for each join token.
//!
//! Records are written and read one by one, so that a million routers are never in memory twice. The snapshot file has
//! the checksums.

use prost::Message as _;

use super::command::{
    decode_admin_id, decode_announcement, decode_boot, decode_identity, decode_level, decode_registration,
    encode_announcement, encode_identity,
};
use super::membership::decode_id;
use super::notes::decode_notes;
use super::{CodecError, check_level, decode_router_id, definitions, invitation, membership, router_record, token};
use pilothouse_domain::command::Registration;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::state::{AppliedMembership, ClusterState, LogPosition, RouterHistory};
use pilothouse_proto::{elements, store};

/// Largest record. A greater length means damage.
const RECORD_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Encodes a state as length-delimited records.
pub fn encode_snapshot(state: &ClusterState) -> impl Iterator<Item = Vec<u8>> {
    encode_backup(state, store::Primaries::default())
}

/// Like [`encode_snapshot`], with the kinds of the services. They are no part of the replicated state.
pub(crate) fn encode_backup(state: &ClusterState, kinds: store::Primaries) -> impl Iterator<Item = Vec<u8>> {
    let header = store::SnapshotHeader {
        with_primary: kinds.with_primary,
        first_terms: kinds.first_terms,
        ..encode_header(state)
    };
    let routers = state.routers.iter().map(|record| router_record::encode(&record));
    let banned = state.banned.iter().map(|router| encode_banned(router, 0));
    let certified = state
        .certified_since_s
        .iter()
        .map(|(router, since_s)| encode_banned(router, *since_s));
    let tokens = state
        .tokens
        .iter()
        .map(|(id, record)| token::encode_record(id, record).encode_length_delimited_to_vec());
    std::iter::once(header.encode_length_delimited_to_vec())
        .chain(routers)
        .chain(banned)
        .chain(certified)
        .chain(tokens)
}

/// Decodes a state from snapshot bytes, which arrive in pieces of any size.
#[derive(Debug, Default)]
pub struct SnapshotDecoder {
    /// The start of a record whose end has not arrived yet.
    pending: Vec<u8>,
    /// `None` until the header is decoded.
    state: Option<ClusterState>,
    announced: RecordCounts,
    /// How many routers' records are still to be skipped; `None` if the routers are decoded.
    routers_to_skip: Option<u64>,
    /// What a backup says about the kinds of the services.
    pub(crate) kinds: store::Primaries,
}

/// Number of records of each kind, as announced by the header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct RecordCounts {
    routers: u64,
    banned: u64,
    tokens: u64,
}

impl RecordCounts {
    fn present(state: &ClusterState) -> Self {
        Self {
            routers: state.routers.len() as u64,
            banned: count_ban_records(state) as u64,
            tokens: state.tokens.len() as u64,
        }
    }
}

impl SnapshotDecoder {
    /// A decoder whose state has no registered routers, and so needs little memory.
    pub(crate) fn without_routers() -> Self {
        Self {
            routers_to_skip: Some(0),
            ..Self::default()
        }
    }

    pub fn push(&mut self, piece: &[u8]) -> Result<(), CodecError> {
        self.pending.extend_from_slice(piece);
        let mut rest = self.pending.as_slice();
        while let Some((record, after)) = split_record(rest)? {
            match &mut self.state {
                None => {
                    elements::check::<store::SnapshotHeader>(record)?;
                    let header = store::SnapshotHeader::decode(record)?;
                    self.announced = RecordCounts {
                        routers: header.routers,
                        banned: header.banned,
                        tokens: header.tokens,
                    };
                    if let Some(to_skip) = &mut self.routers_to_skip {
                        *to_skip = std::mem::take(&mut self.announced.routers);
                    }
                    self.kinds.with_primary.clone_from(&header.with_primary);
                    self.kinds.first_terms.clone_from(&header.first_terms);
                    self.state = Some(decode_header(header)?);
                }
                Some(state) => match &mut self.routers_to_skip {
                    Some(to_skip @ 1..) => *to_skip -= 1,
                    _ => decode_record(state, self.announced, record)?,
                },
            }
            rest = after;
        }
        let consumed = self.pending.len() - rest.len();
        self.pending.drain(..consumed);
        Ok(())
    }

    /// The state as decoded so far; `None` before the header is complete.
    pub fn partial(&self) -> Option<&ClusterState> {
        self.state.as_ref()
    }

    /// Returns the state after the last piece. Fails if the snapshot is incomplete.
    pub fn finish(self) -> Result<ClusterState, CodecError> {
        let state = self.state.ok_or(CodecError::Absent {
            what: "the snapshot's header",
        })?;
        let lacks_routers = self.routers_to_skip.is_some_and(|to_skip| to_skip > 0);
        if !self.pending.is_empty() || lacks_routers || RecordCounts::present(&state) != self.announced {
            return Err(CodecError::Absent {
                what: "the end of the snapshot",
            });
        }
        Ok(state)
    }
}

/// Decodes a record after the header. Its kind follows from the number of records before it.
fn decode_record(state: &mut ClusterState, announced: RecordCounts, record: &[u8]) -> Result<(), CodecError> {
    let present = RecordCounts::present(state);
    if present.routers < announced.routers {
        elements::check::<store::RouterRecord>(record)?;
        let record = store::RouterRecord::decode(record)?;
        let notes = record.notes.as_ref().map(decode_notes).unwrap_or_default();
        let (registration, history) = decode_router(record)?;
        // Every build writes them in order.
        if !state.routers.push_with(&registration, &history, &notes) {
            return Err(CodecError::invalid("the snapshot", "its routers are not sorted by id"));
        }
    } else if present.banned < announced.banned {
        let store::BannedRouter {
            router_id,
            certified_since_s,
        } = store::BannedRouter::decode(record)?;
        let router = decode_router_id(router_id)?;
        if certified_since_s == 0 {
            state.banned.insert(router);
        } else {
            // The router was banned and has enrolled again. Its certificates from before this time stay rejected.
            state.certified_since_s.insert(router, certified_since_s);
        }
    } else if present.tokens < announced.tokens {
        let (id, record) = token::decode_record(store::TokenRecord::decode(record)?)?;
        state.tokens.insert(id, record);
    } else {
        return Err(CodecError::invalid(
            "the snapshot",
            "it has more records than its header announces",
        ));
    }
    Ok(())
}

/// A record, and the bytes behind it.
type Split<'a> = (&'a [u8], &'a [u8]);

/// Splits off the first record; `None` if it is incomplete.
fn split_record(bytes: &[u8]) -> Result<Option<Split<'_>>, CodecError> {
    const LENGTH_BYTES_MAX: usize = 10;
    let mut rest = bytes;
    let length = match prost::decode_length_delimiter(&mut rest) {
        Ok(length) => length,
        Err(_) if bytes.len() < LENGTH_BYTES_MAX => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    if length > RECORD_BYTES_MAX {
        return Err(CodecError::invalid("the length of a record", length));
    }
    Ok(rest.split_at_checked(length))
}

/// Number of records for routers that are or were banned.
fn count_ban_records(state: &ClusterState) -> usize {
    state.banned.len() + state.certified_since_s.len()
}

/// `certified_since_s` is 0 for a router that is banned now. For a router that was banned and has enrolled again, it is
/// the time of that enrollment in seconds since 1970.
fn encode_banned(router: &RouterId, certified_since_s: u64) -> Vec<u8> {
    store::BannedRouter {
        router_id: router.to_string(),
        certified_since_s,
    }
    .encode_length_delimited_to_vec()
}

fn encode_header(state: &ClusterState) -> store::SnapshotHeader {
    store::SnapshotHeader {
        with_primary: Vec::new(),
        first_terms: None,
        level: state.level.unwrap_or(FeatureLevel::ONE).get(),
        applied: state.applied.map(encode_position),
        time_ms: state.time_ms,
        identity: state.identity.as_ref().map(encode_identity),
        cluster_level: state.level.map_or(0, FeatureLevel::get),
        membership: state.membership.as_ref().map(|applied| store::AppliedMembership {
            position: Some(encode_position(applied.position)),
            membership: Some(membership::encode(&applied.membership)),
            previous_log_index: applied.previous_log_index,
        }),
        used_ids: state.used_ids.iter().map(|id| id.get()).collect(),
        announcements: state.announcements.values().map(encode_announcement).collect(),
        routers: state.routers.len() as u64,
        // This field is reserved, and not in use.
        list_chain: None,
        banned: count_ban_records(state) as u64,
        tokens: state.tokens.len() as u64,
        drained: state.drained.iter().map(|id| id.get()).collect(),
        invitations: state
            .invitations
            .iter()
            .map(|(id, invitation)| invitation::encode(id, invitation))
            .collect(),
        // The field is left out if no service is defined, so that the bytes and their hash equal those of earlier
        // releases.
        definitions: (!state.definitions.services.is_empty()).then(|| definitions::encode(&state.definitions)),
        banned_admins: state.banned_admins.iter().map(ToString::to_string).collect(),
    }
}

fn decode_header(header: store::SnapshotHeader) -> Result<ClusterState, CodecError> {
    check_level(header.level)?;
    // The next snapshot of this state needs the level of the cluster, and this build must be able to read it.
    check_level(header.level.max(header.cluster_level))?;
    let announcements = header
        .announcements
        .into_iter()
        .map(decode_announcement)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(ClusterState {
        applied: header.applied.map(decode_position),
        time_ms: header.time_ms,
        identity: header
            .identity
            .as_ref()
            .map(|identity| decode_identity(Some(identity)))
            .transpose()?,
        level: (header.cluster_level != 0)
            .then(|| decode_level(header.cluster_level))
            .transpose()?,
        membership: header.membership.map(decode_applied_membership).transpose()?,
        used_ids: header.used_ids.into_iter().map(decode_id).collect::<Result<_, _>>()?,
        announcements: announcements
            .into_iter()
            .map(|announcement| (announcement.controller, announcement))
            .collect(),
        banned_admins: header
            .banned_admins
            .into_iter()
            .map(decode_admin_id)
            .collect::<Result<_, _>>()?,
        drained: header.drained.into_iter().map(decode_id).collect::<Result<_, _>>()?,
        invitations: header
            .invitations
            .into_iter()
            .map(invitation::decode)
            .collect::<Result<_, _>>()?,
        definitions: definitions::decode(header.definitions.unwrap_or_default())?.into(),
        ..ClusterState::default()
    })
}

fn decode_applied_membership(applied: store::AppliedMembership) -> Result<AppliedMembership, CodecError> {
    let position = applied.position.ok_or(CodecError::Absent {
        what: "the membership's position",
    })?;
    let membership = applied
        .membership
        .ok_or(CodecError::Absent { what: "the membership" })?;
    Ok(AppliedMembership {
        position: decode_position(position),
        previous_log_index: applied.previous_log_index,
        membership: membership::decode(membership)?,
    })
}

fn encode_position(position: LogPosition) -> store::LogId {
    store::LogId {
        term: position.term,
        index: position.index,
    }
}

fn decode_position(log_id: store::LogId) -> LogPosition {
    LogPosition {
        term: log_id.term,
        index: log_id.index,
    }
}

fn decode_router(record: store::RouterRecord) -> Result<(Registration, RouterHistory), CodecError> {
    let registration = record.registration.ok_or(CodecError::Absent {
        what: "a router's registration",
    })?;
    let history = RouterHistory {
        registered_ms: record.registered_ms,
        updated_ms: record.updated_ms,
        superseded_boots: record
            .superseded_boots
            .iter()
            .map(|boot| decode_boot(boot))
            .collect::<Result<_, _>>()?,
    };
    Ok((decode_registration(registration)?, history))
}
