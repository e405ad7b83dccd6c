//! The HTTP server of a process: `/livez`, `/readyz`, `/metrics`, and the routes that its owner adds.
//!
//! `service` defines the routes. This file limits the connections, so that slow or silent clients cannot block others.

mod aliases;
mod service;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_stream::wrappers::{TcpListenerStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::aliases::AliasKey;
pub use self::service::HttpService;
use super::ByteStream;
use crate::KeyedLogThrottle;
use pilothouse_domain::access::Caller;

/// Most concurrent connections. More wait in the listener's backlog. Probes and scrapers need a handful.
pub const CONNECTIONS_MAX: usize = 128;
/// Largest request body, in bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// Timeout for the header of a request. It also closes idle connections.
const HEADER_READ_MAX: Duration = Duration::from_secs(10);
/// Timeout for answering a request, including the time to read its body.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// Longest life of a connection. It ends connections whose peer never reads the answer.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(300);
/// How long pending requests may take after the shutdown began.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// Pause after a failed accept, for example without a free file descriptor, to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Largest read buffer of a connection, and so the largest request header, in bytes.
const HEADER_BYTES_MAX: usize = 16 * 1024;

pub type Incoming = Pin<Box<dyn Stream<Item = io::Result<Box<dyn ByteStream>>> + Send>>;

/// The other side of a connection.
#[derive(Debug, Clone)]
pub struct Client {
    pub caller: Caller,
    pub is_on_loopback: bool,
}

impl Client {
    const LOCAL: Self = Self {
        caller: Caller::Anonymous,
        is_on_loopback: true,
    };

    /// Whether the client may be on another host, and has shown no valid certificate although the port has TLS.
    fn is_stranger(&self) -> bool {
        !self.is_on_loopback && self.caller.is_stranger()
    }
}

/// Plain text connections to a TCP listener.
pub fn tcp(listener: TcpListener) -> Incoming {
    Box::pin(
        TcpListenerStream::new(listener).map(|stream| stream.map(|stream| Box::new(stream) as Box<dyn ByteStream>)),
    )
}

pub fn unix(listener: UnixListener) -> Incoming {
    Box::pin(
        UnixListenerStream::new(listener).map(|stream| stream.map(|stream| Box::new(stream) as Box<dyn ByteStream>)),
    )
}

#[derive(Debug, Clone, Copy)]
struct Timeouts {
    header_read: Duration,
    request: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            header_read: HEADER_READ_MAX,
            request: REQUEST_MAX,
        }
    }
}

/// Serves until `shutdown`, then waits up to `DRAIN_MAX` for pending requests.
pub async fn serve<S: ByteStream>(
    incoming: impl Stream<Item = io::Result<S>> + Send,
    service: HttpService,
    shutdown: impl Future<Output = ()>,
) {
    serve_callers(incoming, |_| Client::LOCAL, service, shutdown).await;
}

/// Like [`serve`]. `client_of` describes a connection's client, and each request on that connection has
/// its [`Caller`] as an axum extension.
pub async fn serve_callers<S: ByteStream>(
    incoming: impl Stream<Item = io::Result<S>> + Send,
    client_of: fn(&S) -> Client,
    service: HttpService,
    shutdown: impl Future<Output = ()>,
) {
    let server = Server::new(service, Timeouts::default());
    {
        let incoming = std::pin::pin!(incoming);
        tokio::select! {
            () = server.accept(incoming, client_of) => {}
            () = shutdown => {}
        }
    }
    server.stop.cancel();
    server.connections.close();
    if tokio::time::timeout(DRAIN_MAX, server.connections.wait())
        .await
        .is_err()
    {
        tracing::debug!(
            open = server.connections.len(),
            "closed HTTP connections that were still open after the drain"
        );
    }
}

struct Server {
    app: axum::Router,
    timeouts: Timeouts,
    /// Each open connection holds one of these `CONNECTIONS_MAX` permits.
    slots: Arc<Semaphore>,
    /// Makes the open connections finish their current request and close.
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Server {
    fn new(service: HttpService, timeouts: Timeouts) -> Self {
        Self {
            app: service.into_router(timeouts.request),
            timeouts,
            slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            stop: CancellationToken::new(),
            connections: TaskTracker::new(),
        }
    }

    /// Accepts connections until the stream ends. Retries after a failed accept.
    async fn accept<S: ByteStream>(
        &self,
        mut incoming: Pin<&mut impl Stream<Item = io::Result<S>>>,
        client_of: fn(&S) -> Client,
    ) {
        let throttle = KeyedLogThrottle::new();
        loop {
            // The permit is taken before the accept, so that further clients wait in the listener's backlog.
            let slot = self
                .slots
                .clone()
                .acquire_owned()
                .await
                .expect("the semaphore is never closed");
            match incoming.next().await {
                Some(Ok(stream)) => self.spawn(client_of(&stream), Box::new(stream), slot),
                Some(Err(error)) => {
                    if let Some(count) = throttle.allow("accept") {
                        tracing::warn!(%error, count, "could not accept an HTTP connection; will try again");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
                None => return,
            }
        }
    }

    /// The stream is boxed, so that hyper's server is compiled once for all kinds of streams.
    fn spawn(&self, client: Client, stream: Box<dyn ByteStream>, slot: OwnedSemaphorePermit) {
        let app = self
            .app
            .clone()
            .layer(axum::Extension(client.caller.clone()))
            .layer(axum::Extension(client));
        let stop = self.stop.clone();
        let timeouts = self.timeouts;
        self.connections.spawn(async move {
            let _slot = slot;
            let mut builder = auto::Builder::new(TokioExecutor::new()).http1_only();
            builder
                .http1()
                .timer(TokioTimer::new())
                .header_read_timeout(timeouts.header_read)
                .max_buf_size(HEADER_BYTES_MAX);
            let connection = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(app));
            tokio::pin!(connection);
            let ended = tokio::select! {
                ended = connection.as_mut() => ended,
                () = tokio::time::sleep(CONNECTION_AGE_MAX) => return,
                () = stop.cancelled() => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            };
            if let Err(error) = ended {
                tracing::debug!(error = %error, "an HTTP connection ended early");
            }
        });
    }
}

#[cfg(test)]
mod tests;
