//! Good and hostile lists, as bytes. A good list is one that the router must accept, and a hostile list is one that it
//! must refuse. They do not use the encoder of the product, because that cannot produce hostile ones.
//!
//! A `Draft` is the content of a list. Encoding it for the router's protocol, its `Dialect`, gives an `Offer`.

use prost::Message as _;

use super::case::{Case, Dialect};
use pilothouse_proto::router::listed_controller::Role;
use pilothouse_proto::router::{
    ControllerList, Digest, Endorsement, FlatList, ListUpdate, ListVersion, ListedController, Service, VoterSet,
};
use pilothouse_rpc::list_codec::{self, DOMAIN_TAG};

/// Cluster id of the good lists. No real cluster has it.
pub(super) const CLUSTER: [u8; 16] = *b"conformance-test";
const FOREIGN_CLUSTER: [u8; 16] = *b"another-cluster!";
pub(super) const SERVICE: &str = "conformance";
pub(super) const SERVICE_ADDRESS: &str = "127.0.0.1:9";
pub(super) const FIRST_EPOCH: u32 = 1;
/// Number of an encoding that does not exist.
const UNKNOWN_ENCODING: u32 = 4_000;
/// Size of a valid list that takes far longer to send over a throttled connection than a case may last.
const LARGE_LIST_BYTES: usize = 100 * 1024;
/// Above the limit for a list, below that for a message.
const OVERSIZED_LIST_BYTES: usize = 200 * 1024;
/// Above the limit for a message.
const OVERSIZED_MESSAGE_BYTES: usize = 300 * 1024;
/// Key of an unknown field (number 1,000, length-delimited), which decoders skip.
const UNKNOWN_FIELD_KEY: [u8; 2] = [0xc2, 0x3e];

/// The content of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Draft {
    pub(super) cluster: [u8; 16],
    pub(super) epoch: u32,
    /// The second number of the version. To a router, 0 means that the list has no version.
    pub(super) index: u64,
    pub(super) term: u64,
    /// The id and the endpoints of each controller.
    pub(super) controllers: Vec<(u64, Vec<String>)>,
    /// The ids of removed controllers, in ascending order.
    pub(super) retired: Vec<u64>,
    /// `None` if the list does not mention the service.
    pub(super) service: Option<DraftService>,
}

/// What a list says about the service [`SERVICE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DraftService {
    /// The service has one address, in the entry of the controller with this id.
    On(u64),
    Retired,
}

/// An encoded list with its digest and signatures.
#[derive(Debug, Clone)]
pub(super) struct Offer {
    /// Description for the report.
    pub(super) what: &'static str,
    /// The protocol version that the offer states for its bytes.
    encoding: u32,
    bytes: Vec<u8>,
    digest: Digest,
    endorsements: Vec<Endorsement>,
}

impl Offer {
    /// An unsigned offer of these bytes, with their correct digest.
    fn sealed(what: &'static str, encoding: u32, bytes: Vec<u8>) -> Self {
        let digest = list_codec::digest_to_wire(list_codec::digest(&bytes));
        Self {
            what,
            encoding,
            bytes,
            digest,
            endorsements: Vec::new(),
        }
    }

    pub(super) fn endorsed(self, endorsements: Vec<Endorsement>) -> Self {
        Self { endorsements, ..self }
    }

    /// The signed bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) const fn digest(&self) -> &Digest {
        &self.digest
    }

    pub(super) fn update(&self, nonce: u64) -> ListUpdate {
        ListUpdate {
            nonce,
            protocol: self.encoding,
            list: self.bytes.clone().into(),
            digest: Some(self.digest.clone()),
            endorsements: self.endorsements.clone(),
            ..ListUpdate::default()
        }
    }
}

impl Draft {
    /// Encodes the list for a dialect.
    pub(super) fn offer(&self, what: &'static str, dialect: Dialect) -> Offer {
        Offer::sealed(what, dialect.protocol(), self.bytes(dialect))
    }

    fn bytes(&self, dialect: Dialect) -> Vec<u8> {
        // A list of protocol 1 has only addresses and one number, which holds both the epoch and the index.
        if dialect != Dialect::Structured {
            let addresses = self
                .controllers
                .iter()
                .flat_map(|(_, endpoints)| endpoints.clone())
                .collect();
            return FlatList {
                addresses,
                index: u64::from(self.epoch) << 32 | self.index,
            }
            .encode_to_vec();
        }
        let mut ids: Vec<_> = self.controllers.iter().map(|(id, _)| *id).collect();
        ids.dedup();
        let mut retired_services = Vec::new();
        if self.service == Some(DraftService::Retired) {
            retired_services.push(SERVICE.to_owned());
        }
        ControllerList {
            domain_tag: DOMAIN_TAG.to_owned(),
            cluster_id: self.cluster.to_vec(),
            version: Some(ListVersion {
                epoch: self.epoch,
                index: self.index,
            }),
            term: self.term,
            controllers: self
                .controllers
                .iter()
                .map(|(id, endpoints)| self.controller(*id, endpoints))
                .collect(),
            voter_sets: vec![VoterSet { ids }],
            retired_ids: self.retired.clone(),
            retired_services,
            digest_scheme: 1,
            ..ControllerList::default()
        }
        .encode_to_vec()
    }

    fn controller(&self, id: u64, endpoints: &[String]) -> ListedController {
        let mut services = Vec::new();
        if self.service == Some(DraftService::On(id)) {
            services.push(Service {
                name: SERVICE.to_owned(),
                addresses: vec![SERVICE_ADDRESS.to_owned()],
            });
        }
        ListedController {
            id,
            name: format!("conformance-{id}"),
            role: Role::Voter.into(),
            endpoints: endpoints.to_vec(),
            incarnation: u128::from(id).to_be_bytes().to_vec(),
            services,
            ..ListedController::default()
        }
    }

    /// The same list with a controller that does not exist in place of its own.
    fn with_other_controllers(&self) -> Self {
        Self {
            controllers: vec![(77, vec!["http://127.0.0.1:9".to_owned()])],
            ..self.clone()
        }
    }

    pub(super) fn newer(&self) -> Self {
        Self {
            index: self.index + 1,
            term: self.term + 1,
            ..self.clone()
        }
    }
}

/// The hostile offers of a case for a router that holds `good`; empty for a case that makes its own offers. `before` is
/// the list that the router held earlier, which only `LateOldLeader` uses.
pub(super) fn hostile(case: Case, good: &Draft, before: &Draft, dialect: Dialect) -> Vec<Offer> {
    let mut newer = good.newer();
    match case {
        Case::EmptyList => {
            newer.controllers.clear();
            vec![
                newer.offer("an empty list", dialect),
                Offer::sealed("no bytes at all", dialect.protocol(), Vec::new()),
            ]
        }
        Case::NoEndpoints => {
            for (_, endpoints) in &mut newer.controllers {
                endpoints.clear();
            }
            vec![newer.offer("controllers without endpoints", dialect)]
        }
        Case::OlderVersion | Case::OlderAfterRestart => {
            let mut older = newer.with_other_controllers();
            older.index = good.index - 1;
            vec![older.offer("an older version", dialect)]
        }
        Case::SameVersionOtherContent => {
            let other = good.with_other_controllers();
            vec![other.offer("the held version with other content", dialect)]
        }
        Case::ForeignCluster => {
            newer.cluster = FOREIGN_CLUSTER;
            vec![newer.offer("a list of another cluster", dialect)]
        }
        Case::DuplicateIds => {
            for (id, endpoints) in std::mem::take(&mut newer.controllers) {
                newer.controllers.push((id, endpoints));
                newer.controllers.push((id, vec!["http://127.0.0.1:9".to_owned()]));
            }
            vec![newer.offer("two controllers with one id", dialect)]
        }
        Case::Oversized => vec![
            padded("a list of 200 KiB", &newer, dialect, OVERSIZED_LIST_BYTES),
            padded("a message of 300 KiB", &newer, dialect, OVERSIZED_MESSAGE_BYTES),
        ],
        Case::Truncated => truncated(&newer, dialect),
        Case::UnknownEncoding => {
            let bytes = newer.bytes(dialect);
            vec![Offer::sealed("an unknown encoding", UNKNOWN_ENCODING, bytes)]
        }
        Case::LateOldLeader => {
            let mut unversioned = good.with_other_controllers();
            unversioned.index = 0;
            unversioned.term = good.term - 1;
            vec![
                before.offer("the list before, as it was sent then", dialect),
                unversioned.offer("a list with index 0", dialect),
            ]
        }
        Case::LastVersions => {
            let mut last_index = newer.clone();
            last_index.index = u64::MAX;
            newer.epoch = u32::MAX;
            vec![
                last_index.offer("the last index", dialect),
                newer.offer("the last epoch", dialect),
            ]
        }
        _ => Vec::new(),
    }
}

/// A valid newer list that is too large to arrive in time over a throttled connection.
pub(super) fn large(good: &Draft, dialect: Dialect) -> Offer {
    padded("a message that never ends", &good.newer(), dialect, LARGE_LIST_BYTES)
}

/// Adds an unknown field of `size` bytes to a list.
fn padded(what: &'static str, list: &Draft, dialect: Dialect, size: usize) -> Offer {
    let mut bytes = list.bytes(dialect);
    bytes.extend(UNKNOWN_FIELD_KEY);
    prost::encoding::encode_varint(size as u64, &mut bytes);
    bytes.extend(std::iter::repeat_n(0, size));
    Offer::sealed(what, dialect.protocol(), bytes)
}

/// A truncated list, once with its own digest and once with that of the complete list.
fn truncated(list: &Draft, dialect: Dialect) -> Vec<Offer> {
    let mut bytes = list.bytes(dialect);
    let whole = list_codec::digest_to_wire(list_codec::digest(&bytes));
    // Cuts within the last endpoint, because a cut between two fields would leave a valid message.
    let endpoints: Vec<&String> = list.controllers.iter().flat_map(|(_, endpoints)| endpoints).collect();
    let last_length = endpoints.last().map_or(0, |endpoint| endpoint.len());
    let last_start = bytes
        .windows(last_length.max(1))
        .rposition(|window| endpoints.iter().any(|endpoint| window == endpoint.as_bytes()));
    bytes.truncate(last_start.map_or(bytes.len() / 2, |start| start + last_length / 2));
    let cut = Offer::sealed("a list that ends in its middle", dialect.protocol(), bytes);
    vec![
        Offer {
            what: "the same with the digest of the whole",
            digest: whole,
            ..cut.clone()
        },
        cut,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::acceptance::{Held, OfferDecision, Offerer, decide};
    use pilothouse_domain::ids::ControllerId;

    fn held(draft: &Draft) -> Held {
        let offer = draft.offer("", Dialect::Structured).update(1);
        let from = Offerer::Controller(ControllerId::new(1).unwrap());
        match decide(&Held::default(), &list_codec::offer(&offer, from, Default::default())) {
            OfferDecision::Adopt(list) => Held {
                latest_time_s: Some(0),
                ..Held::of(list)
            },
            other => panic!("{other}"),
        }
    }

    #[test]
    fn our_router_refuses_each_hostile_list_for_the_expected_reason() {
        let controllers = vec![(1, vec!["http://127.0.0.1:7002".to_owned()])];
        let before = Draft {
            cluster: CLUSTER,
            epoch: FIRST_EPOCH,
            index: 10,
            term: 5,
            controllers,
            retired: Vec::new(),
            service: None,
        };
        let good = Draft {
            index: 20,
            term: 6,
            ..before.clone()
        };
        let reasons: Vec<_> = Case::ALL
            .iter()
            .flat_map(|case| hostile(*case, &good, &before, Dialect::Structured))
            .map(|offer| {
                let from = Offerer::Controller(ControllerId::new(1).unwrap());
                match decide(
                    &held(&good),
                    &list_codec::offer(&offer.update(1), from, Default::default()),
                ) {
                    OfferDecision::Refuse(refusal) => refusal.code(),
                    other => panic!("{}: {other}", offer.what),
                }
            })
            .collect();
        let expected = [
            "empty",
            "undecodable",
            "no_endpoints",
            "stale",
            "stale",
            "conflict",
            "foreign_cluster",
            "duplicate_controller",
            "oversized",
            "oversized",
            "undecodable",
            "undecodable",
            "undecodable",
            "stale",
            "no_version",
            "too_far_ahead",
            "too_far_ahead",
        ];
        assert_eq!(reasons, expected);
    }
}
