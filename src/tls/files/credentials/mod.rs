//! Certificate, key and trust anchors of one process. They are loaded and checked together, and used only if all of
//! them fit.
//!
//! The *statement* is the CA's signed and numbered list of the anchors, which `ca-controllers.pem` may contain too.
//!
//! Terms: anchor, issuer in `guide/concepts.md`.

mod own_chain;
mod pem_files;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{ClientConfig, RootCertStore};

pub use self::pem_files::{ANCHORS_MAX, CredentialsError, FILE_BYTES_MAX};
pub(crate) use self::pem_files::{certificates, read};
#[cfg(feature = "alerts")]
pub(crate) use self::pem_files::{certificates_up_to, key as private_key};

use self::own_chain::OwnChain;
use self::pem_files::{anchors, key, read_key, store};
use crate::authority::{Issuer, PrivateKey};
use crate::certificate::{Leaf, is_root, read_leaf};
use crate::trust::handshake::{HandshakeConfigs, ListenerKind, ServerConfigs, UNSAVED_PROTOCOL};
use crate::trust::router_issuers::RouterIssuers;
use crate::trust::statement::{Statement, anchor_names, newest_s};
use crate::trust::verify::TrustAnchors;
use crate::validity::Validity;
use pilothouse_domain::principal::{RoleKind, TrustDomain};

/// A chain that comes from a renewal, and is not on the disk yet.
#[derive(Clone)]
pub(crate) struct Unsaved {
    pub(crate) pem: String,
    /// The chain that was on the disk at the renewal.
    replaces: Vec<CertificateDer<'static>>,
}

/// Paths of the credentials, and which identity the certificate must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialFiles {
    /// PEM chain: the leaf, then the intermediates.
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub ca_controllers: PathBuf,
    /// The trust anchors of routers. Only controllers need these and `ca_admins`.
    pub ca_routers: Option<PathBuf>,
    pub ca_admins: Option<PathBuf>,
    /// PEM certificate and key of the issuer that signs routers; `None` if this controller does not enrol routers.
    pub router_issuer: Option<(PathBuf, PathBuf)>,
    /// The trust domain that the certificate must have; `None` accepts the one that it names.
    pub trust_domain: Option<TrustDomain>,
    /// The role that the certificate must have.
    pub expected: RoleKind,
}

impl CredentialFiles {
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        let required = [&self.certificate, &self.key, &self.ca_controllers];
        let issuer = self
            .router_issuer
            .iter()
            .flat_map(|(certificate, key)| [certificate, key]);
        required
            .into_iter()
            .chain(&self.ca_routers)
            .chain(&self.ca_admins)
            .chain(issuer)
            .map(PathBuf::as_path)
    }
}

/// Certificate chain, private key and trust anchors, with the rustls configurations made of them.
#[derive(Clone)]
pub struct Credentials {
    leaf: Leaf,
    chain: Vec<CertificateDer<'static>>,
    /// Whether the last certificate of `chain` is a self-signed CA certificate.
    ends_in_root: bool,
    pub(crate) unsaved: Option<Unsaved>,
    /// Verifies peers against the trust anchors of their role.
    anchors: TrustAnchors,
    /// The trust anchors of controllers, without those of the other roles.
    anchor_certificates: Vec<CertificateDer<'static>>,
    /// The names of the trust anchors of all roles, by which hosts compare their anchors.
    trusted: Vec<String>,
    validities: Vec<(&'static str, Validity)>,
    /// The statement in the file of the controllers' anchors. Loading does not verify its signature.
    pub(crate) statement: Option<Arc<Statement>>,
    /// The number of that statement; 0 without one, or if it names other anchors of controllers than the file has.
    offered_anchors: u64,
    /// When the router issuer became valid, in Unix seconds; 0 without one.
    router_issuer_s: u64,
    /// Certificate and key (PEM) of the issuer with which this controller signs routers.
    router_issuer: Option<(String, zeroize::Zeroizing<String>)>,
    configs: HandshakeConfigs,
    key: Arc<CertifiedKey>,
    #[cfg(test)]
    provider: Arc<CryptoProvider>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("leaf", &self.leaf)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Loads all files and checks that they fit together. Accepts an expired certificate: the peers decide whether it
    /// still counts.
    pub fn load(files: &CredentialFiles) -> Result<Self, CredentialsError> {
        Self::load_with(files, certificates(&files.certificate)?)
    }

    /// Like [`Credentials::load`], with a renewed chain (PEM) in place of the one on disk.
    pub(crate) fn load_unsaved(files: &CredentialFiles, pem: &str) -> Result<Self, CredentialsError> {
        let chain = crate::pem::certificates(pem).ok();
        let chain = chain
            .filter(|chain| !chain.is_empty())
            .ok_or_else(|| CredentialsError::Content {
                path: files.certificate.clone(),
                reason: "cannot be replaced by a text without certificates".to_owned(),
            })?;
        let mut credentials = Self::load_with(files, chain)?;
        // This entry in the handshake shows controllers that the certificate would not survive a restart.
        let client = Arc::make_mut(&mut credentials.configs.client);
        client.alpn_protocols.push(UNSAVED_PROTOCOL.to_vec());
        credentials.unsaved = Some(Unsaved {
            pem: pem.to_owned(),
            replaces: certificates(&files.certificate).unwrap_or_default(),
        });
        Ok(credentials)
    }

    /// Loads the files again. An unsaved chain stays in use, unless another chain was put on the disk meanwhile.
    pub(crate) fn load_again(&self, files: &CredentialFiles) -> Result<Self, CredentialsError> {
        let on_disk = certificates(&files.certificate)?;
        match &self.unsaved {
            Some(unsaved) if unsaved.replaces == on_disk => Self::load_unsaved(files, &unsaved.pem),
            _ => Self::load_with(files, on_disk),
        }
    }

    /// Loads the other files around `chain`, which begins with the leaf and must not be empty.
    fn load_with(files: &CredentialFiles, chain: Vec<CertificateDer<'static>>) -> Result<Self, CredentialsError> {
        let provider = crate::provider::ring();
        let leaf = read_leaf(&chain[0]).map_err(|why| CredentialsError::InvalidLeaf {
            path: files.certificate.clone(),
            why,
        })?;
        let domain = files
            .trust_domain
            .clone()
            .unwrap_or_else(|| leaf.principal.domain.clone());
        if leaf.principal.role.kind() != files.expected || leaf.principal.domain != domain {
            let of = files
                .trust_domain
                .as_ref()
                .map_or_else(String::new, |domain| format!(" of {domain}"));
            let principal = Box::new(leaf.principal.clone());
            return Err(CredentialsError::OtherPrincipal {
                path: files.certificate.clone(),
                principal,
                expected: files.expected,
                of,
            });
        }
        let key = certified_key(files, &chain, &provider)?;

        let controllers = anchors(&files.ca_controllers)?;
        let statement = Statement::in_file(&read(&files.ca_controllers)?).map(Arc::new);
        let anchors = trust_anchors(files, &domain, &controllers, statement.as_deref())?;
        let own_chain = OwnChain::new(&chain, &controllers);
        own_chain.check_accepted_by_peers(&anchors, files)?;
        let router_issuer = files
            .router_issuer
            .as_ref()
            .map(|paths| load_router_issuer(paths, &domain, files))
            .transpose()?;
        let validities = own_chain.validities(files)?;
        let issuer_pem = router_issuer.as_ref().map_or("", |(certificate, _)| certificate);
        let router_issuer_s = newest_s(issuer_pem);
        // If an operator has edited the anchors of controllers, the statement is outdated and is not offered.
        let current = statement.as_ref().filter(|statement| statement.names(&controllers));
        let offered_anchors = current.map_or(0, |statement| statement.number());
        let key = Arc::new(key);
        let configs = HandshakeConfigs::new(&provider, &anchors, &key).map_err(|why| CredentialsError::Content {
            path: files.certificate.clone(),
            reason: format!("cannot be used ({why})"),
        })?;
        Ok(Self {
            leaf,
            ends_in_root: ends_in_root(&chain),
            chain,
            unsaved: None,
            anchors,
            trusted: trusted_anchor_names(files)?,
            anchor_certificates: controllers,
            validities,
            statement,
            offered_anchors,
            router_issuer_s,
            router_issuer,
            configs,
            key,
            #[cfg(test)]
            provider,
        })
    }

    /// Copies these credentials with another certificate chain and key (both PEM), keeping the trust anchors.
    pub fn with_identity(&self, chain: &str, key: &PrivateKey) -> Result<Self, String> {
        let provider = crate::provider::ring();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|why| format!("the certificate is not readable PEM ({why})"))?;
        let leaf = chain.first().ok_or("there is no certificate")?;
        let key = key.clone().matching(leaf);
        let leaf = read_leaf(leaf).map_err(|why| format!("the certificate {why}"))?;
        // The library's error may quote a part of the key, so it is dropped.
        let key = PrivateKeyDer::from_pem_slice(key.pem().as_bytes()).map_err(|_| "the key is not readable PEM")?;
        let key = CertifiedKey::from_der(chain.clone(), key, &provider).map_err(|why| why.to_string())?;
        let key = Arc::new(key);
        let configs = HandshakeConfigs::new(&provider, &self.anchors, &key).map_err(|why| why.to_string())?;
        Ok(Self {
            leaf,
            ends_in_root: ends_in_root(&chain),
            chain,
            configs,
            key,
            ..self.clone()
        })
    }

    pub const fn leaf(&self) -> &Leaf {
        &self.leaf
    }

    /// The certificate chain: the leaf, then the intermediates, each as DER.
    pub fn chain(&self) -> impl Iterator<Item = &[u8]> {
        self.chain.iter().map(AsRef::as_ref)
    }

    /// The chain without a root at its end. A verifier must already have the root, and each router would get one copy of
    /// it with each signature of a list.
    pub fn chain_below_root(&self) -> impl Iterator<Item = &[u8]> {
        self.chain().take(self.chain.len() - usize::from(self.ends_in_root))
    }

    pub const fn domain(&self) -> &TrustDomain {
        self.anchors.domain()
    }

    /// The trust anchors of controllers, each as DER.
    pub fn controller_anchors(&self) -> impl Iterator<Item = &[u8]> {
        self.anchor_certificates.iter().map(AsRef::as_ref)
    }

    /// The names of the trust anchors of all roles, sorted. [`anchor_names`] gives their form.
    pub fn trusted(&self) -> &[String] {
        &self.trusted
    }

    /// The validity of each certificate file, by name. A chain ends with the certificate that expires first. A file of
    /// trust anchors ends with the anchor that this process's chain depends on, or else with the anchor that expires
    /// last.
    pub fn validities(&self) -> &[(&'static str, Validity)] {
        &self.validities
    }

    /// Certificate and key (PEM) of the issuer that signs routers, if there is one.
    pub fn router_issuer(&self) -> Option<(&str, &str)> {
        self.router_issuer
            .as_ref()
            .map(|(certificate, key)| (certificate.as_str(), key.as_str()))
    }

    /// The number of the statement that this controller offers to routers. It is 0 if there is no statement, or if the
    /// anchors of controllers in the file are not those that the statement names.
    pub const fn offered_anchors(&self) -> u64 {
        self.offered_anchors
    }

    /// When the issuer that signs routers here became valid, in Unix seconds; 0 if there is none.
    pub const fn router_issuer_s(&self) -> u64 {
        self.router_issuer_s
    }

    /// The configuration of the router port if it admits lapsed certificates: router certificates that have expired,
    /// or whose issuer was replaced.
    pub(crate) fn server_with_grace(&self) -> &ServerConfigs {
        &self.configs.with_grace
    }

    pub(crate) fn signing_key(&self) -> &dyn SigningKey {
        &*self.key.key
    }

    pub(crate) const fn anchors(&self) -> &TrustAnchors {
        &self.anchors
    }

    pub(crate) fn server(&self, listener: ListenerKind) -> &ServerConfigs {
        &self.configs.servers[listener as usize]
    }

    /// The rustls configuration for gRPC clients.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.configs.client)
    }

    pub(crate) fn http_client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.configs.http_client)
    }
}

#[cfg(test)]
impl Credentials {
    /// Copies these credentials with a chain and key that [`Credentials::load`] would reject.
    pub(crate) fn presenting(&self, chain: &str, key: &str) -> Self {
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
            .map(|one| one.expect("PEM"))
            .collect();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
        let key = self.provider.key_provider.load_private_key(key).expect("a key");
        let key = Arc::new(CertifiedKey::new(chain, key));
        Self {
            configs: HandshakeConfigs::new(&self.provider, &self.anchors, &key).expect("usable"),
            key,
            ..self.clone()
        }
    }
}

fn trusted_anchor_names(files: &CredentialFiles) -> Result<Vec<String>, CredentialsError> {
    let mut names = Vec::new();
    for (kind, path) in [
        (RoleKind::Controller, Some(&files.ca_controllers)),
        (RoleKind::Router, files.ca_routers.as_ref()),
        (RoleKind::Admin, files.ca_admins.as_ref()),
    ] {
        if let Some(path) = path {
            names.extend(anchor_names(kind, &read(path)?));
        }
    }
    names.sort();
    names.dedup();
    Ok(names)
}

fn ends_in_root(chain: &[CertificateDer<'_>]) -> bool {
    matches!(chain, [_leaf, .., last] if is_root(last))
}

/// Loads the private key, and checks that it belongs to the chain.
fn certified_key(
    files: &CredentialFiles,
    chain: &[CertificateDer<'static>],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, CredentialsError> {
    let key = key(&files.key, &chain[0])?;
    let unsupported = CredentialsError::Content {
        path: files.key.clone(),
        reason: format!(
            "is {}, which is not supported: {SUPPORTED_KEYS}",
            key_type(key.secret_der())
        ),
    };
    let mismatch = || CredentialsError::Mismatch {
        key: files.key.clone(),
        certificate: files.certificate.clone(),
    };
    let key = CertifiedKey::from_der(chain.to_vec(), key, provider).map_err(|why| match why {
        rustls::Error::InconsistentKeys(_) => mismatch(),
        _ => unsupported,
    })?;
    key.keys_match().map_err(|_| mismatch())?;
    Ok(key)
}

const SUPPORTED_KEYS: &str = "make one of ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";

/// Names the type of an unsupported key by its DER object identifier.
fn key_type(key: &[u8]) -> &'static str {
    const KINDS: [(&str, &[u8]); 6] = [
        ("an ECDSA P-521 key", &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23]),
        ("an ECDSA P-224 key", &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x21]),
        ("an ECDSA secp256k1 key", &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x0a]),
        ("an Ed448 key", &[0x06, 0x03, 0x2b, 0x65, 0x71]),
        (
            "an RSA-PSS key",
            &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0a],
        ),
        (
            "an RSA key of another size",
            &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01],
        ),
    ];
    for (kind, identifier) in KINDS {
        if key.windows(identifier.len()).any(|window| window == identifier) {
            return kind;
        }
    }
    "a key of an unknown type"
}

/// Loads the issuer that signs routers, and checks that it belongs to this trust domain.
fn load_router_issuer(
    (certificate, key): &(PathBuf, PathBuf),
    domain: &TrustDomain,
    files: &CredentialFiles,
) -> Result<(String, zeroize::Zeroizing<String>), CredentialsError> {
    let content = |reason: String| CredentialsError::Content {
        path: certificate.clone(),
        reason,
    };
    let pem = read(certificate)?;
    let key = read_key(key)?;
    let issuer = Issuer::open(&pem, &key).map_err(|why| content(format!("is not a usable issuer: {why}")))?;
    if issuer.kind() != RoleKind::Router || issuer.trust_domain() != domain {
        let kind = issuer.kind();
        let other = issuer.trust_domain();
        return Err(content(format!(
            "signs {kind} certificates of {other}, but the issuer of routers of {domain} is needed"
        )));
    }
    let trusted = files
        .ca_routers
        .as_deref()
        .map(anchors)
        .transpose()?
        .unwrap_or_default();
    if !certificates(certificate)?.iter().any(|own| trusted.contains(own)) {
        return Err(content(
            "is not listed in ca_routers, so the certificates it signs would be rejected: add it there".to_owned(),
        ));
    }
    Ok((pem, zeroize::Zeroizing::new(key.pem().to_owned())))
}

fn trust_anchors(
    files: &CredentialFiles,
    domain: &TrustDomain,
    controllers: &[CertificateDer<'static>],
    statement: Option<&Statement>,
) -> Result<TrustAnchors, CredentialsError> {
    let routers = files.ca_routers.as_deref().map(load_roots).transpose()?;
    let admins = files.ca_admins.as_deref().map(load_roots).transpose()?;
    let trusted = store(&files.ca_controllers, controllers)?;
    let mut verifiers =
        TrustAnchors::new(domain.clone(), &crate::provider::ring(), trusted, routers, admins).map_err(|reason| {
            CredentialsError::Content {
                path: files.ca_controllers.clone(),
                reason,
            }
        })?;
    // A controller also needs the replaced issuers of routers, so that their routers can connect for a renewal.
    if let Some(path) = &files.ca_routers {
        let former = statement.map_or("", |statement| &statement.anchors().former_routers);
        verifiers.router_issuers = Arc::new(RouterIssuers::new(&anchors(path)?, former));
    }
    Ok(verifiers)
}

fn load_roots(path: &Path) -> Result<RootCertStore, CredentialsError> {
    store(path, &anchors(path)?)
}
