//! The addresses of a forwarder, with what it has observed of each.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::metrics::{AddressMetrics, ForwardMetrics};
use crate::config::Forward;
use crate::status::AddressStatus;
use pilothouse_domain::controller_list::{Backend, ControllerList};
use pilothouse_domain::ids::Zone;
use pilothouse_domain::services::Address;
use pilothouse_domain::services::forwarding::{self, Attempt, Health, Observations, Standing};
use pilothouse_net::{ADDRESS_TIMEOUT, Resolver, connect, connect_to};

/// Bits of `Target::signs`: bytes have arrived, and a new connection has sent some since and waits for its first.
const RECEIVED: u8 = 1;
const AWAITED: u8 = 2;

/// The listed addresses, and former ones that still have connections.
pub(super) struct Targets {
    entries: Vec<Entry>,
    listen: SocketAddr,
    grace: Duration,
    zone: Option<Zone>,
    metrics: ForwardMetrics,
    /// It starts at random, because each router of a fleet may open only one connection.
    turn: usize,
}

struct Entry {
    target: Arc<Target>,
    backend: Backend,
    standing: Standing,
    /// When it last was in service.
    since: Instant,
}

/// An address, shared with its connections.
pub(super) struct Target {
    address: Address,
    observations: Mutex<Observations>,
    /// What connections have noticed since the last check.
    signs: AtomicU8,
    /// Where the host name last led.
    resolved: Mutex<Option<SocketAddr>>,
    /// Ends the present connections.
    closing: Mutex<CancellationToken>,
    metrics: AddressMetrics,
}

/// One connection to a target, counted until it is dropped.
pub(super) struct Connection<'a> {
    target: &'a Target,
    pub(super) closing: CancellationToken,
}

impl Targets {
    pub(super) const fn new(config: &Forward, zone: Option<Zone>, metrics: ForwardMetrics, turn: usize) -> Self {
        Self {
            entries: Vec::new(),
            listen: config.listen,
            grace: config.grace,
            zone,
            metrics,
            turn,
        }
    }

    /// Follows a new list. Returns whether it has an address for new connections.
    pub(super) fn update(&mut self, backends: &[Backend], list: &ControllerList) -> bool {
        let backends: Vec<_> = backends
            .iter()
            .filter(|one| !leads_to(&one.address, self.listen))
            .collect();
        for backend in &backends {
            match self
                .entries
                .iter_mut()
                .find(|entry| entry.backend.address == backend.address)
            {
                Some(entry) => entry.backend.clone_from(backend),
                None => self.entries.push(Entry {
                    target: Target::new(&backend.address, &self.metrics),
                    backend: (*backend).clone(),
                    standing: Standing::Serving,
                    since: Instant::now(),
                }),
            }
        }
        for entry in &mut self.entries {
            if entry.standing == Standing::Serving {
                entry.since = Instant::now();
            }
            entry.standing = match backends.contains(&&entry.backend) {
                true if entry.backend.drained => Standing::Drained,
                true => Standing::Serving,
                false if list.get(entry.backend.controller).is_some() => Standing::Withdrawn,
                false => Standing::Removed,
            };
        }
        !backends.is_empty()
    }

    /// The listed addresses, in the order in which the next connection tries them.
    pub(super) fn order(&mut self) -> Vec<Arc<Target>> {
        self.turn = self.turn.wrapping_add(1);
        let listed = self.entries.iter().filter(|entry| entry.standing.is_listed());
        let ranked = listed.map(|one| {
            (
                one.target.clone(),
                one.target.health(),
                one.backend.rank(self.zone.as_ref()),
            )
        });
        forwarding::order(ranked, self.turn)
    }

    pub(super) fn all(&self) -> Vec<Arc<Target>> {
        self.entries.iter().map(|entry| entry.target.clone()).collect()
    }

    /// Ends the connections whose time is over, forgets former addresses without any, and returns the status of the rest.
    pub(super) fn settle(&mut self) -> Vec<AddressStatus> {
        let serves = |entry: &Entry| entry.standing == Standing::Serving && entry.target.health() == Health::Up;
        let has_alternative = self.entries.iter().any(serves);
        let answers = |entry: &Entry| entry.target.observations.lock().has_answered();
        let is_answering = self.entries.iter().any(answers);
        self.entries.retain(|entry| {
            if is_answering {
                entry.target.observations.lock().expect_answers();
            }
            let is_over = entry
                .standing
                .ends_connections(entry.since.elapsed(), self.grace, has_alternative);
            if is_over || entry.target.observations.lock().is_dead() {
                std::mem::take(&mut *entry.target.closing.lock()).cancel();
            }
            // Attempts in progress and connections hold the other references.
            let stays = entry.standing.is_listed() || Arc::strong_count(&entry.target) > 1;
            if !stays {
                self.metrics.remove(&entry.backend.address);
            }
            stays
        });
        let status = |entry: &Entry| {
            let health = entry.target.health();
            entry.target.metrics.up.set((health == Health::Up).into());
            AddressStatus {
                address: entry.backend.address.clone(),
                controller: entry.backend.controller,
                zone: entry.backend.zone.clone(),
                standing: entry.standing,
                health,
                connections: entry.target.metrics.open.get().unsigned_abs(),
            }
        };
        self.entries.iter().map(status).collect()
    }
}

/// Whether an address is that of the forwarder itself, so that one connection would open all the others.
fn leads_to(address: &Address, listen: SocketAddr) -> bool {
    let at = address.endpoint();
    let ip = at
        .address()
        .or((at.host() == "localhost").then_some(IpAddr::from([127, 0, 0, 1])));
    let is_local = |ip| listen.ip().is_unspecified() && std::net::UdpSocket::bind((ip, 0)).is_ok();
    at.port() == listen.port() && ip.is_some_and(|ip| ip.to_canonical() == listen.ip() || is_local(ip))
}

impl Target {
    fn new(address: &Address, metrics: &ForwardMetrics) -> Arc<Self> {
        Arc::new(Self {
            address: address.clone(),
            observations: Mutex::default(),
            signs: AtomicU8::new(0),
            resolved: Mutex::default(),
            closing: Mutex::default(),
            metrics: metrics.add(address),
        })
    }

    fn health(&self) -> Health {
        self.observations.lock().health()
    }

    pub(super) fn record(&self, attempt: Attempt) {
        let was_down = self.health() == Health::Down;
        self.observations.lock().attempted(attempt);
        match (was_down, attempt) {
            (true, Attempt::Connected) => {
                tracing::info!(address = %self.address, "an address accepts connections again")
            }
            (false, Attempt::Failed | Attempt::Unanswered) => {
                tracing::warn!(address = %self.address, "cannot connect to an address; preferring the others");
            }
            _ => {}
        }
    }

    /// Connects for a client. `place` tells the caller which of its attempts has won.
    pub(super) async fn attempt(self: Arc<Self>, place: usize) -> io::Result<(TcpStream, usize)> {
        let dialed = self.dial().await;
        self.record(if dialed.is_ok() {
            Attempt::Connected
        } else {
            Attempt::Failed
        });
        Ok((dialed?, place))
    }

    /// Takes in what the connections have noticed, and probes the address if that is not enough.
    pub(super) async fn check(&self) {
        let (signs, has_connections) = (self.signs.swap(0, Relaxed), self.metrics.open.get() > 0);
        self.observations
            .lock()
            .checked(signs & RECEIVED != 0, signs & AWAITED != 0);
        if !self.observations.lock().needs_probe(has_connections) {
            return;
        }
        let connected_to = self.resolved.lock().filter(|_| has_connections);
        let probed = match connected_to {
            Some(at) => dial(at).await,
            None => self.dial().await,
        };
        self.record(match probed.map_err(|error| error.kind()) {
            Ok(_) => Attempt::Connected,
            Err(ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => {
                Attempt::Unanswered
            }
            Err(_) => Attempt::Failed,
        });
    }

    async fn dial(&self) -> io::Result<TcpStream> {
        let to = self.address.endpoint();
        if let Some(ip) = to.address() {
            return dial(SocketAddr::new(ip, to.port())).await;
        }
        let resolving = connect(
            Resolver::system(),
            to,
            ADDRESS_TIMEOUT,
            Arc::new(|stream| Box::pin(async { Ok(stream) })),
        );
        let connected: Result<TcpStream, _> = Box::pin(resolving).await;
        *self.resolved.lock() = connected.as_ref().ok().and_then(|stream| stream.peer_addr().ok());
        connected.map_err(io::Error::other)
    }

    pub(super) fn open(&self) -> Connection<'_> {
        self.metrics.connections.inc();
        self.metrics.open.inc();
        let closing = self.closing.lock().clone();
        Connection { target: self, closing }
    }
}

async fn dial(at: SocketAddr) -> io::Result<TcpStream> {
    timeout(ADDRESS_TIMEOUT, connect_to(at)).await?
}

impl Connection<'_> {
    /// Notes bytes from the server.
    pub(super) fn received(&self, bytes: u64) {
        self.target.metrics.bytes.inc_by(bytes);
        self.target.signs.store(RECEIVED, Relaxed);
    }

    /// Notes bytes from the client. `are_first`: the connection has carried none before.
    pub(super) fn sent(&self, bytes: u64, are_first: bool) {
        self.target.metrics.bytes.inc_by(bytes);
        if are_first {
            self.target.signs.fetch_or(AWAITED, Relaxed);
        }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.target.metrics.open.dec();
    }
}
