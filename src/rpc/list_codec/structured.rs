//! Protocol 2: the complete list. Digests and signatures cover its bytes, so fields may be added but never changed.
//!
//! The encoding is canonical, so each list has only one. Fields are in the order of their numbers, which prost ensures.
//! Controllers, voters and removed ids are ascending, which the domain ensures. Endpoints are in order of preference.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::wire::{list_version_from_wire, list_version_to_wire, public_key_from_wire, public_key_to_wire};
use pilothouse_domain::controller_list::{
    ClusterIdentity, ControllerList, DigestScheme, Epoch, ListedController, OfferedController, OfferedList,
};
use pilothouse_domain::ids::{ClusterId, ControllerId, Incarnation, RecoveryId};
use pilothouse_domain::membership::Role;
use pilothouse_domain::services::{ServiceAddresses, Services};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::elements;
use pilothouse_proto::router as proto;

/// Tag at the start of the bytes, so that a digest or signature of a list is never valid for other data.
pub const DOMAIN_TAG: &str = "pilothouse.list.2";
/// Longest part of an unknown tag that an error repeats, in characters.
const TAG_EXCERPT_CHARS_MAX: usize = 32;

pub(super) fn encode(list: &ControllerList) -> Bytes {
    let identity = list.identity();
    let services = list.services();
    proto::ControllerList {
        domain_tag: DOMAIN_TAG.to_owned(),
        cluster_id: identity.cluster.to_bytes().to_vec(),
        version: Some(list_version_to_wire(list.version())),
        recovery_id: identity
            .recovery
            .map_or_else(Vec::new, |recovery| recovery.to_bytes().to_vec()),
        term: list.term(),
        controllers: list
            .controllers()
            .iter()
            .map(|controller| controller_to_wire(controller, services))
            .collect(),
        voter_sets: list
            .voter_sets()
            .iter()
            .map(|set| proto::VoterSet { ids: numbers(set) })
            .collect(),
        retired_ids: numbers(list.retired()),
        predecessor_version: list.predecessor().map(list_version_to_wire),
        predecessor_digest: None,
        digest_scheme: DigestScheme::SHA256.0,
        retired_services: services.retired().iter().map(ToString::to_string).collect(),
    }
    .encode_to_vec()
    .into()
}

/// Decodes a list without its services, which `decode_services` reads. The caller still has to validate the result.
pub(super) fn decode(bytes: &[u8]) -> Result<OfferedList, String> {
    // This bounds what decoding the bytes may allocate.
    elements::check::<proto::ControllerList>(bytes).map_err(|error| error.to_string())?;
    let list = proto::ControllerList::decode(bytes).map_err(|error| error.to_string())?;
    if list.domain_tag != DOMAIN_TAG {
        let tag = excerpt(&list.domain_tag, TAG_EXCERPT_CHARS_MAX);
        return Err(format!("its tag is {tag:?} instead of {DOMAIN_TAG:?}"));
    }
    Ok(OfferedList {
        identity: identity(&list),
        version: list.version.as_ref().and_then(list_version_from_wire),
        term: list.term,
        controllers: list.controllers.into_iter().map(controller_from_wire).collect(),
        voter_sets: list.voter_sets.into_iter().map(|set| set.ids).collect(),
        retired: list.retired_ids,
        predecessor: list.predecessor_version.as_ref().and_then(list_version_from_wire),
    })
}

/// The services in the bytes of a list, with the drained controllers and the names of retired (removed) services.
/// Malformed services are left out. Returns `None` if the bytes cannot be decoded.
pub(super) fn decode_services(bytes: &[u8]) -> Option<Services> {
    elements::check::<proto::ControllerList>(bytes).ok()?;
    let list = proto::ControllerList::decode(bytes).ok()?;
    let mut services = Services::default();
    let mut drained = BTreeSet::new();
    for controller in &list.controllers {
        let Some(id) = ControllerId::new(controller.id) else {
            continue;
        };
        let addresses = controller
            .services
            .iter()
            .map(|service| (service.name.as_str(), &service.addresses[..]));
        services = services.with_addresses(id, ServiceAddresses::lenient(addresses));
        if controller.drained {
            drained.insert(id);
        }
    }
    let retired = list.retired_services.iter().filter_map(|name| name.parse().ok());
    Some(services.with_drained(drained).with_retired(retired.collect()))
}

/// Returns `None` if the cluster id or the epoch is missing or malformed, or the recovery id is malformed.
fn identity(list: &proto::ControllerList) -> Option<ClusterIdentity> {
    let recovery = match list.recovery_id.as_slice() {
        [] => None,
        bytes => Some(RecoveryId::from_slice(bytes)?),
    };
    Some(ClusterIdentity {
        cluster: ClusterId::from_slice(&list.cluster_id)?,
        epoch: Epoch::new(list.version.as_ref()?.epoch)?,
        recovery,
    })
}

fn controller_to_wire(controller: &ListedController, services: &Services) -> proto::ListedController {
    let service = |(name, addresses)| proto::Service { name, addresses };
    let role = match controller.role {
        Role::Voter => proto::listed_controller::Role::Voter,
        Role::Learner => proto::listed_controller::Role::Learner,
    };
    proto::ListedController {
        id: controller.id.get(),
        name: controller.name.to_string(),
        role: role.into(),
        endpoints: controller.endpoints.iter().map(ToString::to_string).collect(),
        incarnation: controller.incarnation.to_bytes().to_vec(),
        keys: controller.keys.iter().map(public_key_to_wire).collect(),
        zone: controller.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
        services: services.of(controller.id).texts().map(service).collect(),
        drained: services.drained().contains(&controller.id),
    }
}

fn controller_from_wire(controller: proto::ListedController) -> OfferedController {
    let role = match controller.role() {
        proto::listed_controller::Role::Unspecified => None,
        proto::listed_controller::Role::Voter => Some(Role::Voter),
        proto::listed_controller::Role::Learner => Some(Role::Learner),
    };
    OfferedController {
        id: controller.id,
        name: controller.name,
        role,
        endpoints: controller.endpoints,
        incarnation: Incarnation::from_slice(&controller.incarnation),
        keys: controller.keys.into_iter().map(public_key_from_wire).collect(),
        zone: controller.zone,
    }
}

fn numbers<'a>(ids: impl IntoIterator<Item = &'a ControllerId>) -> Vec<u64> {
    ids.into_iter().map(|id| id.get()).collect()
}
