//! Tells a router's valid certificate from a lapsed one, without verifying it.
//!
//! The verifier lets a lapsed certificate pass only if this module calls it lapsed, so no valid-looking one gets in.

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
use pilothouse_domain::certificates::grace::Policy;
use pilothouse_domain::certificates::{Lapsed, RouterCertificate};
use pilothouse_domain::principal::Role;

/// The identifier of an issuer's key, and when the issuer became valid.
type Known = (Vec<u8>, u64);

#[derive(Debug, Default)]
pub(crate) struct RouterIssuers {
    trusted: Vec<Known>,
    former: Vec<Known>,
    pub(crate) former_verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl RouterIssuers {
    pub(crate) fn new(trusted: &[CertificateDer<'static>], former_pem: &str) -> Self {
        let mut former = crate::pem::certificates(former_pem.as_bytes()).unwrap_or_default();
        former.retain(|one| !trusted.contains(one));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(former.iter().cloned());
        let known = |one: &CertificateDer<'_>| Some((key_identifier(&parsed(one)?, false)?, since_s(one)));
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), crate::provider::ring());
        Self {
            trusted: trusted.iter().filter_map(known).collect(),
            former: former.iter().filter_map(known).collect(),
            former_verifier: verifier.build().ok(),
        }
    }

    /// The caller that a leaf stands for at `now_s`, and the facts of a router's valid certificate.
    pub(crate) fn identify(&self, der: &[u8], now_s: u64) -> Option<(Caller, Option<RouterCertificate>)> {
        let (leaf, read) = (read_leaf(der).ok()?, parsed(der)?);
        let made_s = leaf.made_s();
        let Role::Router(router) = &leaf.principal.role else {
            return Some((Caller::Verified(leaf.principal, made_s), None));
        };
        let issuer = key_identifier(&read, true);
        let among = |known: &[Known]| Some(known.iter().find(|(key, _)| Some(key) == issuer.as_ref())?.1);
        let (key, not_after_s) = (Sha256::digest(read.public_key().raw), leaf.not_after.try_into().ok()?);
        let certificate = RouterCertificate::new(key.into(), made_s, not_after_s, among(&self.trusted).unwrap_or(0));
        let is_former = among(&self.former).is_some();
        Some(if is_former || not_after_s < now_s {
            (
                Caller::Lapsed(Lapsed::new(router.clone(), certificate, is_former).into()),
                None,
            )
        } else {
            (Caller::Verified(leaf.principal, made_s), Some(certificate))
        })
    }

    pub(crate) fn name_in(&self, policy: &mut Policy) {
        let times = |known: &[Known]| known.iter().map(|(_, since_s)| *since_s).collect();
        (policy.issuers, policy.former_issuers) = (times(&self.trusted), times(&self.former));
    }

    pub(crate) fn lapsed(&self, der: &[u8], now_s: u64) -> Option<Box<Lapsed>> {
        match self.identify(der, now_s)? {
            (Caller::Lapsed(lapsed), _) => Some(lapsed),
            _ => None,
        }
    }
}

/// The identifier of a certificate's own key, or of its issuer's.
fn key_identifier(certificate: &X509Certificate<'_>, of_issuer: bool) -> Option<Vec<u8>> {
    let mut extensions = certificate.extensions().iter();
    extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(own) if !of_issuer => Some(own.0.to_vec()),
        ParsedExtension::AuthorityKeyIdentifier(issuer) if of_issuer => {
            Some(issuer.key_identifier.as_ref()?.0.to_vec())
        }
        _ => None,
    })
}
