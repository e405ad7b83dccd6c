//! The rustls configurations of each listener and of the clients, derived from certificate, key and trust anchors.
//!
//! During the renewal grace, a listener admits a lapsed certificate, so that the router can renew it.
//!
//! Terms: anchor in `guide/concepts.md`; renewal grace in `domain/replicated/certificates/grace.rs`; lapsed in
//! `tls/trust/router_issuers.rs`.

use std::io;
use std::sync::Arc;

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, NamedGroup, ServerConfig, SignatureScheme};
use strum::VariantArray as _;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

use crate::certificate::read_leaf;
use crate::trust::verify::{ClientVerifier, ServerTrust, ServerVerifier, TrustAnchors};
use pilothouse_domain::principal::RoleKind;

/// An ALPN name that serves as a flag. A router offers it beside `h2` while it presents a renewed certificate that is
/// not on its disk. No server chooses it. It is part of the handshake because that is where controllers learn of
/// certificates.
pub(crate) const UNSAVED_PROTOCOL: &[u8] = b"pilothouse-unsaved";

/// A listening port. It decides which roles may connect, and whether they need a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
pub enum ListenerKind {
    /// Raft and other traffic between controllers.
    Peer,
    /// Router sessions and enrolment. Enrolment comes without a certificate.
    Router,
    /// The admin API, for operators and for controllers that forward a request.
    Admin,
    /// Probes and metrics. Only actions need an admin certificate.
    Http,
}

impl ListenerKind {
    /// The roles whose certificates this port accepts.
    const fn roles(self) -> &'static [RoleKind] {
        match self {
            Self::Peer => &[RoleKind::Controller],
            Self::Router => &[RoleKind::Router, RoleKind::Admin, RoleKind::Controller],
            Self::Admin => &[RoleKind::Admin, RoleKind::Controller],
            Self::Http => &[RoleKind::Admin],
        }
    }

    /// Whether this port rejects a client without a certificate.
    const fn mandatory(self) -> bool {
        matches!(self, Self::Peer | Self::Admin)
    }

    fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Http => vec![b"http/1.1".to_vec()],
            Self::Admin => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Self::Peer | Self::Router => vec![b"h2".to_vec()],
        }
    }
}

/// Built once for each set of credentials, because every handshake needs one of them.
#[derive(Clone)]
pub(crate) struct HandshakeConfigs {
    /// In the order of [`ListenerKind`].
    pub(crate) servers: Vec<ServerConfigs>,
    /// The configuration of the router port when it admits lapsed certificates.
    pub(crate) with_grace: ServerConfigs,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) http_client: Arc<ClientConfig>,
}

impl HandshakeConfigs {
    pub(crate) fn new(
        provider: &Arc<CryptoProvider>,
        anchors: &TrustAnchors,
        key: &Arc<CertifiedKey>,
    ) -> Result<Self, rustls::Error> {
        // The `bool` is `has_grace`, which is set only for `with_grace` below.
        let server = |listener| ServerConfigs::new(provider, anchors, key, listener, false);
        let servers = ListenerKind::VARIANTS
            .iter()
            .copied()
            .map(server)
            .collect::<Result<_, _>>()?;
        let client = client_config(provider, anchors, key)?;
        let http_client = Arc::new(http_client_config(&client));
        Ok(Self {
            servers,
            with_grace: ServerConfigs::new(provider, anchors, key, ListenerKind::Router, true)?,
            client,
            http_client,
        })
    }
}

/// The configurations of one listener. rustls exchanges keys with P-384 whenever both sides can, at several times the
/// cost of a handshake. So that group is used only if this process has a P-384 key, or if a client offers no other
/// group.
#[derive(Clone)]
pub(crate) struct ServerConfigs {
    /// Lacks the P-384 key exchange, unless this process has a P-384 key.
    pub(crate) usual: Arc<ServerConfig>,
    /// For a client that offers none of the groups of `usual`.
    with_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    fn new(
        provider: &CryptoProvider,
        anchors: &TrustAnchors,
        key: &Arc<CertifiedKey>,
        listener: ListenerKind,
        has_grace: bool,
    ) -> Result<Self, rustls::Error> {
        let mut usual = provider.clone();
        let has_p384_key = key
            .key
            .choose_scheme(&[SignatureScheme::ECDSA_NISTP384_SHA384])
            .is_some();
        if !has_p384_key {
            usual.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        }
        Ok(Self {
            usual: server_config(usual, anchors, key, listener, has_grace)?,
            with_p384: server_config(provider.clone(), anchors, key, listener, has_grace)?,
        })
    }

    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let (stream, _) = self.accept_router(stream).await?;
        Ok(stream)
    }

    /// Accepts a connection on any listener, and also returns whether the client has offered [`UNSAVED_PROTOCOL`],
    /// which matters only on the router port.
    pub(crate) async fn accept_router(&self, stream: TcpStream) -> io::Result<(TlsStream<TcpStream>, bool)> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let protocols = start.client_hello().alpn();
        let is_unsaved = protocols.is_some_and(|mut names| names.any(|name| name == UNSAVED_PROTOCOL));
        let offered = start.client_hello().named_groups().unwrap_or_default();
        let usual = &self.usual.crypto_provider().kx_groups;
        let is_usual = usual.iter().any(|group| offered.contains(&group.name()));
        let config = if is_usual { &self.usual } else { &self.with_p384 };
        let stream = start.into_stream(Arc::clone(config)).await?;
        Ok((stream.into(), is_unsaved))
    }
}

/// Issues no session tickets: a resumed session would skip the verification of the client.
fn server_config(
    mut provider: CryptoProvider,
    anchors: &TrustAnchors,
    key: &Arc<CertifiedKey>,
    listener: ListenerKind,
    has_grace: bool,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let clients = ClientVerifier {
        anchors: anchors.clone(),
        roles: listener.roles(),
        mandatory: listener.mandatory(),
        has_grace,
    };
    // AES-128 comes first. It is as strong as the key exchange, and most processors have instructions for its hash,
    // SHA-256, but not for SHA-384.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(clients))
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(Arc::clone(key))));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.ignore_client_order = true;
    config.alpn_protocols = listener.protocols();
    Ok(Arc::new(config))
}

fn client_config(
    provider: &Arc<CryptoProvider>,
    anchors: &TrustAnchors,
    key: &Arc<CertifiedKey>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let algorithms = provider.signature_verification_algorithms;
    let servers = ServerVerifier {
        trust: ServerTrust::Controllers(anchors.clone()),
        algorithms,
    };
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers))
        .with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(Arc::clone(key))));
    // As a time provider, the leaf returns the clock, but no time before its own start. So a device whose clock starts
    // in 1970 can still verify controllers.
    if let Some(Ok(own_leaf)) = key.cert.first().map(|der| read_leaf(der)) {
        config.time_provider = Arc::new(own_leaf);
    }
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Verifies controllers like `client`, but speaks HTTP/1.1 and presents no certificate: the HTTP port rejects
/// certificates of controllers.
fn http_client_config(client: &ClientConfig) -> ClientConfig {
    let mut config = client.clone();
    config.client_auth_cert_resolver = Arc::new(NoClientCertificate);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config
}

/// Accepts any server certificate. Use it only where a forged answer does no harm, as in a liveness probe.
pub(crate) fn unverified_http_client_config(http_client: &ClientConfig) -> ClientConfig {
    with_trust(http_client, ServerTrust::AnyCertificate)
}

/// The same client, with another rule for servers.
pub(crate) fn with_trust(client: &ClientConfig, trust: ServerTrust) -> ClientConfig {
    let algorithms = client.crypto_provider().signature_verification_algorithms;
    let mut config = client.clone();
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(ServerVerifier { trust, algorithms }));
    config
}

#[derive(Debug)]
struct NoClientCertificate;

impl ResolvesClientCert for NoClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}
