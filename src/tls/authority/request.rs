//! Certificate requests (PKCS#10). The signer chooses the names in the certificate and ignores those in the request.
//! The request's identity is only compared, to reject a request that was made for another node.

use rcgen::string::Ia5String;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PublicKeyData, SanType, SubjectPublicKeyInfo};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

use super::PrivateKey;
use crate::pem;
use pilothouse_domain::principal::Principal;

/// Largest request, in bytes. One with an ECDSA key and a few names has less than 1 KiB.
pub const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// A verified request: its sender owns the private key.
#[derive(Debug, Clone)]
pub struct Request {
    pub(super) key: SubjectPublicKeyInfo,
    uris: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error(
        "the certificate request has {bytes} bytes, the limit is {REQUEST_BYTES_MAX}: make one for a single identity"
    )]
    TooLarge { bytes: usize },
    #[error("this is not a certificate request ({why}): give a PKCS#10 request, BEGIN CERTIFICATE REQUEST")]
    Unreadable {
        /// What is wrong, as a clause.
        why: &'static str,
    },
    /// The request is not signed with the key it contains, so its sender may not own the key.
    #[error("the certificate request is not signed with its own key: create it again on the node that has the key")]
    Signature,
    #[error("the certificate request has a key of an unsupported type: create an ECDSA P-256 key")]
    Key,
    #[error("this private key cannot be used for a request: remove it, and a new one is created")]
    OwnKey,
    #[error("a new key cannot be created ({why}): check that this system provides randomness, and try again")]
    Creation { why: String },
}

impl Request {
    pub fn from_pem(text: &str) -> Result<Self, RequestError> {
        // PEM is a third larger than the DER and has two more lines.
        if text.len() > 2 * REQUEST_BYTES_MAX {
            return Err(RequestError::TooLarge { bytes: text.len() });
        }
        let der = CertificateSigningRequestDer::from_pem_slice(pem::tidy(text).as_bytes()).map_err(|_| {
            RequestError::Unreadable {
                why: "it has no such section",
            }
        })?;
        Self::from_der(&der)
    }

    pub fn from_der(der: &[u8]) -> Result<Self, RequestError> {
        if der.len() > REQUEST_BYTES_MAX {
            return Err(RequestError::TooLarge { bytes: der.len() });
        }
        let (rest, request) = X509CertificationRequest::from_der(der).map_err(|_| RequestError::Unreadable {
            why: "it is not in that encoding",
        })?;
        if !rest.is_empty() {
            return Err(RequestError::Unreadable {
                why: "it has trailing bytes",
            });
        }
        let key = SubjectPublicKeyInfo::from_der(request.certification_request_info.subject_pki.raw)
            .map_err(|_| RequestError::Key)?;
        let supported = [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ED25519,
        ];
        if !supported.contains(&key.algorithm()) {
            return Err(RequestError::Key);
        }
        request.verify_signature().map_err(|_| RequestError::Signature)?;
        let mut uris = Vec::new();
        for extension in request.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(names) = extension {
                uris.extend(names.general_names.iter().filter_map(|name| match name {
                    GeneralName::URI(uri) => Some((*uri).to_owned()),
                    _ => None,
                }));
            }
        }
        Ok(Self { key, uris })
    }

    /// The URIs that the request contains, unchecked.
    pub fn uris(&self) -> &[String] {
        &self.uris
    }

    /// The first URI of the request that is not `principal`.
    pub fn other_identity_requested(&self, principal: &Principal) -> Option<&str> {
        let own = principal.to_string();
        self.uris.iter().map(String::as_str).find(|uri| *uri != own)
    }

    /// Whether it was made with the key of this certificate (PEM).
    pub fn has_key_of(&self, certificate_pem: &str) -> bool {
        let certificates = pem::certificates(certificate_pem).unwrap_or_default();
        let first = certificates.first().and_then(|first| super::parsed(first));
        first.is_some_and(|first| first.public_key().raw == self.key.subject_public_key_info())
    }

    /// SHA-256 of the public key in the form that certificates have (SubjectPublicKeyInfo).
    pub fn public_key_sha256(&self) -> [u8; 32] {
        Sha256::digest(self.key.subject_public_key_info()).into()
    }
}

#[derive(Debug, Clone)]
pub struct KeyAndRequest {
    /// Stays on the node that created it.
    pub key: PrivateKey,
    pub request_der: Vec<u8>,
    pub request_pem: String,
}

/// Creates an ECDSA P-256 key and a request for `principal`.
pub fn make_request(principal: &Principal) -> Result<KeyAndRequest, RequestError> {
    request_with(principal, generate_key().map_err(creation_failed)?)
}

pub fn make_request_with_key(principal: &Principal, key: &PrivateKey) -> Result<KeyAndRequest, RequestError> {
    request_with(
        principal,
        KeyPair::from_pem(&pem::tidy(key.pem())).map_err(|_| RequestError::OwnKey)?,
    )
}

fn request_with(principal: &Principal, key: KeyPair) -> Result<KeyAndRequest, RequestError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let uri = Ia5String::try_from(principal.to_string()).map_err(creation_failed)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    let request = params.serialize_request(&key).map_err(creation_failed)?;
    Ok(KeyAndRequest {
        key: PrivateKey::from_pem(key.serialize_pem()),
        request_pem: request.pem().map_err(creation_failed)?,
        request_der: request.der().to_vec(),
    })
}

fn creation_failed(why: rcgen::Error) -> RequestError {
    RequestError::Creation { why: why.to_string() }
}

/// A P-256 key. The default of rcgen differs between its versions, and P-384 doubles the time of a storm of handshakes.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
