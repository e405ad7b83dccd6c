//! Converts memberships and member records to and from their stored form, and to and from openraft's types.
//!
//! The membership also holds the services that each member provides, which members are drained, and the names of
//! retired (removed) services. openraft has no place for those but its record of each node. So `records` distributes
//! them over the `NodeRecord`s, and `membership_from_raft` merges them again.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use super::super::types::{NodeRecord, TypeConfig};
use super::CodecError;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ControllerId, ControllerName, Incarnation};
use pilothouse_domain::membership::{Member, Membership, PublicKey};
use pilothouse_domain::services::{ServiceAddresses, Services};
use pilothouse_proto::router::Service;
use pilothouse_proto::store;

type RaftMembership = openraft::Membership<u64, NodeRecord>;
// This compiles only if `RaftMembership` is the type that openraft stores.
const _: fn(openraft::alias::StoredMembershipOf<TypeConfig>) -> RaftMembership = |stored| stored.membership().clone();

pub fn membership_from_raft(membership: &RaftMembership) -> Membership {
    let mut voter_sets = Vec::new();
    for ids in membership.get_joint_config() {
        voter_sets.push(ids.iter().filter_map(|id| ControllerId::new(*id)).collect());
    }
    let mut members = Vec::new();
    let mut services = Services::default();
    for (_, record) in membership.nodes() {
        members.push(record.member.clone());
        services = services.merged(record.services.clone());
    }
    Membership::new(voter_sets, members).with_services(services)
}

/// Fails if a voter has no member record.
pub fn membership_to_raft(membership: &Membership) -> Result<RaftMembership, CodecError> {
    let mut voter_sets = Vec::new();
    for ids in membership.voter_sets() {
        voter_sets.push(ids.iter().map(|id| id.get()).collect::<BTreeSet<_>>());
    }
    let nodes = records(membership.members(), membership);
    RaftMembership::new(voter_sets, nodes).map_err(|error| CodecError::invalid("the membership", error))
}

/// openraft's records of these members, with the services that they have in `membership`.
pub(crate) fn records<'a>(
    members: impl IntoIterator<Item = &'a Member>,
    membership: &Membership,
) -> BTreeMap<u64, NodeRecord> {
    members
        .into_iter()
        .map(|member| (member.id.get(), NodeRecord::of(member, membership)))
        .collect()
}

/// Encodes a membership for the file `FORMER` of a data directory. That file names the members of the cluster that this
/// one was recovered or restored from.
pub fn membership_to_bytes(membership: &Membership) -> Vec<u8> {
    encode(membership).encode_to_vec()
}

pub fn membership_from_bytes(bytes: &[u8]) -> Result<Membership, CodecError> {
    decode(store::Membership::decode(bytes)?)
}

pub(super) fn encode(membership: &Membership) -> store::Membership {
    let services = membership.services();
    store::Membership {
        voter_sets: membership.voter_sets().iter().map(encode_voter_set).collect(),
        members: membership
            .members()
            .map(|member| encode_member(member, services))
            .collect(),
        retired_services: services.retired().iter().map(ToString::to_string).collect(),
    }
}

pub(super) fn decode(membership: store::Membership) -> Result<Membership, CodecError> {
    let voter_sets = membership
        .voter_sets
        .iter()
        .map(decode_voter_set)
        .collect::<Result<_, _>>()?;
    let services = decode_services(&membership)?;
    let members = membership
        .members
        .into_iter()
        .map(decode_member)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Membership::new(voter_sets, members).with_services(services))
}

fn decode_services(membership: &store::Membership) -> Result<Services, CodecError> {
    let mut services = Services::default();
    let mut drained = BTreeSet::new();
    for member in &membership.members {
        let id = decode_id(member.id)?;
        let addresses = member
            .services
            .iter()
            .map(|service| (service.name.as_str(), &service.addresses[..]));
        services = services.with_addresses(id, ServiceAddresses::lenient(addresses));
        if member.drained {
            drained.insert(id);
        }
    }
    let retired = membership.retired_services.iter().filter_map(|name| name.parse().ok());
    Ok(services.with_drained(drained).with_retired(retired.collect()))
}

fn encode_voter_set(set: &BTreeSet<ControllerId>) -> store::VoterSet {
    store::VoterSet {
        ids: set.iter().map(|id| id.get()).collect(),
    }
}

fn decode_voter_set(set: &store::VoterSet) -> Result<BTreeSet<ControllerId>, CodecError> {
    set.ids.iter().map(|id| decode_id(*id)).collect()
}

fn encode_member(member: &Member, services: &Services) -> store::Member {
    store::Member {
        id: member.id.get(),
        name: member.name.to_string(),
        incarnation: member.incarnation.to_bytes().into(),
        peer: encode_endpoints(&member.peer),
        router: encode_endpoints(&member.router),
        admin: encode_endpoints(&member.admin),
        keys: encode_keys(&member.keys),
        zone: member.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
        services: services
            .of(member.id)
            .texts()
            .map(|(name, addresses)| Service { name, addresses })
            .collect(),
        drained: services.drained().contains(&member.id),
    }
}

fn decode_member(member: store::Member) -> Result<Member, CodecError> {
    Ok(Member {
        id: decode_id(member.id)?,
        name: ControllerName::new(member.name).map_err(|error| CodecError::invalid("a controller's name", error))?,
        incarnation: decode_incarnation(&member.incarnation)?,
        peer: decode_endpoints(&member.peer)?,
        router: decode_endpoints(&member.router)?,
        admin: decode_endpoints(&member.admin)?,
        keys: decode_keys(member.keys),
        // An empty or malformed zone counts as no zone.
        zone: member.zone.parse().ok(),
    })
}

pub(super) fn decode_id(id: u64) -> Result<ControllerId, CodecError> {
    ControllerId::new(id).ok_or(CodecError::Absent {
        what: "a controller id",
    })
}

/// An incarnation is the random id of a controller's data directory. A wiped directory gets a new one.
pub(super) fn decode_incarnation(bytes: &[u8]) -> Result<Incarnation, CodecError> {
    Incarnation::from_slice(bytes).ok_or(CodecError::Absent { what: "an incarnation" })
}

pub(crate) fn encode_endpoints(endpoints: &[Endpoint]) -> Vec<String> {
    endpoints.iter().map(ToString::to_string).collect()
}

fn decode_endpoints(texts: &[String]) -> Result<Vec<Endpoint>, CodecError> {
    texts
        .iter()
        .map(|text| text.parse().map_err(|error| CodecError::invalid("an endpoint", error)))
        .collect()
}

pub(crate) fn encode_keys(keys: &[PublicKey]) -> Vec<store::PublicKey> {
    keys.iter()
        .map(|key| store::PublicKey {
            scheme: key.scheme,
            value: key.bytes.clone(),
        })
        .collect()
}

pub(crate) fn decode_keys(keys: Vec<store::PublicKey>) -> Vec<PublicKey> {
    keys.into_iter()
        .map(|key| PublicKey {
            scheme: key.scheme,
            bytes: key.value,
        })
        .collect()
}
