//! Converts endorsements, which are signatures of a list, and selects those that are sent with it.

use std::collections::BTreeMap;

use bytes::Bytes;

use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::endorsement::signers_sent;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::router as proto;
use pilothouse_tls::endorsement::Endorsement;

/// Largest total size of the endorsements that are sent with a list, in bytes. Both must fit into one message to a
/// router.
pub const ENDORSEMENTS_BYTES_MAX: usize = 56 * 1024;

pub fn endorsement_to_wire(endorsement: &Endorsement) -> proto::Endorsement {
    proto::Endorsement {
        controller_id: endorsement.controller.get(),
        scheme: endorsement.scheme.into(),
        signature: Bytes::copy_from_slice(&endorsement.signature),
        certificates: endorsement
            .chain
            .iter()
            .map(|certificate| Bytes::copy_from_slice(certificate))
            .collect(),
    }
}

/// Returns `None` if the controller id is 0, or the signature scheme is not one of TLS.
pub fn endorsement_from_wire(endorsement: &proto::Endorsement) -> Option<Endorsement> {
    Some(Endorsement {
        controller: ControllerId::new(endorsement.controller_id)?,
        scheme: endorsement.scheme.try_into().ok()?,
        signature: endorsement.signature.to_vec(),
        chain: endorsement
            .certificates
            .iter()
            .map(|certificate| certificate.to_vec())
            .collect(),
    })
}

/// Selects the endorsements that are sent with a list: as many as a router needs to count the list as signed by a
/// majority, and one more in case a certificate expires.
pub(super) fn sent(list: &ControllerList, endorsements: &[Endorsement]) -> Vec<proto::Endorsement> {
    let by_signer: BTreeMap<_, _> = endorsements
        .iter()
        .map(|endorsement| (endorsement.controller, endorsement))
        .collect();
    let signers = signers_sent(list, &by_signer.keys().copied().collect());
    signers
        .iter()
        .map(|signer| endorsement_to_wire(by_signer[signer]))
        .collect()
}

pub(super) fn bytes(endorsements: &[proto::Endorsement]) -> usize {
    endorsements.iter().map(prost::Message::encoded_len).sum()
}
