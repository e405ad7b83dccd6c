//! Certificate verification for both directions of a handshake, called by rustls.
//!
//! The role in the leaf selects the trust anchors for its chain: each role has its own issuers, so the routers' issuer
//! cannot sign a controller. The identity comes from the leaf, whose key the handshake verifies, never from another
//! certificate of the chain. Host names are not compared: addresses change, identities do not (SPIFFE X.509-SVID).
//!
//! During the renewal grace, a listener admits a lapsed certificate, so that the router can renew it.
//!
//! Terms: anchor, issuer in `guide/concepts.md`; renewal grace in `domain/replicated/certificates/grace.rs`; identity
//! in `tls/certificate.rs`; lapsed in `tls/trust/router_issuers.rs`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{FromDer, X509Name};

use crate::certificate::{InvalidLeaf, common_name, issuer_name, read_leaf, unix_time};
use crate::trust::router_issuers::RouterIssuers;
use pilothouse_domain::principal::{Principal, RoleKind, TrustDomain};

pub use crate::pem::INTERMEDIATES_MAX;

#[derive(Debug, Clone, thiserror::Error)]
pub enum VerifyError {
    #[error("the certificate {0}")]
    InvalidLeaf(#[from] InvalidLeaf),
    #[error("the certificate belongs to {principal}, but the trust domain here is {domain}")]
    OtherDomain { principal: Principal, domain: TrustDomain },
    #[error("the certificate belongs to {principal}, but the role {wanted} is needed here")]
    OtherRole {
        principal: Principal,
        /// The accepted roles, joined by "or".
        wanted: String,
    },
    #[error("no issuer of {0} certificates is trusted here")]
    NoAnchor(RoleKind),
    #[error("the certificate has {0} intermediates, the limit is {INTERMEDIATES_MAX}")]
    LongChain(usize),
    /// The chain does not lead to a trust anchor, or a certificate of it is not valid now.
    #[error("the certificate of {principal} is not valid: {}", chain_error(reason, issuers))]
    Chain {
        principal: Box<Principal>,
        reason: Error,
        /// Describes the issuer that the certificate names, and those that are trusted for its role.
        issuers: Box<str>,
    },
}

impl VerifyError {
    /// Errors of one kind have the same remedy.
    pub(crate) fn kind(&self) -> &'static str {
        use CertificateError::{ExpiredContext, NotValidYetContext};
        match self {
            Self::Chain {
                reason: Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }),
                ..
            } => "validity",
            Self::Chain { .. } => "issuer",
            _ => "identity",
        }
    }
}

/// Describes a chain error. A replaced issuer keeps its name, so its old certificates fail with a bad signature rather
/// than an unknown issuer.
fn chain_error(reason: &Error, issuers: &str) -> String {
    match reason {
        Error::InvalidCertificate(CertificateError::BadSignature | CertificateError::UnknownIssuer) => format!(
            "no issuer trusted here signed it ({reason}; {issuers}): renew it with \
             `pilothouse pki renew`, or add its issuer here if it is new"
        ),
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "an issuer signs in a way that the TLS library cannot verify, such as with P-521, ECDSA with SHA-512, or \
              SHA-1: use P-256 or P-384 with SHA-256 or SHA-384, Ed25519, or RSA"
            .to_owned(),
        Error::InvalidCertificate(CertificateError::Other(OtherError(other)))
            if matches!(other.downcast_ref(), Some(webpki::Error::NameConstraintViolation)) =>
        {
            "an issuer has a name constraint that excludes it, or one on URIs, which the TLS library cannot check: use \
             an issuer without it"
                .to_owned()
        }
        Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        ) => {
            format!("check the clock of this host, or renew it ({reason})")
        }
        reason => reason.to_string(),
    }
}

/// The error for a chain that does not verify. It names the leaf's issuer, and the issuers that `verifier` trusts.
fn untrusted(
    principal: Principal,
    reason: Error,
    leaf: &CertificateDer<'_>,
    verifier: &Arc<dyn ClientCertVerifier>,
) -> VerifyError {
    let trusted: Vec<_> = verifier
        .root_hint_subjects()
        .iter()
        .filter_map(|subject| X509Name::from_der(subject.as_ref()).ok())
        .map(|(_, name)| common_name(&name))
        .collect();
    let issuers = format!("it names {:?}, trusted is {trusted:?}", issuer_name(leaf)).into();
    VerifyError::Chain {
        principal: Box::new(principal),
        reason,
        issuers,
    }
}

impl From<VerifyError> for Error {
    fn from(why: VerifyError) -> Self {
        Self::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why))))
    }
}

/// The trust anchors of each role that a process verifies, in the forms that rustls needs.
#[derive(Debug, Clone)]
pub struct TrustAnchors {
    domain: TrustDomain,
    /// Verifies a controller as a server, or as the signer of a list.
    controllers: Arc<RootCertStore>,
    routers: Option<Arc<dyn ClientCertVerifier>>,
    admins: Option<Arc<dyn ClientCertVerifier>>,
    /// The same anchors as `controllers`, for a controller that connects as a client.
    controllers_as_clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Recognizes the lapsed certificates of routers. `new` leaves it empty, and `Credentials::load` fills it.
    pub(crate) router_issuers: Arc<RouterIssuers>,
}

impl TrustAnchors {
    /// `routers` and `admins` are `None` for a process that does not serve them.
    ///
    /// # Errors
    /// The message of rustls if a store has no trust anchor.
    pub(crate) fn new(
        domain: TrustDomain,
        provider: &Arc<CryptoProvider>,
        controllers: RootCertStore,
        routers: Option<RootCertStore>,
        admins: Option<RootCertStore>,
    ) -> Result<Self, String> {
        let as_clients = |roots: Arc<RootCertStore>| {
            let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
            builder.build().map_err(|error| error.to_string())
        };
        let controllers = Arc::new(controllers);
        Ok(Self {
            domain,
            routers: routers.map(|roots| as_clients(Arc::new(roots))).transpose()?,
            admins: admins.map(|roots| as_clients(Arc::new(roots))).transpose()?,
            controllers_as_clients: as_clients(Arc::clone(&controllers))?,
            controllers,
            algorithms: provider.signature_verification_algorithms,
            router_issuers: Arc::default(),
        })
    }

    pub(crate) const fn domain(&self) -> &TrustDomain {
        &self.domain
    }

    /// The identity that a chain claims, after all checks except those of signatures and expiry.
    fn claimed(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        wanted: &[RoleKind],
    ) -> Result<Principal, VerifyError> {
        if intermediates.len() > INTERMEDIATES_MAX {
            return Err(VerifyError::LongChain(intermediates.len()));
        }
        let principal = read_leaf(leaf)?.principal;
        if principal.domain != self.domain {
            return Err(VerifyError::OtherDomain {
                principal,
                domain: self.domain.clone(),
            });
        }
        if !wanted.contains(&principal.role.kind()) {
            let wanted = wanted.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ");
            return Err(VerifyError::OtherRole { principal, wanted });
        }
        Ok(principal)
    }

    /// Verifies the certificate that a client presented.
    fn client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        wanted: &[RoleKind],
    ) -> Result<ClientCertVerified, VerifyError> {
        let principal = self.claimed(leaf, intermediates, wanted)?;
        let kind = principal.role.kind();
        let verifier = match kind {
            RoleKind::Controller => Some(&self.controllers_as_clients),
            RoleKind::Router => self.routers.as_ref(),
            RoleKind::Admin => self.admins.as_ref(),
        };
        let verifier = verifier.ok_or(VerifyError::NoAnchor(kind))?;
        let verified = verifier.verify_client_cert(leaf, intermediates, now);
        verified.map_err(|reason| untrusted(principal, reason, leaf, verifier))
    }

    /// Whether this is a router's lapsed certificate that would be accepted if it had not lapsed.
    fn has_lapsed(&self, leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>], now: UnixTime) -> bool {
        let Some(lapsed) = self.router_issuers.lapsed(leaf, now.as_secs()) else {
            return false;
        };
        if self.claimed(leaf, intermediates, &[RoleKind::Router]).is_err() {
            return false;
        }
        let verifier = if lapsed.is_of_former_issuer {
            &self.router_issuers.former_verifier
        } else {
            &self.routers
        };
        let Ok(read) = read_leaf(leaf) else { return false };
        // The certificate is verified for its nearest valid second, so the time alone does not fail it.
        let nearest_valid = now.min(unix_time(read.not_after)).max(unix_time(read.not_before));
        verifier
            .as_ref()
            .is_some_and(|verifier| verifier.verify_client_cert(leaf, intermediates, nearest_valid).is_ok())
    }

    /// Whether the key of `leaf` made this signature. The caller has verified the leaf.
    pub(crate) fn verify_signature(
        &self,
        leaf: &CertificateDer<'_>,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let algorithms = self.algorithms.mapping.iter().find(|(known, _)| *known == scheme);
        // A scheme can map to several algorithms. TLS 1.3 allows only the first, which has the scheme's own curve.
        let algorithm = algorithms.and_then(|(_, algorithms)| algorithms.first());
        let leaf = webpki::EndEntityCert::try_from(leaf).ok();
        leaf.zip(algorithm)
            .is_some_and(|(leaf, algorithm)| leaf.verify_signature(*algorithm, message, signature).is_ok())
    }

    /// Verifies the certificate of a controller.
    pub(crate) fn controller(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Principal, VerifyError> {
        let principal = self.claimed(leaf, intermediates, &[RoleKind::Controller])?;
        let chain_failed = |reason| untrusted(principal.clone(), reason, leaf, &self.controllers_as_clients);
        let parsed = ParsedCertificate::try_from(leaf).map_err(chain_failed)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.controllers, intermediates, now, algorithms)
            .map_err(chain_failed)?;
        Ok(principal)
    }
}

/// The methods that rustls declares twice, for clients and for servers. It takes the field that has the algorithms.
macro_rules! verify_handshakes_with {
    ($($algorithms:ident).+) => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("only TLS 1.3 is supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, leaf, signed, &self.$($algorithms).+)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$($algorithms).+.supported_schemes()
        }
    };
}

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) anchors: TrustAnchors,
    /// The roles that may connect.
    pub(crate) roles: &'static [RoleKind],
    /// Whether a client without a certificate is rejected.
    pub(crate) mandatory: bool,
    /// Whether routers with lapsed certificates pass. A completed handshake then does not prove that the certificate is
    /// valid, so the caller must ask `RouterIssuers::identify`.
    pub(crate) has_grace: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    /// Empty, so that a client presents its certificate even if a rollover has just replaced its issuer here.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.anchors.client(leaf, intermediates, now, self.roles) {
            Err(_) if self.has_grace && self.anchors.has_lapsed(leaf, intermediates, now) => {
                Ok(ClientCertVerified::assertion())
            }
            verified => Ok(verified?),
        }
    }

    verify_handshakes_with!(anchors.algorithms);
}

/// Which servers a client accepts.
#[derive(Debug)]
pub(crate) enum ServerTrust {
    /// Any server that owns the key of its certificate. The client must not send secrets.
    AnyCertificate,
    /// Controllers whose chain ends in these trust anchors.
    Controllers(TrustAnchors),
    /// As `Controllers`, but the chain only has to be valid at some moment in this range of Unix seconds, whatever the
    /// clock shows.
    ControllersWithin(TrustAnchors, RangeInclusive<i64>),
}

#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: ServerTrust,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.trust {
            ServerTrust::AnyCertificate => {}
            ServerTrust::Controllers(anchors) => {
                anchors.controller(leaf, intermediates, now)?;
            }
            ServerTrust::ControllersWithin(anchors, range) => {
                // The chain is verified for one moment: the time in the range that is nearest to the leaf's start.
                let begins = read_leaf(leaf).map_or(0, |leaf| leaf.not_before);
                let moment = unix_time(begins.clamp(*range.start(), *range.end()));
                anchors.controller(leaf, intermediates, moment)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_handshakes_with!(algorithms);
}
