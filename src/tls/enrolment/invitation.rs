//! The file that a new controller starts with: one line with its place in the cluster, its certificates and its keys.
//!
//! The invitation of a founder, or of a controller that restores a snapshot, holds the keys unencrypted, because no
//! cluster runs yet.
//!
//! In an invitation of `cluster invite` the keys are *sealed*, which means encrypted. The cluster keeps the *opener*,
//! the secret that decrypts them, and releases it to one host that presents the invitation's token.
//!
//! Terms: founder in `guide/concepts.md`.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};

const PREFIX: &str = "phi1_";
/// The prefix of an invitation that carries bans. Version 0.12 would ignore them, and rejects this prefix.
const PREFIX_WITH_BANS: &str = "phi2_";
/// Most characters of an invitation, which is enough for the bans of as many routers as a cluster can ban.
pub const INVITATION_CHARS_MAX: usize = 16 * 1024 * 1024;
/// Length of the checksum at the end of an invitation, which is the beginning of a SHA-256.
const CHECK_BYTES: usize = 8;

/// These bytes live in files: never change a field number.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
#[non_exhaustive]
pub struct InvitationFile {
    /// The address at which other controllers reach this controller. Its other ports are the next three.
    #[prost(string, tag = "1")]
    pub peer: String,
    /// The peer addresses of the founders, whose ids count from 1; empty unless this controller is a founder.
    #[prost(string, repeated, tag = "2")]
    pub founders: Vec<String>,
    /// The join token for which the cluster releases the opener; empty if the keys are not sealed.
    #[prost(string, tag = "3")]
    pub token: String,
    /// The deadline for the first use of the invitation, in seconds since 1970.
    #[prost(uint64, tag = "4")]
    pub expires_s: u64,
    /// The controller's certificate. This field and the next four are PEM.
    #[prost(string, tag = "5")]
    pub certificate: String,
    #[prost(string, tag = "6")]
    pub ca_controllers: String,
    #[prost(string, tag = "7")]
    pub ca_routers: String,
    #[prost(string, tag = "8")]
    pub ca_admins: String,
    /// The CA certificate with which the controller signs the certificates of routers.
    #[prost(string, tag = "9")]
    pub router_issuer: String,
    /// The encoded `Keys`, which are encrypted after `seal`.
    #[prost(bytes = "vec", tag = "10")]
    keys: Vec<u8>,
    /// The controller's name; empty if it follows from `peer`.
    #[prost(string, tag = "11")]
    pub name: String,
    /// Present if the controller restores a snapshot. The file then has neither founders nor a token.
    #[prost(message, optional, tag = "12")]
    pub restore: Option<Restore>,
}

/// What the invitation of `cluster restore` says about its snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Restore {
    #[prost(bytes = "vec", tag = "1")]
    pub snapshot_sha256: Vec<u8>,
    /// Peer addresses from the operator's settings. Controllers that joined after the snapshot may answer there.
    #[prost(string, repeated, tag = "2")]
    pub later_peers: Vec<String>,
    /// The epoch of the restored cluster; 0 in an invitation of version 0.12, whose host takes its own time.
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    #[prost(message, repeated, tag = "4")]
    pub bans: Vec<Ban>,
}

/// The stored form of a [`pilothouse_domain::recovery::CarriedBan`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Ban {
    /// `router/ID` or `admin/NAME`.
    #[prost(string, tag = "1")]
    pub owner: String,
    #[prost(uint64, optional, tag = "2")]
    pub before_s: Option<u64>,
}

/// The keys of a controller, as PEM.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
#[non_exhaustive]
pub struct Keys {
    /// The key of the controller's own certificate.
    #[prost(string, tag = "1")]
    pub own: String,
    #[prost(string, tag = "2")]
    pub router_issuer: String,
}

/// Why a text is no invitation. The messages never quote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidInvitation {
    #[error("is not an invitation: `pilothouse cluster init`, `cluster invite` and `cluster restore` create one")]
    Other,
    #[error("is cut off or damaged: copy the whole file again")]
    Damaged,
}

/// The hash of the random number that a host sends with its request for the opener. Meanwhile the host sends this hash
/// to callers of its peer port, which shows a controller that the invited address leads to that host.
pub fn host_sha256(host: &[u8]) -> [u8; 32] {
    Sha256::digest(host).into()
}

/// Each opener is random and seals one message, so the nonce can be constant.
fn cipher(opener: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, opener).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
}

impl InvitationFile {
    /// Stores the keys unencrypted.
    pub fn put_keys(&mut self, keys: &Keys) {
        self.keys = keys.encode_to_vec();
    }

    /// Encrypts the keys that `put_keys` has stored, or removes them if that fails. The opener must be random.
    pub fn seal(&mut self, opener: &[u8; 32]) {
        let Some((key, nonce)) = cipher(opener) else {
            self.keys.clear();
            return;
        };
        if key
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.keys)
            .is_err()
        {
            self.keys.clear();
        }
    }

    /// The keys. Pass no opener for an invitation without a token, whose keys are not sealed. Returns `None` if the
    /// opener is missing or wrong.
    pub fn keys(&self, opener: Option<&[u8]>) -> Option<Keys> {
        let mut bytes = zeroize::Zeroizing::new(self.keys.clone());
        let plain = match opener {
            Some(opener) => {
                let (key, nonce) = cipher(opener)?;
                key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?
            }
            None if self.token.is_empty() => &mut bytes,
            None => return None,
        };
        Keys::decode(&*plain).ok()
    }
}

impl fmt::Display for InvitationFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.encode_to_vec();
        bytes.extend(&Sha256::digest(&bytes)[..CHECK_BYTES]);
        let has_bans = self.restore.as_ref().is_some_and(|restore| !restore.bans.is_empty());
        let prefix = if has_bans { PREFIX_WITH_BANS } else { PREFIX };
        write!(f, "{prefix}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl fmt::Debug for InvitationFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the invitation for {}", self.peer)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

impl FromStr for InvitationFile {
    type Err = InvalidInvitation;

    /// Ignores white space, because mail and terminals break long lines.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text: String = text.split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).or(text.strip_prefix(PREFIX_WITH_BANS));
        let encoded = encoded.ok_or(InvalidInvitation::Other)?;
        decode_checked(encoded).ok_or(InvalidInvitation::Damaged)
    }
}

/// Decodes an invitation without its prefix; `None` if it is unreadable or its checksum is wrong.
fn decode_checked(encoded: &str) -> Option<InvitationFile> {
    let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (body, checksum) = bytes.split_last_chunk::<CHECK_BYTES>()?;
    if !Sha256::digest(body).starts_with(checksum) {
        return None;
    }
    InvitationFile::decode(body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> Keys {
        Keys {
            own: "own key".into(),
            router_issuer: "issuer key".into(),
        }
    }

    #[test]
    fn sealed_keys_need_their_opener() {
        let mut file = InvitationFile::default();
        file.put_keys(&keys());
        assert_eq!(file.keys(None), Some(keys()));
        file.token = "token".into();
        file.seal(&[1; 32]);
        assert!(!file.encode_to_vec().windows(3).any(|bytes| bytes == b"key"));
        assert_eq!(
            [None, Some(&[2; 32][..]), Some(&[])].map(|one| file.keys(one)),
            [None, None, None]
        );
        assert_eq!(file.keys(Some(&[1; 32])), Some(keys()));
    }

    #[test]
    fn name_and_restore_keep_their_bytes() {
        let file = InvitationFile {
            name: "n".into(),
            restore: Some(Restore {
                snapshot_sha256: b"s".into(),
                later_peers: vec!["p".into()],
                ..Restore::default()
            }),
            ..InvitationFile::default()
        };
        assert_eq!(file.encode_to_vec(), b"\x5a\x01n\x62\x06\x0a\x01s\x12\x01p");
    }

    #[test]
    fn epoch_and_bans_keep_their_bytes_and_only_bans_change_the_prefix() {
        let mut restore = Restore {
            epoch: 7,
            ..Restore::default()
        };
        let file_with = |restore: &Restore| InvitationFile {
            restore: Some(restore.clone()),
            ..InvitationFile::default()
        };
        assert!(file_with(&restore).to_string().starts_with("phi1_"));
        restore.bans.push(Ban {
            owner: "router/a".into(),
            before_s: Some(9),
        });
        assert_eq!(restore.encode_to_vec(), b"\x18\x07\x22\x0c\x0a\x08router/a\x10\x09");
        let text = file_with(&restore).to_string();
        assert!(text.starts_with("phi2_"));
        assert_eq!(text.parse(), Ok(file_with(&restore)));
    }

    #[test]
    fn text_keeps_its_bytes_and_shows_any_damage() {
        let text = "phi1_CgFwEgFmIAkqAWwyAWM6AXJCAWFKAWlSAwoBa1L4iHTvRfyX";
        let file: InvitationFile = format!("{}\r\n  {}\r\n", &text[..9], &text[9..]).parse().unwrap();
        let anchors = [&file.ca_controllers, &file.ca_routers, &file.ca_admins];
        let texts = [&file.peer, &file.founders[0], &file.certificate, &file.router_issuer];
        assert_eq!(anchors.into_iter().chain(texts).cloned().collect::<String>(), "crapfli");
        assert_eq!((file.expires_s, file.keys(None).unwrap().own), (9, "k".into()));
        assert_eq!(file.to_string(), text);
        for end in PREFIX.len()..text.len() {
            assert_eq!(text[..end].parse::<InvitationFile>(), Err(InvalidInvitation::Damaged));
        }
        assert_eq!("pht1_".parse::<InvitationFile>(), Err(InvalidInvitation::Other));
    }
}
