//! A router that costs a controller as much as ours, and retries like ours, but costs this machine little: thousands of
//! them share its cores with the controllers. It frames HTTP/2 by hand, verifies nothing and saves nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use pilothouse_domain::retry;
use pilothouse_net::connect_to;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    Ack, ControllerList, ControllerMessage, HeldVersion, Hello, ListUpdate, RegisterRequest, RouterHeartbeat,
    RouterMessage,
};
use pilothouse_router::Timing;
use prost::Message as _;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, NamedGroup, SignatureScheme};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, interval, interval_at, sleep, timeout, timeout_at};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsConnector, rustls};

use crate::http2::{Connection, Event, headers};
use support::pki::Pki;

const TIMING: Timing = Timing::DEFAULT;
/// Ours gives up after ten heartbeats, or after this time.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const SESSION: &str = "/pilothouse.router.v1.RouterControl/Session";
const REGISTER: &str = "/pilothouse.router.v1.RouterControl/Register";

/// Counters for all routers.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Sessions that have a list and an acknowledged registration.
    pub(super) served: AtomicUsize,
    /// Attempts that a controller closed before its part of the handshake.
    pub(super) rejected: AtomicUsize,
    /// Attempts that the router gave up. The controller may have begun its part.
    pub(super) timed_out: AtomicUsize,
    /// Hellos that got a refusal, as from a controller that is still starting.
    pub(super) refused: AtomicUsize,
    /// Finished handshakes that led to neither a session nor a refusal.
    pub(super) wasted: AtomicUsize,
}

pub(super) struct LeanRouter {
    id: String,
    tls: TlsConnector,
    counts: Arc<Counts>,
    spread: Duration,
    is_served: bool,
}

impl LeanRouter {
    pub(super) fn new(id: String, pki: &Pki, counts: Arc<Counts>) -> Self {
        let (chain, key) = pki.chain_and_key(&format!("router/{id}"));
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
            .map(Result::unwrap)
            .collect();
        #[allow(deprecated, reason = "the provider of the product")]
        let provider = CryptoProvider {
            kx_groups: vec![&BasePoint],
            ..rustls::crypto::ring::default_provider()
        };
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyServer));
        let mut config = config
            .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap())
            .unwrap();
        config.resumption = rustls::client::Resumption::disabled();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self {
            id,
            tls: Arc::new(config).into(),
            counts,
            spread: Duration::ZERO,
            is_served: false,
        }
    }

    /// Keeps a session at one of these ports.
    pub(super) async fn run(mut self, ports: watch::Receiver<Vec<u16>>) {
        let mut attempt = 0;
        loop {
            let mut round = ports.borrow().clone();
            rand::seq::SliceRandom::shuffle(&mut round[..], &mut rand::rng());
            for port in round {
                if self.try_port(port).await.is_some() {
                    attempt = 0;
                    break;
                }
            }
            let spread = retry::spread(std::mem::take(&mut self.spread), rand::random());
            sleep(spread.max(retry::delay(TIMING.retry, attempt, rand::random()))).await;
            attempt += 1;
        }
    }

    /// Returns `Some` at the end of a session.
    async fn try_port(&mut self, port: u16) -> Option<()> {
        let dial = async {
            let stream = connect_to(([127, 0, 0, 1], port).into()).await?;
            self.tls.connect("localhost".try_into().unwrap(), stream).await
        };
        let failures = match timeout(TIMING.dial, dial).await {
            Ok(Ok(stream)) => {
                let end = self.session(Connection::over(stream, "localhost", SESSION)).await;
                if std::mem::take(&mut self.is_served) {
                    self.counts.served.fetch_sub(1, Relaxed);
                    return Some(());
                }
                match end {
                    Ok(()) => &self.counts.refused,
                    Err(why) => {
                        println!("{}: {why}", self.id);
                        &self.counts.wasted
                    }
                }
            }
            Ok(Err(why)) if why.kind() == io::ErrorKind::ConnectionRefused => return None,
            Ok(Err(_)) => &self.counts.rejected,
            Err(_) => &self.counts.timed_out,
        };
        failures.fetch_add(1, Relaxed);
        None
    }

    fn hello(&self) -> Hello {
        Hello {
            router_id: self.id.clone(),
            protocol_min: 2,
            protocol_max: 2,
            capabilities: vec!["paced".to_owned()],
            ..Hello::default()
        }
    }

    fn registration(&self) -> RegisterRequest {
        RegisterRequest {
            router_id: self.id.clone(),
            boot_id: vec![1; 16],
            sequence: 1,
            ..RegisterRequest::default()
        }
    }

    /// Returns `Ok` if the controller ends the session with a message or a status.
    async fn session(&mut self, mut connection: Connection<TlsStream<TcpStream>>) -> io::Result<()> {
        let say = |kind| RouterMessage { kind: Some(kind) }.encode_to_vec();
        let registration = self.registration().encode_to_vec();
        let session = connection.call(&say(FromRouter::Hello(self.hello())), false);
        connection.headers = headers("localhost", REGISTER);
        let (mut patience, mut held, mut is_registered) = (TIMING.welcome, None, false);
        let mut heard_at = Instant::now();
        // The welcome starts the heartbeats. Without one, the session ends before this first tick.
        let mut heartbeats = interval_at(heard_at + SILENCE_MAX, SILENCE_MAX);
        loop {
            connection.flush().await?;
            let events = tokio::select! {
                events = timeout_at(heard_at + patience, connection.read()) => events??,
                _ = heartbeats.tick() => {
                    let beat = RouterHeartbeat { held: held.clone(), ..RouterHeartbeat::default() };
                    connection.message(session, &say(FromRouter::Heartbeat(beat)), false);
                    continue;
                }
            };
            heard_at = Instant::now();
            for event in events {
                match event {
                    Event::End(stream) if stream == session => return Ok(()),
                    Event::End(_) if is_registered => {}
                    Event::End(_) => {
                        sleep(TIMING.register_again.base).await;
                        connection.call(&registration, true);
                    }
                    Event::Message(stream, _) if stream != session => is_registered = true,
                    Event::Message(_, bytes) => match ControllerMessage::decode(&bytes[..])?.kind {
                        Some(Kind::Welcome(welcome)) => {
                            heartbeats = interval(TIMING.heartbeat_of(welcome.heartbeat_ms));
                            connection.call(&registration, true);
                        }
                        Some(Kind::Update(update)) => {
                            let (ack, version) = accept(update)?;
                            held = Some(version);
                            connection.message(session, &say(FromRouter::Ack(ack)), false);
                        }
                        Some(Kind::Refused(_)) => return Ok(()),
                        Some(Kind::Heartbeat(heartbeat)) => {
                            let period = TIMING.heartbeat_of(heartbeat.heartbeat_ms);
                            patience = (period * 10).min(SILENCE_MAX);
                            self.spread = TIMING.spread_of(heartbeat.reconnect_spread_ms);
                            if period != heartbeats.period() {
                                heartbeats = interval_at(heard_at + period, period);
                            }
                        }
                        _ => {}
                    },
                }
            }
            if held.is_some() && is_registered && !std::mem::replace(&mut self.is_served, true) {
                self.counts.served.fetch_add(1, Relaxed);
            }
        }
    }
}

fn accept(update: ListUpdate) -> io::Result<(Ack, HeldVersion)> {
    let list = ControllerList::decode(update.list)?;
    let ack = Ack {
        nonce: update.nonce,
        version: list.version,
        digest: update.digest.clone(),
        rank: 3,
    };
    let held = HeldVersion {
        cluster_id: list.cluster_id,
        version: list.version,
        digest: update.digest,
        rank: ack.rank,
    };
    Ok((ack, held))
}

#[derive(Debug)]
struct AnyServer;

type Signed = Result<HandshakeSignatureValid, rustls::Error>;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer,
        _: &[CertificateDer],
        _: &ServerName,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// X25519 with the private key 1. The server does all of its work, and the shared secret is its public key.
#[derive(Debug)]
struct BasePoint;

impl SupportedKxGroup for BasePoint {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        Ok(Box::new(Self))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

impl ActiveKeyExchange for BasePoint {
    fn complete(self: Box<Self>, theirs: &[u8]) -> Result<SharedSecret, rustls::Error> {
        Ok(theirs.into())
    }

    fn pub_key(&self) -> &[u8] {
        const NINE: [[u8; 16]; 2] = [9_u128.to_le_bytes(), [0; 16]];
        NINE.as_flattened()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}
