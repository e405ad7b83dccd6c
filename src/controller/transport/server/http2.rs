//! One HTTP/2 connection: accepts its calls, and ends it if the client no longer responds.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong, Reason};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::{Call, ConnectionContext, HEADER_BYTES_MAX, Handler, KEEPALIVE};
use pilothouse_ops::http::ByteStream;

/// Most concurrent streams of a connection.
const STREAMS_PER_CONNECTION_MAX: u32 = 128;
/// Bytes that a client may send on a stream before they are read: a quarter of the largest message.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// The same for all streams of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 256 * 1024;
/// Streams that a client may open and reset before they are accepted.
const PENDING_RESETS_MAX: usize = 32;

pub(super) async fn serve(io: Box<dyn ByteStream>, context: ConnectionContext, handler: Handler) {
    let has_received = Arc::new(AtomicBool::new(false));
    let socket = Socket {
        io,
        has_received: has_received.clone(),
        has_read: false,
    };
    let Some(mut connection) = handshake(socket).await else {
        return;
    };
    let mut keepalive = Keepalive {
        has_received,
        pings: connection.ping_pong().expect("this is the first call"),
        deadline: pin!(sleep(KEEPALIVE)),
        has_pinged: false,
    };
    let mut stop = pin!(context.stop.cancelled().fuse());
    let ended = std::future::poll_fn(|cx| {
        if stop.poll_unpin(cx).is_ready() {
            connection.graceful_shutdown();
        }
        // A shutdown does not end the loop by itself. The connection is polled on, until `poll_accept` reports its end.
        loop {
            let is_exceeded = context.limits.is_exceeded();
            if is_exceeded {
                connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
            }
            match connection.poll_accept(cx)? {
                // The client has exceeded its limit of calls, so further calls are dropped unanswered.
                Poll::Ready(Some(_)) if is_exceeded => {}
                Poll::Ready(Some((request, response))) => {
                    if let Some(call) = Call::new(request, response, &context).only_grpc() {
                        handler(call);
                    }
                }
                Poll::Ready(None) => return Poll::Ready(Ok::<_, h2::Error>(())),
                Poll::Pending if keepalive.ping_or_expire(cx) => connection.abrupt_shutdown(Reason::NO_ERROR),
                Poll::Pending => return Poll::Pending,
            }
        }
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, "a connection failed");
    }
}

/// Runs the HTTP/2 handshake. The future is boxed, so that its memory is not reserved for the life of the connection.
fn handshake(socket: Socket) -> impl Future<Output = Option<Box<Connection<Socket, Bytes>>>> {
    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .handshake(socket);
    Box::pin(timeout(KEEPALIVE, handshake).map(|done| match done {
        Ok(Ok(connection)) => Some(Box::new(connection)),
        Ok(Err(error)) => {
            tracing::debug!(%error, "a connection failed");
            None
        }
        Err(_late) => None,
    }))
}

/// Pings a silent client. Each sign of life moves the deadline, so it never wakes the connection of a live router.
struct Keepalive<'a> {
    has_received: Arc<AtomicBool>,
    pings: PingPong,
    deadline: Pin<&'a mut Sleep>,
    has_pinged: bool,
}

impl Keepalive<'_> {
    /// Advances the keepalive: pings the client after `KEEPALIVE` of silence, and returns `true` if the client then
    /// stays silent for as long again. It also arranges for `cx` to be woken at the next deadline.
    fn ping_or_expire(&mut self, cx: &mut Context<'_>) -> bool {
        if self.has_received.swap(false, Ordering::Relaxed) {
            self.has_pinged = false;
            self.deadline.as_mut().reset(Instant::now() + KEEPALIVE);
        }
        while self.deadline.as_mut().poll(cx).is_ready() {
            self.deadline.as_mut().reset(Instant::now() + KEEPALIVE);
            if std::mem::replace(&mut self.has_pinged, true) {
                return true;
            }
            // h2 sends a ping only after the response to the previous one was taken.
            let _ = self.pings.poll_pong(cx);
            let _ = self.pings.send_ping(Ping::opaque());
        }
        false
    }
}

/// The connection's byte stream, which notes for the keepalive that bytes have arrived.
struct Socket {
    io: Box<dyn ByteStream>,
    has_received: Arc<AtomicBool>,
    /// Whether any read has completed. Unlike `has_received`, it is never cleared; see `is_write_vectored`.
    has_read: bool,
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = std::task::ready!(Pin::new(&mut self.io).poll_read(cx, buf));
        self.has_received.store(true, Ordering::Relaxed);
        self.has_read = true;
        Poll::Ready(read)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, parts)
    }

    /// h2 asks this once at the start, to decide how large a message may be that shares a write with others. After a
    /// yes that is 256 bytes, which is less than a list, and after a no it is 1 KiB. So the first answer is no. Later,
    /// a yes saves a second write for each larger message.
    fn is_write_vectored(&self) -> bool {
        self.has_read && self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
