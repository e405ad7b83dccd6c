//! How a client without a certificate finds out which controllers to trust.
//!
//! It uses two connections. On the first it accepts any server, sends no secret, and asks for the trust anchors of
//! controllers. It keeps only those whose fingerprint is in its join token. On the second it verifies the controller
//! against them, and only then sends the secret.
//!
//! The *join token* is what `pilothouse token create` writes. It has the secret for which a host gets its certificate.
//!
//! Terms: anchor, issuer in `guide/concepts.md`.

use std::fmt;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use sha2::{Digest, Sha256};

use crate::authority::merge_bundles;
use crate::files::credentials::ANCHORS_MAX;
use crate::trust::verify::{ServerTrust, ServerVerifier, TrustAnchors};
use pilothouse_domain::principal::TrustDomain;
use pilothouse_ops::OpaqueArc;

/// TLS settings of a client without a certificate.
#[derive(Clone)]
pub struct BootstrapClient(OpaqueArc<Arc<ClientConfig>>);

impl fmt::Debug for BootstrapClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BootstrapClient")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error("the issuers that the controller sent are not readable")]
    Unreadable,
    #[error(
        "none of the {sent} issuers that the controller sent is in the token: another cluster made this token, or \
         the issuer was replaced since; create a new token"
    )]
    NoFingerprint { sent: usize },
    #[error("the issuers that the controller sent cannot be used ({0})")]
    Unusable(String),
}

impl BootstrapClient {
    /// Accepts any server. The caller must not send secrets.
    pub fn accept_any_server_certificate() -> Result<Self, BootstrapError> {
        let provider = crate::provider::ring();
        Self::with_trust(&provider, ServerTrust::AnyCertificate)
    }

    /// Accepts controllers whose chain ends in one of the issuers in `pem`, ignoring those without a matching
    /// fingerprint (SHA-256 over the DER). Also returns the matching issuers as PEM.
    pub fn with_pinned_issuers(
        domain: TrustDomain,
        pem: &str,
        fingerprints: &[[u8; 32]],
    ) -> Result<(Self, String), BootstrapError> {
        let sent: Vec<CertificateDer<'_>> = CertificateDer::pem_slice_iter(pem.as_bytes())
            .take(ANCHORS_MAX)
            .collect::<Result<_, _>>()
            .map_err(|_| BootstrapError::Unreadable)?;
        let sent_count = sent.len();
        let trusted: Vec<_> = sent
            .into_iter()
            .filter(|issuer| fingerprints.contains(&Sha256::digest(issuer).into()))
            .collect();
        if trusted.is_empty() {
            return Err(BootstrapError::NoFingerprint { sent: sent_count });
        }
        let mut roots = RootCertStore::empty();
        for issuer in &trusted {
            roots
                .add(issuer.clone())
                .map_err(|why| BootstrapError::Unusable(why.to_string()))?;
        }
        let provider = crate::provider::ring();
        // A client verifies neither routers nor admins, so it has no trust anchors for those roles.
        let anchors = TrustAnchors::new(domain, &provider, roots, None, None).map_err(BootstrapError::Unusable)?;
        let texts: Vec<String> = trusted
            .iter()
            .map(|issuer| crate::authority::certificate_text(issuer))
            .collect();
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        let bundle = merge_bundles(&texts).map_err(|why| BootstrapError::Unusable(why.to_string()))?;
        Ok((Self::with_trust(&provider, ServerTrust::Controllers(anchors))?, bundle))
    }

    fn with_trust(provider: &Arc<CryptoProvider>, trust: ServerTrust) -> Result<Self, BootstrapError> {
        let servers = ServerVerifier {
            trust,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|why| BootstrapError::Unusable(why.to_string()))?;
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers))
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self(OpaqueArc::new(Arc::new(config))))
    }

    pub(crate) fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0)
    }
}
