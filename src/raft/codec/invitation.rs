//! Converts the invitations of controllers to and from their stored form.
//!
//! An invitation lets a new controller join. Its file contains the controller's private key in sealed form. The cluster
//! stores the `Opener`, the secret that unseals this key, and releases it to one host. `is_promoted` means that the
//! controller is still to become a voter.

use super::CodecError;
use super::membership::decode_id;
use super::token::{self, decode_hash};
use pilothouse_domain::ids::TokenId;
use pilothouse_domain::invitation::{Invitation, Opener};
use pilothouse_proto::store;

pub(super) fn encode(id: &TokenId, invitation: &Invitation) -> store::Invitation {
    store::Invitation {
        id: id.to_bytes().into(),
        controller_id: invitation.controller.get(),
        peer: invitation.peer.to_string(),
        secret_sha256: invitation.secret_sha256.into(),
        opener: invitation.opener.0.into(),
        expires_ms: invitation.expires_ms,
        is_promoted: invitation.is_promoted,
        used_by_sha256: invitation.used_by.map_or_else(Vec::new, Into::into),
    }
}

pub(super) fn decode(stored: store::Invitation) -> Result<(TokenId, Invitation), CodecError> {
    let controller = decode_id(stored.controller_id)?;
    let peer = stored
        .peer
        .parse()
        .map_err(|why| CodecError::invalid("an address", why))?;
    let secret_sha256 = decode_hash(&stored.secret_sha256)?;
    let opener = Opener(decode_hash(&stored.opener)?);
    let mut invitation = Invitation::new(controller, peer, secret_sha256, opener, stored.expires_ms);
    invitation.is_promoted = stored.is_promoted;
    if !stored.used_by_sha256.is_empty() {
        invitation.used_by = Some(decode_hash(&stored.used_by_sha256)?);
    }
    Ok((token::decode_id(&stored.id)?, invitation))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn invitation_keeps_its_bytes() {
        let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
        let [id, peer] = [field(1, &[7; 16]), field(3, b"https://c:1")];
        let [secret, opener, used] = [4, 5, 8].map(|tag| field(tag, &[tag; 32]));
        let bytes = [id, vec![16, 4], peer, secret, opener, vec![48, 99, 56, 1], used].concat();
        let (id, read) = decode(store::Invitation::decode(&*bytes).unwrap()).unwrap();
        assert_eq!(
            (read.controller.get(), read.expires_ms, read.opener.0),
            (4, 99, [5; 32])
        );
        assert_eq!((read.secret_sha256, read.used_by), ([4; 32], Some([8; 32])));
        assert_eq!(encode(&id, &read).encode_to_vec(), bytes);
    }
}
