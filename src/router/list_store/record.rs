//! Records in the data directory, and their conversion from and to domain types.
//!
//! The canonical bytes of a list are stored as they were received. Every start checks them by the same rules as a list
//! that a controller offers, but does not verify the signatures again. Records live on disks: add new fields, never
//! change or reuse a field number.
//!
//! Terms: floor, reserve in `guide/concepts.md`; rank in `domain/list/endorsement.rs`; canonical bytes in
//! `tls/endorsement.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::frame::{self, FileDefect, FileKind};
use pilothouse_domain::acceptance::{self, Cosigned, Floor, Held, HeldList, Offer, OfferDecision, Offerer};
use pilothouse_domain::controller_list::{Backend, Catalog};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{BootId, ClusterId, ControllerId, RecoveryId};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_domain::services::ServiceName;
use pilothouse_proto::router as wire;
use pilothouse_rpc::convert::verdicts::service_names;
use pilothouse_rpc::list_codec;

/// Most controllers in the reserve: four lists at their size limit. Beyond it the oldest are dropped.
pub const RESERVE_MAX: usize = 256;

/// An accepted list together with its encoding, as the router saves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Generation {
    /// The decoded and accepted list.
    pub held: HeldList,
    /// The encoding of `bytes`.
    pub protocol: ProtocolVersion,
    /// The canonical bytes of the list, as received.
    pub bytes: Bytes,
    /// When the router adopted the list, in milliseconds since 1970, by this host's clock.
    pub adopted_ms: u64,
    /// The controller that delivered the list; `None` if it was not identified.
    pub offered_by: Option<ControllerId>,
    /// The services that have a primary. They are saved with the list, so that a router never has one without the other.
    pub with_primary: BTreeSet<ServiceName>,
}

/// What a router remembers independently of its lists: its cluster, and which lists it must not accept any more.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trust {
    /// The router's cluster; `None` before the first list.
    pub cluster: Option<ClusterId>,
    /// The floor: the version of the best list that the router has adopted. It rejects older lists of the same rank.
    pub floor: Option<Floor>,
    /// Controllers that were removed from the cluster, according to the adopted lists. Never a member of the newest
    /// list.
    pub retired: BTreeSet<ControllerId>,
    /// The last list that two controllers signed.
    pub cosigned: Option<Cosigned>,
}

/// A former controller that may still be alive, as a fallback.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct ReserveController {
    /// Its id in the list that named it.
    pub id: ControllerId,
    /// Last known addresses of its router service.
    pub endpoints: Vec<Endpoint>,
}

/// Identifies a registration. Controllers use it to reject delayed registrations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistrationId {
    /// Random id of the router's start.
    pub boot: BootId,
    /// Sequence number of the registration.
    pub sequence: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ListRecord {
    #[prost(uint32, tag = "1")]
    protocol: u32,
    #[prost(bytes = "bytes", tag = "2")]
    list: Bytes,
    /// The list's cluster, version, digest and rank.
    #[prost(message, optional, tag = "3")]
    held: Option<wire::HeldVersion>,
    #[prost(uint64, tag = "4")]
    adopted_ms: u64,
    /// Not used: it is written as `None`, and never read.
    #[prost(message, optional, tag = "5")]
    trust_floor: Option<wire::HeldVersion>,
    // Number 6 is reserved for endorsements.
    /// Controllers whose signatures were verified at the adoption.
    #[prost(uint64, repeated, tag = "7")]
    signers: Vec<u64>,
    /// The id of the controller that delivered the list; 0 if unknown.
    #[prost(uint64, tag = "8")]
    offered_by: u64,
    /// The last addresses of services that the list lacks.
    #[prost(message, repeated, tag = "9")]
    kept: Vec<KeptRecord>,
    #[prost(string, repeated, tag = "10")]
    with_primary: Vec<String>,
}

/// One address of a service that an earlier list had, and that this list lacks although no operator has retired it.
/// `controller` and `name` are the id and the name of the member under which the address was listed.
#[derive(Clone, PartialEq, Message)]
struct KeptRecord {
    #[prost(string, tag = "1")]
    service: String,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(uint64, tag = "3")]
    controller: u64,
    #[prost(string, tag = "4")]
    name: String,
    #[prost(string, tag = "5")]
    zone: String,
    #[prost(bool, tag = "6")]
    drained: bool,
}

impl KeptRecord {
    fn all(kept: &Catalog) -> Vec<Self> {
        let mut records = Vec::new();
        for (service, backends) in kept.iter() {
            for backend in backends {
                records.push(Self {
                    service: service.to_string(),
                    address: backend.address.to_string(),
                    controller: backend.controller.get(),
                    name: backend.name.to_string(),
                    zone: backend.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
                    drained: backend.drained,
                });
            }
        }
        records
    }

    fn parse(&self) -> Option<(ServiceName, Backend)> {
        let address = self.address.parse().ok()?;
        let name = self.name.parse().ok()?;
        let mut backend = Backend::new(address, ControllerId::new(self.controller)?, name);
        backend.zone = self.zone.parse().ok();
        backend.drained = self.drained;
        Some((self.service.parse().ok()?, backend))
    }
}

#[derive(Clone, PartialEq, Message)]
struct TrustRecord {
    #[prost(bytes = "vec", tag = "1")]
    cluster_id: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    floor: Option<wire::HeldVersion>,
    #[prost(bytes = "vec", tag = "3")]
    recovery_id: Vec<u8>,
    #[prost(uint64, repeated, tag = "4")]
    retired: Vec<u64>,
    /// The only voter of the list at the floor; 0 if it had several.
    #[prost(uint64, tag = "5")]
    sole_voter: u64,
    /// The version of the last list that two controllers signed.
    #[prost(message, optional, tag = "6")]
    cosigned: Option<wire::ListVersion>,
    /// The ids that were retired up to that list.
    #[prost(uint64, repeated, tag = "7")]
    cosigned_retired: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct ReserveRecord {
    #[prost(message, repeated, tag = "1")]
    controllers: Vec<ReservedRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct ReservedRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, repeated, tag = "2")]
    endpoints: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct RegistrationRecord {
    #[prost(bytes = "vec", tag = "1")]
    boot_id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    sequence: u64,
}

/// A type with a file of its own.
pub(super) trait SavedRecord: Sized {
    /// Kind of its file.
    const KIND: FileKind;
    fn payload(&self) -> Vec<u8>;
    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect>;

    /// The content of its file.
    fn seal(&self) -> Vec<u8> {
        frame::seal(Self::KIND, &self.payload())
    }

    /// Decodes the content of its file.
    fn open(bytes: &[u8]) -> Result<Self, FileDefect> {
        Self::from_payload(frame::open(Self::KIND, bytes)?)
    }
}

pub(super) fn undecodable(detail: impl ToString) -> FileDefect {
    FileDefect::Undecodable {
        detail: detail.to_string(),
    }
}

impl SavedRecord for Generation {
    const KIND: FileKind = FileKind::List;

    fn payload(&self) -> Vec<u8> {
        ListRecord {
            protocol: self.protocol.get(),
            list: self.bytes.clone(),
            held: Some(list_codec::held_to_wire(self.held.held_version())),
            adopted_ms: self.adopted_ms,
            trust_floor: None,
            signers: self.held.signers.iter().map(|id| id.get()).collect(),
            offered_by: self.offered_by.map_or(0, ControllerId::get),
            kept: KeptRecord::all(self.held.list.kept_services()),
            with_primary: self.with_primary.iter().map(ToString::to_string).collect(),
        }
        .encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = ListRecord::decode(payload).map_err(undecodable)?;
        let protocol = ProtocolVersion::new(record.protocol).ok_or_else(|| undecodable("the encoding is missing"))?;
        let stated = record.held.as_ref().and_then(list_codec::held_from_wire);
        let stated = stated.ok_or_else(|| undecodable("the version is missing"))?;
        let offer = Offer {
            from: Offerer::Unidentified,
            encoded_bytes: record.list.len(),
            content: list_codec::decode(record.protocol, &record.list, stated.digest),
            signers: BTreeSet::new(),
        };
        // The list is judged as a router without any state would judge it. Its saved rank is restored below.
        let adopted = match acceptance::decide(&Held::default(), &offer) {
            OfferDecision::Adopt(held) if held.list.version() == stated.version => held,
            OfferDecision::Adopt(_) => return Err(undecodable("the version of the list differs from the stored one")),
            OfferDecision::Refuse(refusal) => return Err(FileDefect::Refused(refusal)),
            OfferDecision::Merge(_) | OfferDecision::Unchanged => {
                return Err(undecodable("it contains addresses instead of a list"));
            }
        };
        // Judging leaves out the services, so they are decoded now.
        let list = list_codec::with_services(Arc::unwrap_or_clone(adopted.list), &record.list)
            .keeping(record.kept.iter().filter_map(KeptRecord::parse).collect());
        // The signatures were verified at the adoption. They remain valid for a held list after certificates have
        // expired.
        let held = HeldList {
            list: list.into(),
            rank: stated.rank.unwrap_or_default(),
            signers: record.signers.iter().copied().filter_map(ControllerId::new).collect(),
            ..adopted
        };
        Ok(Self {
            held,
            protocol,
            bytes: record.list,
            adopted_ms: record.adopted_ms,
            offered_by: ControllerId::new(record.offered_by),
            with_primary: service_names(&record.with_primary),
        })
    }
}

impl SavedRecord for Trust {
    const KIND: FileKind = FileKind::Floor;

    fn payload(&self) -> Vec<u8> {
        let cluster_id = self
            .cluster
            .map_or_else(Vec::new, |cluster| cluster.to_bytes().to_vec());
        let floor = self.floor.as_ref();
        let cosigned = self.cosigned.as_ref();
        TrustRecord {
            cosigned: cosigned.map(|last| list_codec::list_version_to_wire(last.version)),
            cosigned_retired: cosigned
                .iter()
                .flat_map(|last| &last.retired)
                .map(|id| id.get())
                .collect(),
            floor: floor.map(|floor| wire::HeldVersion {
                cluster_id: cluster_id.clone(),
                version: Some(list_codec::list_version_to_wire(floor.version)),
                digest: Some(list_codec::digest_to_wire(floor.digest)),
                rank: floor.rank.to_wire(),
            }),
            recovery_id: floor
                .and_then(|floor| floor.recovery)
                .map_or_else(Vec::new, |recovery| recovery.to_bytes().to_vec()),
            retired: self.retired.iter().map(|id| id.get()).collect(),
            sole_voter: floor.and_then(|floor| floor.sole_voter).map_or(0, ControllerId::get),
            cluster_id,
        }
        .encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = TrustRecord::decode(payload).map_err(undecodable)?;
        let cluster = ClusterId::from_slice(&record.cluster_id);
        let cluster = cluster.ok_or_else(|| undecodable("the cluster id is malformed"))?;
        let recovery = match record.recovery_id.as_slice() {
            [] => None,
            bytes => Some(RecoveryId::from_slice(bytes).ok_or_else(|| undecodable("the recovery id is malformed"))?),
        };
        let floor = match &record.floor {
            None => None,
            Some(floor) => {
                let held = list_codec::held_from_wire(floor).ok_or_else(|| undecodable("the floor has no version"))?;
                let digest = held.digest.ok_or_else(|| undecodable("the floor has no digest"))?;
                Some(Floor {
                    rank: held.rank.unwrap_or_default(),
                    version: held.version,
                    sole_voter: ControllerId::new(record.sole_voter),
                    recovery,
                    digest,
                })
            }
        };
        let ids = |ids: Vec<u64>| ids.into_iter().filter_map(ControllerId::new).collect();
        let cosigned = record.cosigned.as_ref().and_then(list_codec::list_version_from_wire);
        Ok(Self {
            cluster: Some(cluster),
            floor,
            retired: ids(record.retired),
            cosigned: cosigned.map(|version| Cosigned::new(version, ids(record.cosigned_retired))),
        })
    }
}

impl SavedRecord for Vec<ReserveController> {
    const KIND: FileKind = FileKind::Reserve;

    fn payload(&self) -> Vec<u8> {
        let controllers = self.iter().map(|reserved| ReservedRecord {
            id: reserved.id.get(),
            endpoints: reserved.endpoints.iter().map(ToString::to_string).collect(),
        });
        ReserveRecord {
            controllers: controllers.collect(),
        }
        .encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = ReserveRecord::decode(payload).map_err(undecodable)?;
        let reserved = record.controllers.into_iter().take(RESERVE_MAX).map(|controller| {
            let endpoints = controller
                .endpoints
                .iter()
                .map(|text| text.parse())
                .collect::<Result<_, _>>();
            Ok(ReserveController {
                id: ControllerId::new(controller.id).ok_or_else(|| undecodable("a controller has no id"))?,
                endpoints: endpoints.map_err(undecodable)?,
            })
        });
        reserved.collect()
    }
}

impl SavedRecord for RegistrationId {
    const KIND: FileKind = FileKind::Registration;

    fn payload(&self) -> Vec<u8> {
        RegistrationRecord {
            boot_id: self.boot.to_bytes().to_vec(),
            sequence: self.sequence,
        }
        .encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = RegistrationRecord::decode(payload).map_err(undecodable)?;
        let boot = BootId::from_slice(&record.boot_id).ok_or_else(|| undecodable("the boot id is malformed"))?;
        Ok(Self {
            boot,
            sequence: record.sequence,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_of_the_services_with_a_primary() {
        let mut saved = crate::fixtures::generation(5, &[1]);
        let without = saved.payload();
        saved.with_primary.insert("db".parse().unwrap());
        assert_eq!(saved.payload(), [&without[..], b"\x52\x02db"].concat());
        assert_eq!(Generation::open(&saved.seal()).unwrap(), saved);
    }

    #[test]
    fn golden_bytes_of_kept_services() {
        let mut saved = crate::fixtures::generation(5, &[1]);
        let mut backend = Backend::new(
            "h:1".parse().unwrap(),
            ControllerId::new(2).unwrap(),
            "c".parse().unwrap(),
        );
        (backend.zone, backend.drained) = ("z".parse().ok(), true);
        let kept = [("api".parse().unwrap(), backend)].into_iter().collect();
        saved.held.list = Arc::unwrap_or_clone(saved.held.list).keeping(kept).into();
        assert!(
            saved
                .payload()
                .ends_with(b"\x4a\x14\x0a\x03api\x12\x03h:1\x18\x02\x22\x01c\x2a\x01z\x30\x01")
        );
        assert_eq!(Generation::open(&saved.seal()).unwrap(), saved);
    }
}
