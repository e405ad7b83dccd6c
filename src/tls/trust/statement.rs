//! A signed statement of which trust anchors a cluster uses. Controllers and operators only pass it on: a host trusts
//! it because of its signature.
//!
//! When an operator replaces an issuer, `pilothouse pki` signs a statement with a higher number, from which hosts
//! install the new anchors.
//!
//! The statement is kept as an indented section of `ca-controllers.pem`, which other programs skip. So it changes in
//! one step with those anchors, goes wherever the file is copied, and ends when the file is replaced after a theft.
//!
//! Terms: anchor, issuer in `guide/concepts.md`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};

use crate::authority::{Issuer, IssuerError, certificate_text, issuer_scope, plural, section};
use crate::certificate::{has_signed, since_s};
use crate::pem::{self, INTERMEDIATES_MAX};
use pilothouse_domain::principal::RoleKind;

/// Prefix of the signed message. It separates statements from every other use of the key.
const CONTEXT: &[u8] = b"pilothouse trust anchors 1\0";
const LABEL: &str = "PILOTHOUSE ANCHORS";

/// The issuers of each role, as PEM. These bytes live on disks: never change a field number.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Anchors {
    /// The serial number, which increases with each statement of an authority.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(string, tag = "2")]
    pub controllers: String,
    #[prost(string, tag = "3")]
    pub routers: String,
    #[prost(string, tag = "4")]
    pub admins: String,
    /// Replaced issuers of routers. A certificate from one of them is accepted only for its own renewal.
    #[prost(string, tag = "5")]
    pub former_routers: String,
}

/// A statement as it is sent and stored.
#[derive(Clone, PartialEq, Eq, Message)]
struct Signed {
    /// The encoded `Anchors`. The signature covers `CONTEXT` and these bytes.
    #[prost(bytes = "vec", tag = "1")]
    anchors: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    signature: Vec<u8>,
    /// The signer's cross-certificates, newest first, as PEM: in each, an issuer has signed the key of its successor. A
    /// signer without any puts its own certificate here.
    #[prost(string, tag = "3")]
    chain: String,
}

/// [`Anchors`] with a signature that is not verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    anchors: Anchors,
    signed: Signed,
}

impl Statement {
    /// Signs with the issuer of controllers.
    pub fn sign(anchors: Anchors, issuer: &Issuer) -> Result<Self, IssuerError> {
        let bytes = anchors.encode_to_vec();
        let signed = Signed {
            signature: issuer.sign_message(&[CONTEXT, &bytes].concat())?,
            anchors: bytes,
            chain: issuer.chain_pem(),
        };
        Ok(Self { anchors, signed })
    }

    /// The inverse of [`Self::to_bytes`]; `None` if the bytes are empty or malformed, or the number is 0.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let signed = Signed::decode(bytes).ok()?;
        let anchors = Anchors::decode(signed.anchors.as_slice()).ok()?;
        (anchors.number > 0).then_some(Self { anchors, signed })
    }

    /// The form on the wire.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.signed.encode_to_vec()
    }

    /// The statement in the content of a PEM file, if there is one.
    pub fn in_file(content: &str) -> Option<Self> {
        let text = pem::tidy(content);
        let (_, rest) = text.split_once(&format!("-----BEGIN {LABEL}-----"))?;
        let (encoded, _) = rest.split_once("-----END")?;
        Self::from_bytes(&STANDARD.decode(encoded.replace('\n', "")).ok()?)
    }

    /// Its section of a PEM file.
    pub fn to_pem(&self) -> String {
        // Java takes every section at the start of a line for a certificate.
        let section = section(LABEL, &self.to_bytes());
        section.lines().map(|line| format!(" {line}\n")).collect()
    }

    pub const fn anchors(&self) -> &Anchors {
        &self.anchors
    }

    pub const fn number(&self) -> u64 {
        self.anchors.number
    }

    /// Whether it names exactly these issuers of controllers.
    pub(crate) fn names(&self, controllers: &[CertificateDer<'_>]) -> bool {
        pem::certificates(&self.anchors.controllers).is_ok_and(|stated| stated == controllers)
    }

    /// Whether the signer of the statement is one of the `trusted` issuers of controllers, or a successor that they
    /// have signed.
    pub(crate) fn is_signed_by(&self, trusted: &[CertificateDer<'static>]) -> bool {
        let mut signers = trusted.to_vec();
        let chain = pem::certificates(&self.signed.chain).unwrap_or_default();
        // From the oldest cross-certificate on, each successor that a known signer has signed becomes a signer too.
        for cross in chain.into_iter().take(INTERMEDIATES_MAX).rev() {
            let is_issuer = crate::authority::parsed(&cross).is_some_and(|cross| cross.is_ca());
            if is_issuer && signers.iter().any(|signer| has_signed(signer, &cross)) {
                signers.push(cross);
            }
        }
        let message = [CONTEXT, &self.signed.anchors].concat();
        let algorithms = crate::provider::ring().signature_verification_algorithms.all;
        let mut keys = signers
            .iter()
            .filter_map(|signer| webpki::EndEntityCert::try_from(signer).ok());
        keys.any(|key| {
            algorithms.iter().any(|algorithm| {
                key.verify_signature(*algorithm, &message, &self.signed.signature)
                    .is_ok()
            })
        })
    }

    /// Whether the statement would take a host that has the `trusted` issuers of controllers back in time. The serial
    /// number cannot show that to a host without an earlier statement. `holder` is the role of that host.
    ///
    /// A statement goes back if it adds an issuer that is older than the newest trusted one. For a router or an admin,
    /// it also goes back if it names only older issuers. A controller accepts that, because an attacker may have
    /// planted its newest issuer. Issuers that `pilothouse pki` has not created are ignored.
    pub(crate) fn goes_back_from(&self, trusted: &[CertificateDer<'static>], holder: RoleKind) -> bool {
        let newest_s = trusted
            .iter()
            .filter(|anchor| is_pilothouse_issuer(anchor))
            .map(|anchor| since_s(anchor))
            .max();
        let stated = pem::certificates(&self.anchors.controllers).unwrap_or_default();
        let is_older = |anchor: &CertificateDer<'_>| Some(since_s(anchor)) < newest_s;
        let mut ours = stated.iter().filter(|anchor| is_pilothouse_issuer(anchor));
        let drops_newest = holder != RoleKind::Controller && ours.clone().all(is_older);
        drops_newest || ours.any(|anchor| is_older(anchor) && !trusted.contains(anchor))
    }
}

/// Whether `pilothouse pki` has created this anchor.
pub(crate) fn is_pilothouse_issuer(anchor: &CertificateDer<'_>) -> bool {
    issuer_scope(&certificate_text(anchor)).is_ok()
}

/// Names by which hosts compare their anchors for a role: `ROLES:SHA-256` for each certificate of a PEM text.
pub fn anchor_names(kind: RoleKind, pem: &str) -> Vec<String> {
    let name = |anchor: &CertificateDer<'_>| format!("{}:{:x}", plural(kind), Sha256::digest(anchor));
    pem::certificates(pem).unwrap_or_default().iter().map(name).collect()
}

/// When the newest certificate of a PEM text became valid, in Unix seconds; 0 if there is none. Each issuer of an
/// authority begins later than its predecessor, so this identifies it.
pub fn newest_s(pem: &str) -> u64 {
    let certificates = pem::certificates(pem).unwrap_or_default();
    certificates.iter().map(|anchor| since_s(anchor)).max().unwrap_or(0)
}
