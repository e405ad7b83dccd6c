//! Encodes and decodes controller lists, and checks every encoding before it is sent.
//!
//! New encodings are added and existing ones never change; `tests/data/list-*.hex` contains their expected bytes.
//! Encoding is deterministic, so equal lists have equal bytes and digests on every controller. Decoding never fails:
//! all bytes become a [`Content`], and [`acceptance::decide`] rejects the invalid ones.
//!
//! A *publication* is a checked list in all encodings, ready to be sent.
//!
//! Terms: bridge in `controller/routers/session/mod.rs`; offer in `domain/list/acceptance/mod.rs`; endorsement, rank in
//! `domain/list/endorsement.rs`.

mod endorsements;
mod flat;
mod structured;
mod wire;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

pub use self::endorsements::{ENDORSEMENTS_BYTES_MAX, endorsement_from_wire, endorsement_to_wire};
pub use self::structured::DOMAIN_TAG;
pub use self::wire::{
    digest_from_wire, digest_to_wire, held_from_wire, held_to_wire, list_version_from_wire, list_version_to_wire,
    public_key_from_wire, public_key_to_wire,
};
use pilothouse_domain::acceptance::{self, Content, Held, HeldList, Offer, OfferDecision, Offerer, Refusal};
use pilothouse_domain::controller_list::{ControllerList, Digest, DigestScheme, LIST_BYTES_MAX};
use pilothouse_domain::endorsement::{Rank, rank};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
use pilothouse_proto::router as proto;
use pilothouse_proto::router::ListUpdate;
use pilothouse_tls::endorsement::Endorsement;

/// The canonical bytes of a list for this protocol version. For versions that this build does not know, it uses the
/// newest known encoding.
pub fn encode(list: &ControllerList, protocol: ProtocolVersion) -> Bytes {
    if protocol.has_versioned_lists() {
        structured::encode(list)
    } else {
        flat::encode(list)
    }
}

/// The digest of a list's canonical bytes, in the scheme that this build uses.
pub fn digest(bytes: &[u8]) -> Digest {
    Digest {
        scheme: DigestScheme::SHA256,
        bytes: Sha256::digest(bytes).into(),
    }
}

/// Decodes the bytes of an offer. Malformed bytes become [`Content::Undecodable`]. `stated` is the digest that the
/// sender claims for them, if any.
pub fn decode(protocol: u32, bytes: &[u8], stated: Option<Digest>) -> Content {
    let decoded = match ProtocolVersion::new(protocol) {
        // `decide` rejects it because of its size, so decoding it would only waste memory.
        _ if bytes.len() > LIST_BYTES_MAX => Err(format!("{} bytes, the limit is {LIST_BYTES_MAX}", bytes.len())),
        Some(ProtocolVersion::FLAT) => flat::decode(bytes).map(|list| Content::Flat {
            addresses: list.addresses,
        }),
        Some(ProtocolVersion::STRUCTURED) => structured::decode(bytes).map(|list| Content::Structured {
            list: Box::new(list),
            computed: digest(bytes),
            stated,
        }),
        _ => Err(format!("this version does not know encoding {protocol}")),
    };
    decoded.unwrap_or_else(|detail| Content::Undecodable { detail })
}

/// Completes a list with the services in the bytes that it was decoded from. [`decode`] leaves them out.
pub fn with_services(list: ControllerList, bytes: &[u8]) -> ControllerList {
    list.with_services(&structured::decode_services(bytes).unwrap_or_default())
}

/// Converts a list update to an offer for [`acceptance::decide`], with the verified signers.
pub fn offer(update: &ListUpdate, from: Offerer, signers: BTreeSet<ControllerId>) -> Offer {
    let content = match update.digest.as_ref().map(digest_from_wire) {
        Some(Err(detail)) => Content::Undecodable { detail },
        Some(Ok(stated)) => decode(update.protocol, &update.list, stated),
        None => decode(update.protocol, &update.list, None),
    };
    Offer {
        from,
        encoded_bytes: update.list.len(),
        content,
        signers,
    }
}

/// Checks whether routers that hold the published list would accept this one after its voters have signed it. Every
/// encoding is decoded again and passed to [`acceptance::decide`], which routers use as well.
///
/// # Errors
/// Returns why a router would reject the list, or [`Refusal::Undecodable`] if an encoding differs from it.
pub fn judge(list: &ControllerList, published: Option<&HeldList>) -> Result<(), Refusal> {
    // The check assumes that the voters of both lists will sign.
    let signers = published
        .into_iter()
        .flat_map(|held| held.list.voters())
        .chain(list.voters())
        .collect();
    Codec::default().encode_and_check(list, published, &signers).map(|_| ())
}

/// A list in one encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    pub protocol: ProtocolVersion,
    /// Canonical bytes, which all sessions with this protocol version share.
    pub bytes: Bytes,
    pub digest: Digest,
    /// Signatures of these bytes, as many as routers need. Only the newest encoding is signed.
    pub endorsements: Vec<proto::Endorsement>,
}

impl Encoded {
    /// Creates the message that sends this list. The router repeats `nonce` in its acknowledgement or refusal.
    pub fn update(&self, nonce: u64) -> ListUpdate {
        ListUpdate {
            with_primary: Vec::new(),
            nonce,
            protocol: self.protocol.get(),
            list: self.bytes.clone(),
            digest: Some(digest_to_wire(self.digest)),
            endorsements: self.endorsements.clone(),
            // This field is not used: the lists of a bridge are sent as updates of their own.
            bridge: Vec::new(),
            reset_trust: false,
            ack_after_ms: 0,
        }
    }
}

/// A list in all encodings, with the exact bytes that were checked. Only [`Codec::prepare`] creates one, so a
/// controller cannot send a list that routers would reject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publication {
    held: HeldList,
    /// One encoding for each supported protocol version, oldest first.
    encodings: Vec<Encoded>,
    bridge: Vec<Arc<Publication>>,
}

impl Publication {
    /// The list with its digest, which the next list is compared with.
    pub const fn held(&self) -> &HeldList {
        &self.held
    }

    /// Lists that a router may need before it accepts this one, oldest first. They exist if the cluster shrank to one
    /// voter: the last list that two of its own voters signed, and the list that shrank the cluster, which a leaving
    /// voter also signed.
    pub fn bridge(&self) -> &[Arc<Self>] {
        &self.bridge
    }

    /// Adds the bridge, if this list needs one. `last` is the previously published list, if there is one.
    #[must_use]
    pub fn after(self, last: Option<&Arc<Self>>) -> Self {
        // A list needs a bridge if it has the highest rank only because of an earlier list. It then has a single voter.
        let needs_bridge = !self.stands_alone() && self.held.rank == Rank::Majority;
        let Some(last) = last.filter(|_| needs_bridge) else {
            return self;
        };
        // The bridge is inherited, and grows to two lists: first the last list that stands alone, and then the list
        // after it, which shrank the cluster.
        let mut bridge = last.bridge.clone();
        let is_same_version = last.held.list.version() == self.held.list.version();
        if !is_same_version && (last.stands_alone() || bridge.len() == 1) {
            bridge.push(Arc::clone(last));
        }
        Self { bridge, ..self }
    }

    /// Whether the signatures of its own voters give it the highest rank, so that a router accepts it without any other
    /// list. That takes at least two voters.
    fn stands_alone(&self) -> bool {
        rank(&self.held.list, None, &self.held.signers) == Rank::Majority
    }

    /// Whether this publication has the same list and the same endorsements.
    pub fn says(&self, list: &ControllerList, endorsements: &[Endorsement]) -> bool {
        let newest = self
            .encodings
            .last()
            .expect("the range of supported protocols is never inverted");
        *self.held.list == *list && newest.endorsements == endorsements::sent(list, endorsements)
    }

    /// The newest encoding that a router with this protocol version supports.
    pub fn encoding(&self, protocol: ProtocolVersion) -> &Encoded {
        let understood = self.encodings.iter().rev().find(|encoded| encoded.protocol <= protocol);
        understood.unwrap_or(&self.encodings[0])
    }
}

type Encoder = dyn Fn(&ControllerList, ProtocolVersion) -> Bytes + Send + Sync;

/// Encodes lists and checks the result. Tests can pass a faulty encoder, to show that its lists are not published.
#[derive(Clone)]
pub struct Codec {
    encoder: Arc<Encoder>,
}

impl Default for Codec {
    fn default() -> Self {
        Self::with_encoder(encode)
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Codec").finish_non_exhaustive()
    }
}

impl Codec {
    /// Uses another encoder instead of [`encode`].
    pub fn with_encoder(encoder: impl Fn(&ControllerList, ProtocolVersion) -> Bytes + Send + Sync + 'static) -> Self {
        Self {
            encoder: Arc::new(encoder),
        }
    }

    /// Encodes the list for every supported protocol version, and checks each result like a router that holds the
    /// published list.
    ///
    /// # Errors
    /// Returns why a router would reject the list, or [`Refusal::Undecodable`] if an encoding differs from it.
    pub fn prepare(
        &self,
        list: &ControllerList,
        published: Option<&HeldList>,
        endorsements: &[Endorsement],
    ) -> Result<Publication, Refusal> {
        let signers: BTreeSet<_> = endorsements.iter().map(|endorsement| endorsement.controller).collect();
        let mut encodings = self.encode_and_check(list, published, &signers)?;
        let newest = encodings
            .last_mut()
            .expect("the range of supported protocols is never inverted");
        newest.endorsements = endorsements::sent(list, endorsements);
        let bytes = endorsements::bytes(&newest.endorsements);
        if bytes > ENDORSEMENTS_BYTES_MAX {
            return Err(Refusal::Oversized {
                bytes: newest.bytes.len() + bytes,
            });
        }
        let rank = rank(list, published.map(|held| (&*held.list, held.rank)), &signers);
        let held = HeldList {
            list: Arc::new(list.clone()),
            digest: newest.digest,
            rank,
            signers,
        };
        Ok(Publication {
            held,
            encodings,
            bridge: Vec::new(),
        })
    }

    fn encode_and_check(
        &self,
        list: &ControllerList,
        published: Option<&HeldList>,
        signers: &BTreeSet<ControllerId>,
    ) -> Result<Vec<Encoded>, Refusal> {
        let held = published.cloned().map(Held::of).unwrap_or_default();
        let encode = |protocol| {
            let bytes = (self.encoder)(list, protocol);
            Encoded {
                protocol,
                digest: digest(&bytes),
                bytes,
                endorsements: Vec::new(),
            }
        };
        let encodings: Vec<_> = ProtocolRange::SUPPORTED.versions().map(encode).collect();
        for encoded in &encodings {
            check_encoding(list, encoded, &held, signers)?;
        }
        Ok(encodings)
    }
}

/// Checks that a router would accept the bytes, and that they decode to the same list. Otherwise an encoder could lose
/// a controller and still produce a list that routers accept. `held` is the state of that router, and `signers` are
/// taken as verified.
fn check_encoding(
    list: &ControllerList,
    encoded: &Encoded,
    held: &Held,
    signers: &BTreeSet<ControllerId>,
) -> Result<(), Refusal> {
    let offer = offer(&encoded.update(0), Offerer::Unidentified, signers.clone());
    if let OfferDecision::Refuse(refusal) = acceptance::decide(held, &offer) {
        return Err(refusal);
    }
    let same = match offer.content {
        Content::Structured { list: decoded, .. } => {
            with_services(ControllerList::try_from(*decoded)?, &encoded.bytes) == *list
        }
        Content::Flat { .. } => flat::says(&encoded.bytes, list),
        Content::Undecodable { .. } => false,
    };
    if same {
        Ok(())
    } else {
        let detail = format!("its encoding in protocol {} differs from the list", encoded.protocol);
        Err(Refusal::Undecodable { detail })
    }
}

#[cfg(test)]
mod tests;
