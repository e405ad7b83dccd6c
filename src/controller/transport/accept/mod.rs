//! Accepts the connections of one port. Each counts against a limit, and must authenticate and send a first request
//! before a deadline. Connections can be closed all together, or by identity.
//!
//! A [`Gate`] identifies the peer. The server that takes the connection handles its bytes. An identity is a `Bearer`,
//! which is a certificate's owner together with its issue time. A place is one of the port's `Limits::connections`.
//!
//! | module | what it is |
//! |---|---|
//! | `admission` | the order of the handshakes |
//! | `gates` | listeners, and how their connections are authenticated |
//! | `open` | the open connections, and which of them is closed to make room |
//! | `connection` | one connection as a byte stream |
//!
//! In a flood of connections that send nothing, each new one displaces a silent connection, never an active one: the
//! oldest from the source address that has the most is closed. A real client sends its first bytes within milliseconds,
//! and a flood would have to renew itself faster than that to keep clients out. Unfinished handshakes have a limit of
//! the same kind, at which they displace each other. If the whole port is full, a new connection also displaces one
//! that is silent or in its handshake.

pub mod admission;
mod connection;
mod gates;
mod open;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, unconstrained};
use tokio::time::sleep;

use self::admission::{Admission, SourceAddress};
pub use self::connection::Connection;
pub(crate) use self::gates::check_present;
pub use self::gates::{Gate, Listen, LocalSocket, SecuredTcp};
use self::open::{Entry, Open, Stage};
use pilothouse_domain::access::{Bearer, Caller};
use pilothouse_domain::rate_limit::Rate;
use pilothouse_ops::KeyedLogThrottle;
use pilothouse_ops::host::descriptors;
use pilothouse_tls::failure_kind;

/// A connection that has sent nothing by then is closed, so that a port scanner cannot hold a place.
pub const FIRST_BYTES_WITHIN: Duration = Duration::from_secs(10);
/// A connection whose peer accepts no data for this long is closed.
pub const WRITE_STALL_MAX: Duration = Duration::from_secs(20);
/// Longest TLS handshake.
pub const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// Most connections of one port that have sent nothing yet. One more closes the oldest of the source that has most.
pub const SILENT_CONNECTIONS_MAX: usize = 512;
/// Most handshakes that wait for their turn, and most that wait for their peer. This is enough for one second of a
/// flood of 2,000 connections per second.
pub const UNFINISHED_HANDSHAKES_MAX: usize = 2_048;
/// Most connections of one identity to one port. One more closes the oldest.
pub const CONNECTIONS_PER_IDENTITY_MAX: usize = 32;
/// How often a router may connect: 16 times at once, then 4 times per second.
pub const CONNECTIONS_PER_ROUTER: Rate = Rate {
    burst: 16,
    every_ms: 250,
};
/// Most identities whose connection rate is tracked: twice as many as can have sessions here.
pub const PACED_IDENTITIES_MAX: usize = 32_000;
/// Longest wait of an identity that connects more often than `Limits::pace` allows. After it, the connection is closed.
pub const TURN_WITHIN: Duration = Duration::from_secs(1);
/// Most connections without a certificate to the router port. One more closes the oldest.
pub const ANONYMOUS_CONNECTIONS_MAX: usize = 64;
/// Longest life of a connection without a certificate to the router port: enrolling takes a moment.
pub const ANONYMOUS_AGE_MAX: Duration = Duration::from_secs(15);
/// Most bytes read from such a connection.
pub const ANONYMOUS_BYTES_MAX: usize = 64 * 1024;
/// Longest life of a connection of a probe or scraper without a certificate; it then connects again.
pub const PROBE_AGE_MAX: Duration = Duration::from_secs(60);
/// Most bytes read from such a connection.
pub const PROBE_BYTES_MAX: usize = 256 * 1024;
/// Pause after a failed accept, for example without a free file descriptor, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits and deadlines for the connections of one port.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub connections: usize,
    /// Most of them that have sent nothing yet.
    pub silent: usize,
    /// Most handshakes that run a step at the same time.
    pub handshakes: usize,
    /// Most handshakes that wait for their turn, and most that wait for their peer.
    pub unfinished: usize,
    pub per_identity: usize,
    /// Longest wait for the first bytes of a handshake, and also the longest time for the handshake itself.
    pub handshake: Duration,
    /// Longest time from the handshake to the first bytes.
    pub first_bytes: Duration,
    /// Longest time for the peer to accept some of the written data.
    pub taken: Duration,
    /// How often one identity may connect; `None` does not limit that.
    pub pace: Option<Rate>,
    /// Limits for connections without a certificate; `None` sets no special ones.
    pub anonymous: Option<Anonymous>,
}

/// Limits for connections without a certificate.
#[derive(Debug, Clone, Copy)]
pub struct Anonymous {
    pub connections: usize,
    /// Longest life of each.
    pub age: Duration,
    /// Most bytes read from each.
    pub bytes: usize,
}

impl Limits {
    /// The default limits for this number of connections.
    pub const fn of(connections: usize) -> Self {
        let half = connections.div_ceil(2);
        Self {
            connections,
            silent: if half < SILENT_CONNECTIONS_MAX {
                half
            } else {
                SILENT_CONNECTIONS_MAX
            },
            handshakes: admission::HANDSHAKES_MAX,
            unfinished: UNFINISHED_HANDSHAKES_MAX,
            per_identity: CONNECTIONS_PER_IDENTITY_MAX,
            handshake: HANDSHAKE_WITHIN,
            first_bytes: FIRST_BYTES_WITHIN,
            taken: WRITE_STALL_MAX,
            pace: None,
            anonymous: None,
        }
    }

    /// These limits, for a port on which clients without a certificate can only enrol.
    #[must_use]
    pub const fn with_few_anonymous(self) -> Self {
        let anonymous = Anonymous {
            connections: ANONYMOUS_CONNECTIONS_MAX,
            age: ANONYMOUS_AGE_MAX,
            bytes: ANONYMOUS_BYTES_MAX,
        };
        Self {
            anonymous: Some(anonymous),
            ..self
        }
    }

    /// These limits, for a port with many clients that connect rarely.
    #[must_use]
    pub const fn with_pace(self, pace: Rate) -> Self {
        Self {
            pace: Some(pace),
            ..self
        }
    }

    /// These limits, for a port that requires no certificate. A quarter of its connections is reserved for clients that
    /// have one.
    #[must_use]
    pub const fn with_anonymous_probes(self) -> Self {
        let connections = self.connections - self.connections / 4;
        let anonymous = Anonymous {
            connections,
            age: PROBE_AGE_MAX,
            bytes: PROBE_BYTES_MAX,
        };
        Self {
            anonymous: Some(anonymous),
            ..self
        }
    }
}

/// The open connections of one port. Clones share them.
#[derive(Debug, Clone)]
pub struct Connections {
    places: Arc<Semaphore>,
    limits: Limits,
    open: Arc<Open>,
    admission: Admission,
    rejections: Arc<Rejections>,
}

impl Connections {
    /// Starts without connections. Those above the limit wait in the listener's backlog; `refused` counts the rejected
    /// ones.
    pub fn new(limits: Limits, refused: Counter) -> Self {
        let places = Arc::new(Semaphore::new(limits.connections));
        let rejections = Arc::new(Rejections {
            refused,
            throttle: KeyedLogThrottle::new(),
        });
        let admission = Admission::new(limits.handshakes);
        Self {
            places,
            limits,
            open: Arc::new(Open::new(limits)),
            admission,
            rejections,
        }
    }

    pub fn close_all(&self) {
        self.open.close_all();
    }

    /// Closes all connections with this certificate, and returns their number.
    pub fn close(&self, bearer: &Bearer) -> usize {
        self.open.close(bearer)
    }

    /// The certificates with open connections, each once.
    pub fn identities(&self) -> Vec<Bearer> {
        self.open.identities()
    }

    pub fn count(&self) -> usize {
        self.open.count()
    }

    /// The connections that pass the gate. A failed accept is tried again.
    pub fn incoming<L: Listen, G: Gate<From = L::Io>>(
        &self,
        listener: L,
        gate: G,
    ) -> impl Stream<Item = io::Result<Connection<G::Io>>> + Send + use<L, G> {
        let incoming = Incoming {
            connections: self.clone(),
            listener,
            gate,
            waiting: None,
            opening: JoinSet::new(),
        };
        futures::stream::unfold(incoming, |mut incoming| async move {
            Some((Ok(incoming.next().await), incoming))
        })
    }
}

struct Incoming<L: Listen, G: Gate> {
    connections: Connections,
    listener: L,
    gate: G,
    /// Accepted, but waiting for a free place.
    waiting: Option<L::Io>,
    /// The connections that are being authenticated. A task returns `None` if its connection was rejected or closed.
    opening: JoinSet<Option<Connection<G::Io>>>,
}

impl<L: Listen, G: Gate<From = L::Io>> Incoming<L, G> {
    async fn next(&mut self) -> Connection<G::Io> {
        loop {
            // Tokio makes a busy task yield after a number of operations. `unconstrained` exempts the other branches,
            // so that the whole budget goes to accepting. Otherwise clients would wait in the backlog, where admission
            // cannot see how long.
            tokio::select! {
                Some(opened) = unconstrained(self.opening.join_next()) => {
                    if let Ok(Some(connection)) = opened {
                        return connection;
                    }
                }
                Ok(place) = unconstrained(self.connections.places.clone().acquire_owned()), if self.waiting.is_some() => {
                    if let Some(io) = self.waiting.take() {
                        let entry = self.connections.open.enter(place, G::source(&io).into());
                        let gate = self.gate.clone();
                        let connections = self.connections.clone();
                        self.opening.spawn(async move { connections.open(gate, io, entry).await });
                    }
                }
                io = accept(&self.listener, &self.connections), if self.waiting.is_none() => {
                    self.waiting = Some(io);
                    // If the port is full, one connection that is still silent or in its handshake is closed, if there
                    // is any. The branch above then gets its place.
                    if self.connections.places.available_permits() == 0 {
                        self.connections.open.make_room();
                    }
                }
            }
        }
    }
}

async fn accept<L: Listen>(listener: &L, connections: &Connections) -> L::Io {
    loop {
        match listener.accept_one().await {
            Ok(io) => return io,
            Err(error) => {
                // Without a free descriptor, a silent connection has to make room, as without a free place.
                if descriptors::is_exhausted(&error) {
                    connections.open.make_room();
                }
                if let Some(count) = connections.rejections.throttle.allow("not accepted") {
                    tracing::warn!(%error, count, "could not accept a connection; will try again");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Connections {
    /// Runs the handshake when its turn comes. Returns `None` if the client would have given up by then, or if the
    /// connection was displaced. The outer error is a timeout, and the inner one comes from the gate.
    async fn handshake<G: Gate>(
        &self,
        gate: G,
        io: G::From,
        entry: &Entry,
    ) -> Option<Result<io::Result<(G::Io, Caller)>, tokio::time::error::Elapsed>> {
        // A silent connection costs a descriptor, but no turn.
        let io = match tokio::time::timeout(self.limits.handshake, gate.first_bytes(io)).await {
            Ok(Ok(io)) => io,
            Ok(Err(why)) => return Some(Ok(Err(why))),
            Err(silent) => return Some(Err(silent)),
        };
        entry.enter_stage(Stage::Queued);
        let Some(turn) = self.admission.turn(entry.source()).await else {
            self.rejections
                .log("crowded", entry.source(), &"too many handshakes are waiting");
            return None;
        };
        entry.enter_stage(Stage::Unfinished);
        // No work is spent on a connection that was displaced at the last moment.
        if entry.closed().is_cancelled() {
            return None;
        }
        let opening = self.admission.run(entry.source(), turn, gate.open(io));
        Some(tokio::time::timeout(self.limits.handshake, opening).await)
    }

    /// Authenticates a connection. Returns `None` if it was rejected or closed.
    async fn open<G: Gate>(&self, gate: G, io: G::From, entry: Entry) -> Option<Connection<G::Io>> {
        let closed = entry.closed();
        let source = entry.source();
        let address = G::source(&io);
        let opened = tokio::select! {
            () = closed.cancelled() => return None,
            opened = self.handshake(gate, io, &entry) => opened?,
        };
        match opened {
            Ok(Ok((io, caller))) => {
                // This waits if the identity connects more often than `Limits::pace` allows. The connection is delayed
                // rather than closed: a client that floods would come back at once, and handshakes are the expensive
                // part.
                let rate_allows = tokio::time::timeout(TURN_WITHIN, self.open.wait_for_connection_rate(&caller));
                tokio::select! {
                    () = closed.cancelled() => None,
                    allowed = rate_allows => match allowed {
                        Ok(()) => Some(Connection::new(io, caller, address, entry, &self.limits)),
                        Err(_) => {
                            self.rejections.log("often", source, &format_args!("{caller} connects too often"));
                            None
                        }
                    }
                }
            }
            // Clients dial several controllers at once, and leave the slower ones.
            Ok(Err(reason)) if PEER_LEFT.contains(&reason.kind()) => {
                self.rejections.refused.inc();
                tracing::debug!(%source, %reason, "a peer left during its handshake");
                None
            }
            Ok(Err(reason)) => {
                self.rejections.log(failure_kind(&reason), source, &reason);
                None
            }
            Err(_) => {
                let within = self.limits.handshake;
                self.rejections.log(
                    "silent",
                    source,
                    &format_args!("its handshake did not finish within {within:?}"),
                );
                None
            }
        }
    }
}

const PEER_LEFT: [io::ErrorKind; 4] = [
    io::ErrorKind::ConnectionAborted,
    io::ErrorKind::ConnectionReset,
    io::ErrorKind::BrokenPipe,
    io::ErrorKind::UnexpectedEof,
];

/// Counts rejected connections, and logs them at a limited rate.
#[derive(Debug)]
struct Rejections {
    refused: Counter,
    throttle: KeyedLogThrottle,
}

impl Rejections {
    /// Each kind is logged at its own rate, so that a flood of one does not hide another.
    fn log(&self, kind: &'static str, from: SourceAddress, reason: &dyn std::fmt::Display) {
        self.refused.inc();
        if let Some(count) = self.throttle.allow(kind) {
            tracing::warn!(%from, %reason, count, "refused a connection");
        }
    }
}

#[cfg(test)]
mod tests;
