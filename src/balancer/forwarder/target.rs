//! One server of a service, called a *target*: how to connect to it, and what the forwarder has observed of it.
//!
//! Terms: mute in `guide/concepts.md`; down, probe in `balancer/rules/forwarding.rs`.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::stream;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::metrics::AddressMetrics;
use super::refusals::ClientRefusal;
use super::sockets::Handshake;
use super::{port, sockets};
use pilothouse_balancer_rules::forwarding::{Attempt, Health, Observations, Opening, Traffic};
use pilothouse_domain::services::Address;
use pilothouse_domain::timing::millis;
use pilothouse_net::ServerName;
use pilothouse_net::stagger::{self, Schedule};
use pilothouse_ops::host::descriptors;

/// The next address is tried beside one that has not answered within the interval, as RFC 8305 recommends.
pub(super) const ATTEMPTS: Schedule = Schedule {
    interval: Duration::from_millis(250),
    concurrent_max: 4,
};
/// `Target::signs` packs a [`Traffic`] into one number, so that an answer costs one store. This bit says that the
/// server has sent bytes.
const RECEIVED: u32 = 1;
/// The bits above `RECEIVED` count the new connections that await an answer. This is one step of that count.
const ONE_AWAITING: u32 = 2;

/// An address, shared with its connections.
pub(super) struct Target {
    pub(super) address: Address,
    /// The host name; `None` for an IP address.
    pub(super) name: Option<ServerName>,
    /// Where the forwarder listens.
    listen: SocketAddr,
    pub(super) observations: Mutex<Observations>,
    /// What connections have noticed since the last call of `check`, in units of `RECEIVED` and `ONE_AWAITING`.
    signs: AtomicU32,
    created: Instant,
    /// When the server last sent bytes to any connection, since `created`.
    received_ms: AtomicU64,
    /// The number of open connections, each of which has a `Link`.
    open: AtomicU64,
    pub(super) metrics: AddressMetrics,
}

/// One connection to a target, counted until it is dropped.
pub(super) struct Link {
    pub(super) target: Arc<Target>,
    /// The server's address, even if the name has moved since.
    pub(super) peer: SocketAddr,
}

impl Target {
    pub(super) fn new(address: &Address, listen: SocketAddr, metrics: AddressMetrics) -> Arc<Self> {
        Arc::new(Self {
            address: address.clone(),
            name: ServerName::of(address.endpoint()),
            listen,
            observations: Mutex::default(),
            signs: AtomicU32::new(0),
            created: Instant::now(),
            received_ms: AtomicU64::new(0),
            open: AtomicU64::new(0),
            metrics,
        })
    }

    pub(super) fn health(&self) -> Health {
        self.observations.lock().health()
    }

    pub(super) fn connections(&self) -> u64 {
        self.open.load(Relaxed)
    }

    /// The time since the server last sent bytes to any connection.
    pub(super) fn silence(&self) -> Duration {
        self.created
            .elapsed()
            .saturating_sub(Duration::from_millis(self.received_ms.load(Relaxed)))
    }

    /// Forgets the unanswered connections, and probes the target if it is down. The forwarder calls it when the health
    /// check begins to pass.
    pub(super) fn recovered(self: &Arc<Self>) {
        self.signs.fetch_and(RECEIVED, Relaxed);
        self.observations.lock().stop_waiting();
        if self.health() == Health::Down {
            tokio::spawn(self.clone().probe());
        }
    }

    /// The socket addresses of the target, without a look-up. It is empty for a host name whose addresses are not known
    /// yet.
    pub(super) fn known(&self) -> Vec<SocketAddr> {
        let at = self.address.endpoint();
        let ips = self.name.as_ref().map(ServerName::known).unwrap_or_default();
        let ips = ips.into_iter().chain(at.address());
        ips.map(|ip| SocketAddr::new(ip, at.port())).collect()
    }

    /// Whether the address is a name that the operator has pointed at the forwarder, so that clients can verify
    /// certificates.
    pub(super) fn is_alias(&self) -> bool {
        self.name.is_some() && self.listen.ip().is_loopback() && self.known().contains(&self.listen)
    }

    /// Where the address leads now. The forwarder's own address is left out, because a connection to it would loop.
    pub(super) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        if let Some(name) = &self.name {
            // This waits for a look-up if one is needed. `known` then reads the result.
            Box::pin(name.addresses()).await.map_err(io::Error::other)?;
        }
        let mut addresses = self.known();
        addresses.retain(|at| !port::covers(self.listen, *at));
        if addresses.is_empty() {
            return Err(io::Error::other("it leads to the forwarder itself"));
        }
        Ok(addresses)
    }

    /// Connects for a client. A failure marks the target as down, unless this host lacks descriptors or ports.
    pub(super) async fn connect(self: Arc<Self>, handshake: Handshake) -> Result<(TcpStream, Link), ClientRefusal> {
        let error = match self.first(|at| sockets::connect(at, handshake)).await {
            Ok((server, peer)) => {
                // The server sees the client under the address `from`.
                tracing::debug!(server = %self.address, from = server.local_addr().ok().map(display), "connected");
                return Ok((server, self.link(peer)));
            }
            Err(error) => error,
        };
        tracing::debug!(server = %self.address, reason = error.to_string(), "cannot connect");
        // A shortage on this host says nothing about the address.
        if descriptors::is_exhausted(&error) {
            return Err(ClientRefusal::Descriptors);
        } else if self.known().iter().any(|at| sockets::lacks_ports(&error, at.ip())) {
            return Err(ClientRefusal::Ports);
        }
        self.failed(&error);
        Err(ClientRefusal::Unreachable)
    }

    /// Returns whether the target accepts connections. After a success, it no longer counts as down. A failure is not
    /// recorded.
    pub(super) async fn probe(self: Arc<Self>) -> bool {
        self.first(sockets::probe).await.is_ok()
    }

    /// Tries the IP addresses of the target until one succeeds, and records that success. Later attempts begin with the
    /// IP address that has succeeded.
    async fn first<T, F>(&self, attempt: impl Fn(SocketAddr) -> F) -> io::Result<(T, SocketAddr)>
    where
        F: Future<Output = io::Result<T>>,
    {
        let addresses = self.resolve().await?;
        let attempt_at = async |at| io::Result::Ok((attempt(at).await?, at));
        let (result, at) = match addresses[..] {
            [only] => attempt_at(only).await?,
            _ => {
                let attempts = stream::iter((0..addresses.len()).map(|index| attempt_at(addresses[index])));
                let won = Box::pin(stagger::first(attempts, ATTEMPTS)).await;
                let (first, _others) =
                    won.map_err(|mut errors| errors.pop().unwrap_or_else(|| ErrorKind::NotFound.into()))?;
                first
            }
        };
        if let Some(name) = self.name.as_ref().filter(|_| at != addresses[0]) {
            name.prefer(at.ip());
        }
        if self.record(Attempt::Connected) == Health::Down {
            tracing::info!(address = %self.address, "an address accepts connections again");
        }
        Ok((result, at))
    }

    /// Marks the target as down, and has its name looked up again soon. It logs the failure unless the target was
    /// already down.
    pub(super) fn failed(&self, reason: &dyn Display) {
        self.doubt_name();
        if self.record(Attempt::Failed) != Health::Down {
            let resolution = self.resolution();
            tracing::warn!(address = %self.address, %reason, resolution, "cannot connect to an address; preferring the others");
        }
    }

    /// Says in words where the host name leads; `None` for an IP address, and for a name that has never resolved.
    pub(super) fn resolution(&self) -> Option<String> {
        self.name.as_ref()?.resolution()
    }

    /// Looks the name up again soon, because the server may have moved.
    pub(super) fn doubt_name(&self) {
        self.name.iter().for_each(ServerName::doubt);
    }

    /// Records an attempt, and returns the previous health.
    fn record(&self, attempt: Attempt) -> Health {
        let mut observations = self.observations.lock();
        let before = observations.health();
        observations.attempted(attempt);
        before
    }

    /// Moves what the connections have noticed into `observations`, and returns whether a probe is due. The forwarder
    /// calls it about once a second, and `Observations` measures time in these calls.
    pub(super) fn check(&self) -> bool {
        let signs = self.signs.swap(0, Relaxed);
        let mut observations = self.observations.lock();
        observations.observed(Traffic {
            has_received: signs & RECEIVED != 0,
            awaiting: signs / ONE_AWAITING,
        });
        // `needs_probe` ignores its argument.
        observations.needs_probe(false)
    }

    /// Links a connection of an earlier forwarder, which shows that the address was up.
    pub(super) fn resume(self: Arc<Self>, peer: SocketAddr) -> Link {
        self.record(Attempt::Connected);
        self.link(peer)
    }

    fn link(self: Arc<Self>, peer: SocketAddr) -> Link {
        self.metrics.connections.inc();
        self.metrics.open.inc();
        self.open.fetch_add(1, Relaxed);
        Link { target: self, peer }
    }
}

impl Link {
    /// Notes bytes from the server.
    pub(super) fn received(&self, bytes: u64, at: Instant) {
        self.target.received_ms.store(millis(at - self.target.created), Relaxed);
        self.target.metrics.bytes.inc_by(bytes);
        // This also clears the count of waiting connections, because bytes on any connection show that the server is
        // not mute.
        self.target.signs.store(RECEIVED, Relaxed);
    }

    /// Notes bytes from the client.
    pub(super) fn sent(&self, bytes: u64) {
        self.target.metrics.bytes.inc_by(bytes);
    }

    /// Notes the first event on the connection. A request, or an early close by the server, counts against the server
    /// until it sends bytes to any client.
    pub(super) fn opened(&self, opening: Opening) {
        if opening.awaits_answer() {
            self.target.signs.fetch_add(ONE_AWAITING, Relaxed);
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.target.metrics.open.dec();
        self.target.open.fetch_sub(1, Relaxed);
    }
}
