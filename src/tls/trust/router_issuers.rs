//! Tells a router's valid certificate from a lapsed one, without verifying it.
//!
//! A *former* issuer of routers is one that was replaced. A router's certificate has *lapsed* if it has expired, comes
//! from a former issuer, or is not valid yet because a controller's clock was ahead. It is then good for nothing but its
//! own renewal.
//!
//! A controller asks this module twice. During the handshake, the verifier makes an exception only for a certificate
//! that this module calls lapsed. Afterwards, `Security::accept_router` asks who the caller is. Both use `identify`, so
//! a certificate that got in through the exception is not taken for a valid one.
//!
//! Terms: issuer in `guide/concepts.md`.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest as _, Sha256};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use crate::authority::parsed;
use crate::certificate::{read_leaf, since_s};
use pilothouse_domain::access::Caller;
use pilothouse_domain::certificates::grace::GracePolicy;
use pilothouse_domain::certificates::{Lapsed, RouterCertificate};
use pilothouse_domain::principal::Role;

#[derive(Debug)]
struct KnownIssuer {
    /// The issuer's subject key identifier, which its leaves repeat as their authority key identifier.
    key_identifier: Vec<u8>,
    /// When the issuer became valid, in Unix seconds.
    since_s: u64,
}

impl KnownIssuer {
    fn read(der: &CertificateDer<'_>) -> Option<Self> {
        Some(Self {
            key_identifier: own_key_identifier(&parsed(der)?)?,
            since_s: since_s(der),
        })
    }
}

/// The issuers of routers that a controller trusts, and those that were replaced.
#[derive(Debug, Default)]
pub(crate) struct RouterIssuers {
    trusted: Vec<KnownIssuer>,
    former: Vec<KnownIssuer>,
    /// Verifies a chain against the former issuers; `None` if there are none.
    pub(crate) former_verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl RouterIssuers {
    /// `former_pem` has the replaced issuers. Those that are still `trusted` do not count as former.
    pub(crate) fn new(trusted: &[CertificateDer<'static>], former_pem: &str) -> Self {
        let mut former = crate::pem::certificates(former_pem).unwrap_or_default();
        former.retain(|issuer| !trusted.contains(issuer));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(former.iter().cloned());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), crate::provider::ring());
        Self {
            trusted: trusted.iter().filter_map(KnownIssuer::read).collect(),
            former: former.iter().filter_map(KnownIssuer::read).collect(),
            former_verifier: verifier.build().ok(),
        }
    }

    /// The caller that a leaf stands for at `now_s`; `None` if the leaf is unreadable or has no identity. The second
    /// value describes the certificate if it is a router's and has not lapsed.
    ///
    /// This verifies no signature, so `Caller::Verified` is only true of a leaf that has passed a handshake.
    pub(crate) fn identify(&self, der: &[u8], now_s: u64) -> Option<(Caller, Option<RouterCertificate>)> {
        let leaf = read_leaf(der).ok()?;
        let x509 = parsed(der)?;
        let made_s = leaf.made_s();
        let Role::Router(router) = &leaf.principal.role else {
            return Some((Caller::Verified(leaf.principal, made_s), None));
        };
        let issuer_key = issuer_key_identifier(&x509);
        // 0 means that the leaf names none of the trusted issuers.
        let issuer_s = find_issuer(&self.trusted, issuer_key.as_ref()).map_or(0, |issuer| issuer.since_s);
        let is_former = find_issuer(&self.former, issuer_key.as_ref()).is_some();
        let key_sha256 = Sha256::digest(x509.public_key().raw);
        let not_after_s = leaf.not_after.try_into().ok()?;
        let certificate = RouterCertificate::new(key_sha256.into(), made_s, not_after_s, issuer_s);
        if is_former || !(leaf.not_before..=leaf.not_after).contains(&now_s.cast_signed()) {
            let lapsed = Lapsed::new(router.clone(), certificate, is_former);
            return Some((Caller::Lapsed(lapsed.into()), None));
        }
        Some((Caller::Verified(leaf.principal, made_s), Some(certificate)))
    }

    /// Writes the issuers into `policy`, which names each by the time at which it became valid.
    pub(crate) fn name_in(&self, policy: &mut GracePolicy) {
        policy.issuers = self.trusted.iter().map(|issuer| issuer.since_s).collect();
        policy.former_issuers = self.former.iter().map(|issuer| issuer.since_s).collect();
    }

    pub(crate) fn lapsed(&self, der: &[u8], now_s: u64) -> Option<Box<Lapsed>> {
        match self.identify(der, now_s)? {
            (Caller::Lapsed(lapsed), _) => Some(lapsed),
            _ => None,
        }
    }
}

fn find_issuer<'a>(issuers: &'a [KnownIssuer], key_identifier: Option<&Vec<u8>>) -> Option<&'a KnownIssuer> {
    issuers
        .iter()
        .find(|issuer| Some(&issuer.key_identifier) == key_identifier)
}

fn own_key_identifier(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let mut extensions = certificate.extensions().iter();
    extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(own) => Some(own.0.to_vec()),
        _ => None,
    })
}

fn issuer_key_identifier(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let mut extensions = certificate.extensions().iter();
    extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(issuer) => Some(issuer.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    })
}
