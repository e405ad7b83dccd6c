//! The peer port: one HTTP/2 server with all its limits, for Raft and for the other requests between controllers.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Sleep;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tower::util::MapRequestLayer;

use super::service::{Accepted, PeerService};
use crate::network::PEER_MESSAGE_BYTES_MAX;
use crate::node::Node;
use crate::peers::dial::{Io, KEEPALIVE_MS, KEEPALIVE_TIMEOUT_MS};
use pilothouse_domain::access::Caller;
use pilothouse_proto::peer::raft_peer_server::RaftPeerServer;

/// Largest number of connections: a full cluster has five for each member.
pub const PEER_CONNECTIONS_MAX: usize = 512;
const CALLS_PER_CONNECTION_MAX: u32 = 64;
/// A new connection is closed if the peer sends nothing for this long.
const FIRST_BYTE_TIMEOUT_MS: u64 = 5_000;
/// Flow control window of a stream: an append message, or several chunks of a snapshot.
const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// Largest number of streams that a peer may open and reset before they are accepted.
const PENDING_RESETS_MAX: usize = 32;

impl Node {
    /// The peer service with its message limits. [`Node::serve_peers`] serves it.
    pub fn peer_service(&self) -> RaftPeerServer<PeerService> {
        RaftPeerServer::new(PeerService::new(self.clone()))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    /// Serves the peer protocol without TLS until `stop` completes.
    pub async fn serve_peers(
        &self,
        listener: TcpListener,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), tonic::transport::Error> {
        let permits = Arc::new(Semaphore::new(PEER_CONNECTIONS_MAX));
        let admit = move |stream: io::Result<TcpStream>| {
            let permit = Arc::clone(&permits).try_acquire_owned();
            let permit = permit.map_err(|_| io::Error::other(format!("it has {PEER_CONNECTIONS_MAX} already")))?;
            let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream))?;
            let peer = Accepted {
                caller: Caller::Plain,
                source: stream.peer_addr().ok().map(|address| address.ip()),
            };
            Ok(Connection::new(stream, peer, Some(permit)))
        };
        let incoming = TcpListenerStream::new(listener).map(admit);
        self.serve_connections(incoming, Routes::new(self.peer_service()), stop)
            .await
    }

    /// Serves `routes`, which must include [`Node::peer_service`], on connections that the caller accepts and
    /// limits. Otherwise like [`Node::serve_peers`].
    pub async fn serve_peers_on<S: Io>(
        &self,
        incoming: impl Stream<Item = io::Result<(S, Accepted)>> + Send + 'static,
        routes: Routes,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), tonic::transport::Error> {
        let incoming = incoming.map(|accepted| accepted.map(|(stream, peer)| Connection::new(stream, peer, None)));
        self.serve_connections(incoming, routes, stop).await
    }

    async fn serve_connections<S: Io>(
        &self,
        incoming: impl Stream<Item = io::Result<Connection<S>>> + Send + 'static,
        routes: Routes,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), tonic::transport::Error> {
        let (done, ended) = oneshot::channel();
        self.spawn("peer port", async move {
            // The caller may be gone; the server ends with `stop` all the same.
            let _ = done.send(serve(incoming, routes, stop).await);
        });
        // Without a result the runtime has stopped, and the server with it.
        ended.await.unwrap_or(Ok(()))
    }
}

async fn serve<S: Io>(
    incoming: impl Stream<Item = io::Result<Connection<S>>> + Send + 'static,
    routes: Routes,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), tonic::transport::Error> {
    let admitted = incoming.filter(|accepted| {
        if let Err(error) = accepted {
            tracing::warn!(%error, "cannot accept a connection to the peer port");
        }
        std::future::ready(accepted.is_ok())
    });
    Server::builder()
        .max_concurrent_streams(CALLS_PER_CONNECTION_MAX)
        .concurrency_limit_per_connection(CALLS_PER_CONNECTION_MAX as usize)
        .http2_keepalive_interval(Some(Duration::from_millis(KEEPALIVE_MS)))
        .http2_keepalive_timeout(Some(Duration::from_millis(KEEPALIVE_TIMEOUT_MS)))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .layer(MapRequestLayer::new(with_caller))
        .add_routes(routes)
        .serve_with_incoming_shutdown(admitted, stop)
        .await
}

/// Adds the `Caller` as an extension of its own, which is how all ports pass it to their guards.
fn with_caller(mut request: Request<Body>) -> Request<Body> {
    if let Some(peer) = request.extensions().get::<Accepted>().cloned() {
        request.extensions_mut().insert(peer.caller);
    }
    request
}

/// A connection that times out if the peer sends nothing.
struct Connection<S> {
    stream: S,
    peer: Accepted,
    /// `None` once the first read has completed.
    first_byte_timeout: Option<Pin<Box<Sleep>>>,
    /// Counts the connection towards `PEER_CONNECTIONS_MAX`; `None` if the code that accepted it limits connections.
    _permit: Option<OwnedSemaphorePermit>,
}

impl<S> Connection<S> {
    fn new(stream: S, peer: Accepted, permit: Option<OwnedSemaphorePermit>) -> Self {
        let timeout = tokio::time::sleep(Duration::from_millis(FIRST_BYTE_TIMEOUT_MS));
        Self {
            stream,
            peer,
            first_byte_timeout: Some(Box::pin(timeout)),
            _permit: permit,
        }
    }
}

impl<S: Io> Connected for Connection<S> {
    type ConnectInfo = Accepted;

    fn connect_info(&self) -> Accepted {
        self.peer.clone()
    }
}

impl<S: Io> AsyncRead for Connection<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.first_byte_timeout = None;
        } else if let Some(timeout) = &mut self.first_byte_timeout
            && timeout.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl<S: Io> AsyncWrite for Connection<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
