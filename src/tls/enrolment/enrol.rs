//! How a controller signs the certificates of routers, and which trust anchors it hands to them. These are traits so
//! that tests can replace them. Join tokens, and who may have a certificate, are checked elsewhere.
//!
//! Terms: anchor, enroll, issuer in `guide/concepts.md`.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};

use crate::authority::{Issuer, LeafSpec, PrivateKey, Request, ValidityPeriod, certificate_text};
use crate::connections::security::Security;
use crate::files::store::CredentialStore;
use crate::rotation::Statement;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::principal::{Principal, Role};

pub const ROUTER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);

pub trait RouterIssuer: Send + Sync {
    /// Signs a certificate for `router` with the key of a request (PKCS#10, DER). Returns a PEM chain, leaf first.
    /// Ignores everything else in the request. The certificate's lifetime counts from `at`. The error is for the log.
    fn sign(&self, request_der: &[u8], router: &RouterId, at: SystemTime) -> Result<String, String>;

    /// SHA-256 of the public key in a request, after verifying that the request was signed with its private key.
    fn key_sha256(&self, request_der: &[u8]) -> Result<[u8; 32], String>;
}

pub trait ClusterTrust: Send + Sync {
    /// The trust domain of the cluster, as in the identity `spiffe://TRUST-DOMAIN/ROLE/ID`.
    fn domain(&self) -> String;

    /// The trust anchors of controllers, as PEM.
    fn ca_controllers(&self) -> String;

    /// The CA's signed and numbered list of trust anchors, if the file of these anchors contains one.
    fn statement(&self) -> Option<Statement> {
        None
    }

    /// SHA-256 of each trust anchor, over its DER.
    fn ca_sha256(&self) -> Vec<[u8; 32]>;
}

/// What a controller needs to enrol routers.
#[derive(Clone, Default)]
pub struct EnrolmentAuthority {
    /// `None` if this controller does not sign certificates.
    pub issuer: Option<Arc<dyn RouterIssuer>>,
    /// `None` if this controller speaks plain text.
    pub trust: Option<Arc<dyn ClusterTrust>>,
}

impl EnrolmentAuthority {
    /// Uses the credentials of `security`, following their reloads.
    pub fn of(security: &Security) -> Self {
        let Some(store) = security.store() else {
            return Self::default();
        };
        let has_issuer = store.files().router_issuer.is_some();
        Self {
            issuer: has_issuer.then(|| Arc::new(store.clone()) as _),
            trust: Some(Arc::new(store.clone())),
        }
    }
}

impl RouterIssuer for CredentialStore {
    fn sign(&self, request_der: &[u8], router: &RouterId, at: SystemTime) -> Result<String, String> {
        let credentials = self.current();
        let (certificate, key) = credentials
            .router_issuer()
            .ok_or("this controller no longer has an issuer of routers")?;
        let issuer = Issuer::open(certificate, &PrivateKey::from_pem(key.to_owned())).map_err(|why| why.to_string())?;
        let principal = Principal {
            domain: credentials.domain().clone(),
            role: Role::Router(router.clone()),
        };
        let request = Request::from_der(request_der).map_err(|why| why.to_string())?;
        let valid = ValidityPeriod::starting(at, ROUTER_CERTIFICATE_LIFETIME);
        let leaf = LeafSpec {
            principal,
            dns: Vec::new(),
            ips: Vec::new(),
            valid,
        };
        issuer.sign(&request, &leaf).map_err(|why| why.to_string())
    }

    fn key_sha256(&self, request_der: &[u8]) -> Result<[u8; 32], String> {
        Request::from_der(request_der)
            .map(|request| request.public_key_sha256())
            .map_err(|why| why.to_string())
    }
}

impl ClusterTrust for CredentialStore {
    fn statement(&self) -> Option<Statement> {
        self.current().statement().cloned()
    }

    fn domain(&self) -> String {
        self.current().domain().to_string()
    }

    fn ca_controllers(&self) -> String {
        self.current().controller_anchors().map(certificate_text).collect()
    }

    fn ca_sha256(&self) -> Vec<[u8; 32]> {
        self.current()
            .controller_anchors()
            .map(|der| Sha256::digest(der).into())
            .collect()
    }
}

impl fmt::Debug for EnrolmentAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrolmentAuthority")
            .field("issuer", &self.issuer.is_some())
            .field("trust", &self.trust.is_some())
            .finish()
    }
}
