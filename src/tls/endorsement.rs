//! Endorsements: the signatures of controllers on the list that routers get. An endorsement is made with a controller's
//! TLS key, and verified against the trust anchors of controllers, which are the CA certificates that sign them.
//! [`pilothouse_domain::endorsement`] decides how many signatures a list needs.
//!
//! The signed message is [`CONTEXT`] followed by the *canonical bytes* of the list: its one fixed encoding, which
//! `proto/router.proto` defines. A TLS handshake signs messages that begin with 64 spaces (RFC 8446, 4.4.3), so neither
//! signature can be used as the other.

use std::collections::BTreeSet;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::SigningKey;
use rustls::{Error, SignatureScheme};

use super::certificate::unix_time;
use crate::files::credentials::Credentials;
use crate::files::store::CredentialStore;
use crate::trust::verify::VerifyError;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::Role;

/// Prefix of the signed message. It separates endorsements from every other use of the key.
pub const CONTEXT: &[u8] = b"pilothouse controller list endorsement 1\0";
/// Largest endorsement in bytes: signature and certificates.
pub const ENDORSEMENT_BYTES_MAX: usize = 8 * 1024;

/// Accepted signature schemes: those of TLS 1.3 for certificate keys.
const SCHEMES: [SignatureScheme; 6] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
];

/// A controller's signature on the canonical bytes of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endorsement {
    /// The signer, as claimed; [`Credentials::verify_endorsement`] checks it against the certificate.
    pub controller: ControllerId,
    /// The number of the signature scheme in the TLS registry.
    pub scheme: u16,
    /// The signature over [`CONTEXT`] and the list.
    pub signature: Vec<u8>,
    /// The signer's certificate, then the intermediates, each as DER.
    pub chain: Vec<Vec<u8>>,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum EndorsementError {
    #[error("it has {bytes} bytes, the limit is {ENDORSEMENT_BYTES_MAX}")]
    Oversized { bytes: usize },
    #[error("it has no certificate")]
    NoCertificate,
    #[error(transparent)]
    Untrusted(#[from] VerifyError),
    #[error("its certificate belongs to {certified}")]
    OtherController { certified: Role },
    #[error("its signature scheme {0:#06x} is not supported")]
    Scheme(u16),
    #[error("its signature does not match the list")]
    Signature,
}

impl Endorsement {
    fn bytes(&self) -> usize {
        self.signature.len() + self.chain.iter().map(Vec::len).sum::<usize>()
    }
}

fn message(list: &[u8]) -> Vec<u8> {
    [CONTEXT, list].concat()
}

/// Signs the canonical bytes of a list. Returns the number of the signature scheme, and the signature.
pub(super) fn sign(key: &dyn SigningKey, list: &[u8]) -> Result<(u16, Vec<u8>), Error> {
    let signer = key
        .choose_scheme(&SCHEMES)
        .ok_or_else(|| Error::General("the key cannot sign lists".into()))?;
    Ok((signer.scheme().into(), signer.sign(&message(list))?))
}

impl Credentials {
    /// Signs the canonical bytes of a list as the controller that owns these credentials.
    ///
    /// # Errors
    /// Returns a message if the certificate does not belong to a controller or its key cannot sign.
    pub fn endorse(&self, list: &[u8]) -> Result<Endorsement, String> {
        let Role::Controller(controller) = self.leaf().principal.role else {
            return Err(format!(
                "the certificate belongs to {}, but only controllers sign lists",
                self.leaf().principal.role
            ));
        };
        let (scheme, signature) = sign(self.signing_key(), list).map_err(|error| error.to_string())?;
        let endorsement = Endorsement {
            controller,
            scheme,
            signature,
            chain: self.chain_below_root().map(<[u8]>::to_vec).collect(),
        };
        let bytes = endorsement.bytes();
        if bytes > ENDORSEMENT_BYTES_MAX {
            return Err(EndorsementError::Oversized { bytes }.to_string());
        }
        Ok(endorsement)
    }

    /// Verifies an endorsement of the canonical bytes of a list. The certificates must be valid at `now`.
    pub fn verify_endorsement(
        &self,
        list: &[u8],
        endorsement: &Endorsement,
        now: UnixTime,
    ) -> Result<ControllerId, EndorsementError> {
        let bytes = endorsement.bytes();
        if bytes > ENDORSEMENT_BYTES_MAX {
            return Err(EndorsementError::Oversized { bytes });
        }
        let chain: Vec<_> = endorsement
            .chain
            .iter()
            .map(|one| CertificateDer::from(one.as_slice()))
            .collect();
        let (leaf, intermediates) = chain.split_first().ok_or(EndorsementError::NoCertificate)?;
        let scheme = SignatureScheme::from(endorsement.scheme);
        if !SCHEMES.contains(&scheme) {
            return Err(EndorsementError::Scheme(endorsement.scheme));
        }
        let certified = self.anchors().controller(leaf, intermediates, now)?.role;
        if certified != Role::Controller(endorsement.controller) {
            return Err(EndorsementError::OtherController { certified });
        }
        let verified = self
            .anchors()
            .verify_signature(leaf, scheme, &message(list), &endorsement.signature);
        verified
            .then_some(endorsement.controller)
            .ok_or(EndorsementError::Signature)
    }
}

impl CredentialStore {
    /// The controllers whose endorsements of `list` are valid now, and the rejected endorsements with the reason.
    pub fn signers(
        &self,
        list: &[u8],
        endorsements: &[Endorsement],
    ) -> (BTreeSet<ControllerId>, Vec<(ControllerId, EndorsementError)>) {
        let credentials = self.current();
        let now = unix_time(self.now_s());
        let mut signers = BTreeSet::new();
        let mut rejected = Vec::new();
        for endorsement in endorsements {
            match credentials.verify_endorsement(list, endorsement, now) {
                Ok(signer) => {
                    signers.insert(signer);
                }
                Err(why) => rejected.push((endorsement.controller, why)),
            }
        }
        (signers, rejected)
    }
}
