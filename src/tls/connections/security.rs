//! Transport security: TLS with a verified identity, or plain text where the configuration allows it. Clients dial
//! controllers through `Security`, and controllers accept TCP connections through it. `check_tls` and `webhook_tls`
//! connect to other programs.
//!
//! During the renewal grace, a router may still connect with a lapsed certificate, in order to renew it.
//!
//! Terms: enroll in `guide/concepts.md`; renewal grace in `domain/replicated/certificates/grace.rs`; identity in
//! `tls/certificate.rs`; lapsed in `tls/trust/router_issuers.rs`.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, OtherError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};
use tonic::transport::server::Connected;

use crate::certificate::{Leaf, read_leaf};
use crate::connections::bootstrap_trust::BootstrapClient;
use crate::files::store::CredentialStore;
use crate::trust::handshake::{ListenerKind, unverified_http_client_config};
use crate::trust::verify::VerifyError;
use pilothouse_domain::access::Caller;
use pilothouse_domain::certificates::RouterCertificate;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_net::{ADDRESS_TIMEOUT, DialError, Handshake, Resolver, Stage};

#[derive(Debug, Clone)]
pub enum Security {
    /// Plain text, without identities (`tls.insecure`).
    Plain {
        /// Whether other hosts may connect and be connected to (`tls.insecure_off_loopback`).
        off_loopback: bool,
    },
    /// TLS 1.3 with certificates on both sides.
    Tls(CredentialStore),
    /// TLS 1.3 without a client certificate, for enrolment.
    Bootstrap(BootstrapClient),
}

/// Plain text on loopback.
impl Default for Security {
    fn default() -> Self {
        Self::Plain { off_loopback: false }
    }
}

#[derive(Debug)]
pub struct ControllerConnection {
    pub stream: Stream,
    /// The verified identity of the controller; `None` over plain text.
    pub principal: Option<Principal>,
}

/// Decides whether the identity of the peer is the expected one, and returns the reason if not. The argument is `None`
/// for a peer without a certificate.
pub type PeerCheck = Arc<dyn Fn(Option<&Principal>) -> Result<(), String> + Send + Sync>;

impl Security {
    /// The scheme that an endpoint must have to be dialled: `http://` for plain text, otherwise `https://`.
    pub const fn scheme(&self) -> Scheme {
        match self {
            Self::Plain { .. } => Scheme::Plain,
            Self::Tls(_) | Self::Bootstrap(_) => Scheme::Tls,
        }
    }

    /// The credentials in use; `None` without a certificate.
    pub const fn store(&self) -> Option<&CredentialStore> {
        match self {
            Self::Plain { .. } | Self::Bootstrap(_) => None,
            Self::Tls(store) => Some(store),
        }
    }

    /// Connects to a controller, whichever its id, and verifies its certificate.
    pub async fn dial(&self, to: &Endpoint) -> Result<ControllerConnection, DialError> {
        self.dial_expecting(to, ADDRESS_TIMEOUT, any_peer()).await
    }

    /// Connects to the expected controller. An endpoint can resolve to several addresses, and an address at which
    /// another controller answers is skipped. `within` is the deadline of each address.
    pub async fn dial_expecting(
        &self,
        to: &Endpoint,
        within: Duration,
        expected: PeerCheck,
    ) -> Result<ControllerConnection, DialError> {
        let handshake = match self {
            Self::Plain { off_loopback } => plain_handshake(*off_loopback, expected),
            Self::Bootstrap(bootstrap) => tls_handshake(bootstrap.config(), to, expected),
            Self::Tls(store) => tls_handshake(store.client(), to, expected),
        };
        self.connect(to, within, handshake).await
    }

    /// Connects to the admin port of a controller for HTTP/1.1, over which it serves its dashboard.
    pub async fn dial_pages(&self, to: &Endpoint) -> Result<ControllerConnection, DialError> {
        let mut config = match self {
            Self::Plain { .. } => return self.dial(to).await,
            Self::Bootstrap(bootstrap) => ClientConfig::clone(&bootstrap.config()),
            Self::Tls(store) => ClientConfig::clone(&store.client()),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        self.connect(to, ADDRESS_TIMEOUT, tls_handshake(config.into(), to, any_peer()))
            .await
    }

    /// Connects to the HTTP port of a controller, which serves probes and metrics, and verifies its certificate.
    pub async fn dial_http(&self, to: &Endpoint) -> Result<ControllerConnection, DialError> {
        match self {
            Self::Tls(store) => {
                self.connect(
                    to,
                    ADDRESS_TIMEOUT,
                    tls_handshake(store.current().http_client(), to, any_peer()),
                )
                .await
            }
            _ => self.dial(to).await,
        }
    }

    /// As [`Security::dial_http`], but accepts any certificate: a liveness probe must succeed even when the certificate
    /// has expired.
    pub async fn dial_http_unverified(&self, to: &Endpoint) -> Result<ControllerConnection, DialError> {
        match self {
            Self::Tls(store) => {
                let config = Arc::new(unverified_http_client_config(&store.current().http_client()));
                self.connect(to, ADDRESS_TIMEOUT, tls_handshake(config, to, any_peer()))
                    .await
            }
            _ => self.dial(to).await,
        }
    }

    async fn connect(
        &self,
        to: &Endpoint,
        within: Duration,
        handshake: Handshake<ControllerConnection>,
    ) -> Result<ControllerConnection, DialError> {
        match (self.scheme(), to.scheme()) {
            (Scheme::Plain, Scheme::Tls) => Err(DialError::Unsupported(
                "https:// needs a client certificate: set tls.certificate, tls.key and tls.ca_controllers",
            )),
            (Scheme::Tls, Scheme::Plain) => Err(DialError::Unsupported(
                "http:// is plain text, which TLS settings forbid: write https://, or set tls.insecure",
            )),
            _ => pilothouse_net::connect(Resolver::system(), to, within, handshake).await,
        }
    }

    /// Accepts an incoming connection and identifies the caller. It has no deadline of its own.
    pub async fn accept(&self, listener: ListenerKind, stream: TcpStream) -> io::Result<(Stream, Caller)> {
        stream.set_nodelay(true)?;
        match self {
            Self::Plain { off_loopback } => {
                if !off_loopback && !is_loopback(stream.peer_addr()?.ip()) {
                    return Err(unsupported(
                        "plain text from another host is refused: set tls.insecure_off_loopback",
                    ));
                }
                Ok((Stream::Plain(stream), Caller::Plain))
            }
            Self::Bootstrap(_) => Err(unsupported("a server needs a certificate")),
            Self::Tls(store) => {
                let credentials = store.current();
                let stream = credentials.server(listener).accept(stream).await.map_err(readable)?;
                let caller = leaf_of(&stream).map_or(Caller::Anonymous, |leaf| {
                    let made_s = leaf.made_s();
                    Caller::Verified(leaf.principal, made_s)
                });
                Ok((Stream::Tls(Box::new(stream)), caller))
            }
        }
    }

    /// As [`Security::accept`] for the router port. With `has_grace`, a router whose certificate has lapsed passes as
    /// [`Caller::Lapsed`].
    ///
    /// The third value describes the certificate of a router; it is `None` for a lapsed certificate and for other
    /// callers. Its times are 0 if the certificate is unsaved (see `enrolment/renewal.rs`).
    pub async fn accept_router(
        &self,
        stream: TcpStream,
        has_grace: bool,
    ) -> io::Result<(Stream, Caller, Option<RouterCertificate>)> {
        let Self::Tls(store) = self else {
            let (stream, caller) = self.accept(ListenerKind::Router, stream).await?;
            return Ok((stream, caller, None));
        };
        stream.set_nodelay(true)?;
        let credentials = store.current();
        let config = if has_grace {
            credentials.server_with_grace()
        } else {
            credentials.server(ListenerKind::Router)
        };
        let (stream, is_unsaved) = config.accept_router(stream).await.map_err(readable)?;
        // The handshake has verified the certificate. `identify` only reads it, and tells valid from lapsed.
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let issuers = &credentials.anchors().router_issuers;
        let identified = leaf.and_then(|leaf| issuers.identify(leaf, UnixTime::now().as_secs()));
        let (caller, certificate) = identified.unwrap_or((Caller::Anonymous, None));
        // The cluster judges a router by the certificate that it would have after a restart. If the presented
        // certificate is unsaved, only the key of the saved one is known, because a renewal keeps the key.
        let certificate = match certificate {
            Some(shown) if is_unsaved => Some(RouterCertificate::new(shown.key_sha256, 0, 0, 0)),
            shown => shown,
        };
        Ok((Stream::Tls(Box::new(stream)), caller, certificate))
    }
}

fn any_peer() -> PeerCheck {
    Arc::new(|_| Ok(()))
}

/// Accepts only the controller with this id; `None` accepts any. Plain text has no identity to check.
pub fn expect_controller(expected: Option<ControllerId>) -> PeerCheck {
    Arc::new(move |peer| match (peer, expected) {
        (Some(peer), Some(expected)) if peer.role != Role::Controller(expected) => Err(format!(
            "{peer} answered instead of controller {expected}: check the addresses"
        )),
        _ => Ok(()),
    })
}

fn plain_handshake(off_loopback: bool, expected: PeerCheck) -> Handshake<ControllerConnection> {
    Arc::new(move |stream| {
        let peer = stream.peer_addr();
        let checked = expected(None);
        Box::pin(async move {
            let peer = peer.map_err(|why| (Stage::Connect, why.to_string()))?;
            if !off_loopback && !is_loopback(peer.ip()) {
                let reason = "plain text to another host is refused: use https://, or set tls.insecure_off_loopback";
                return Err((Stage::Connect, reason.to_owned()));
            }
            checked.map_err(|why| (Stage::Connect, why))?;
            Ok(ControllerConnection {
                stream: Stream::Plain(stream),
                principal: None,
            })
        })
    })
}

fn tls_handshake(config: Arc<ClientConfig>, to: &Endpoint, expected: PeerCheck) -> Handshake<ControllerConnection> {
    let name = server_name(to);
    Arc::new(move |stream| {
        let connector = TlsConnector::from(Arc::clone(&config));
        let name = name.clone();
        let expected = Arc::clone(&expected);
        Box::pin(async move {
            let stream = connector
                .connect(name, stream)
                .await
                .map_err(|why| (Stage::Tls, readable(why).to_string()))?;
            let stream = TlsStream::from(stream);
            let principal = leaf_of(&stream).map(|leaf| leaf.principal);
            expected(principal.as_ref()).map_err(|why| (Stage::Tls, why))?;
            Ok(ControllerConnection {
                stream: Stream::Tls(Box::new(stream)),
                principal,
            })
        })
    })
}

/// Turns a refusal by our own verifier, or an alert from the peer, into a `HandshakeRejection`, because rustls prints
/// only the debug form of our errors. Other errors stay as they are.
pub(super) fn readable(error: io::Error) -> io::Error {
    let (kind, message) = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(ours)))) => (
            ours.downcast_ref().map_or("certificate", VerifyError::kind),
            ours.to_string(),
        ),
        Some(rustls::Error::AlertReceived(alert)) => (
            "alert",
            format!("the peer ended the handshake ({alert:?}): see its log"),
        ),
        _ => return error,
    };
    io::Error::new(error.kind(), HandshakeRejection { kind, message })
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct HandshakeRejection {
    /// The category that `failure_kind` returns, such as `issuer` or `alert`.
    kind: &'static str,
    message: String,
}

/// Sorts the errors of [`Security::accept`] into a few kinds, so that a refused certificate can be told from a port
/// scan. An error that is neither a refusal by our verifier nor an alert from the peer has the kind `transport`.
pub fn failure_kind(error: &io::Error) -> &'static str {
    error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<HandshakeRejection>())
        .map_or("transport", |rejected| rejected.kind)
}

fn unsupported(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, reason)
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

/// The name for the server name indication. It is never compared: identities are verified, host names are not.
pub(super) fn server_name(to: &Endpoint) -> ServerName<'static> {
    let host = to.host().trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).unwrap_or(ServerName::IpAddress(IpAddr::from([0, 0, 0, 0]).into()))
}

/// The leaf certificate of the peer. The handshake has verified that the peer owns its key.
fn leaf_of(stream: &TlsStream<TcpStream>) -> Option<Leaf> {
    let (_, connection) = stream.get_ref();
    let leaf = connection.peer_certificates()?.first()?;
    read_leaf(leaf).ok()
}

#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Connected for Stream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }
}
