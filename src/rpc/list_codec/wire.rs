//! Converts the versions and digests of lists, and public keys.

use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::controller_list::{Digest, DigestScheme, ListVersion};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::membership::PublicKey;
use pilothouse_proto::router as proto;

pub fn list_version_to_wire(version: ListVersion) -> proto::ListVersion {
    proto::ListVersion {
        epoch: version.epoch.get(),
        index: version.index,
    }
}

pub fn digest_to_wire(digest: Digest) -> proto::Digest {
    proto::Digest {
        scheme: digest.scheme.0,
        value: digest.bytes.to_vec(),
    }
}

pub fn held_to_wire(held: HeldVersion) -> proto::HeldVersion {
    proto::HeldVersion {
        cluster_id: held.cluster.to_bytes().to_vec(),
        version: Some(list_version_to_wire(held.version)),
        digest: held.digest.map(digest_to_wire),
        rank: held.rank.map_or(0, Rank::to_wire),
    }
}

pub fn public_key_to_wire(key: &PublicKey) -> proto::PublicKey {
    proto::PublicKey {
        scheme: key.scheme,
        value: key.bytes.clone(),
    }
}

pub fn public_key_from_wire(key: proto::PublicKey) -> PublicKey {
    PublicKey {
        scheme: key.scheme,
        bytes: key.value,
    }
}

/// Returns `None` if either part is 0, which means "absent".
pub fn list_version_from_wire(version: &proto::ListVersion) -> Option<ListVersion> {
    ListVersion::from_wire(version.epoch, version.index)
}

/// Returns `None` if the scheme is 0, which means "absent", or if a digest of an unknown scheme does not have 32 bytes.
/// With 32 bytes, a digest keeps its unknown scheme.
///
/// # Errors
/// Returns the reason if the length is wrong for SHA-256.
pub fn digest_from_wire(digest: &proto::Digest) -> Result<Option<Digest>, String> {
    let scheme = DigestScheme(digest.scheme);
    match <[u8; 32]>::try_from(digest.value.as_slice()) {
        _ if digest.scheme == 0 => Ok(None),
        Ok(bytes) => Ok(Some(Digest { scheme, bytes })),
        Err(_) if scheme == DigestScheme::SHA256 => {
            Err(format!("its digest has {} bytes, SHA-256 has 32", digest.value.len()))
        }
        Err(_) => Ok(None),
    }
}

/// The list that a router holds; `None` if the cluster or the version is missing.
pub fn held_from_wire(held: &proto::HeldVersion) -> Option<HeldVersion> {
    Some(HeldVersion {
        cluster: ClusterId::from_slice(&held.cluster_id)?,
        version: held.version.as_ref().and_then(list_version_from_wire)?,
        digest: held
            .digest
            .as_ref()
            .and_then(|digest| digest_from_wire(digest).ok().flatten()),
        rank: Rank::from_wire(held.rank),
    })
}
