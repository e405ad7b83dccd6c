//! One connection after its handshake, as a byte stream. Reads and writes fail once the port's registry (`open`) has
//! closed the connection, or the peer has taken too long to send its first bytes or to accept data. On some ports, a
//! TLS client without a valid certificate also has an allowance of time and bytes.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::Limits;
use super::open::{Entry, Stage};
use crate::transport::call_limits::{ANONYMOUS_CALLS, CALLS_PER_CONNECTION, CallLimits, CertificateCalls};
use pilothouse_domain::access::Caller;

#[derive(Debug)]
pub struct Connection<Io> {
    io: Io,
    caller: Caller,
    /// The peer's IP address; `None` on the local socket.
    address: Option<IpAddr>,
    /// Completes when the registry closes the connection.
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The deadline for the first bytes after the handshake; `None` once they have arrived.
    silent: Option<Pin<Box<Sleep>>>,
    /// What a connection without a valid certificate may still use; `None` if no such limit applies.
    allowance: Option<Allowance>,
    /// The deadline for a write that cannot proceed; `None` while writes make progress.
    stuck: Option<Pin<Box<Sleep>>>,
    /// How long the peer may accept no data.
    patience: Duration,
    /// The connection's registration, which holds its place in the port's limit until it is dropped.
    entry: Entry,
}

#[derive(Debug)]
struct Allowance {
    end: Pin<Box<Sleep>>,
    bytes: usize,
}

impl<Io> Connection<Io> {
    pub(super) fn new(io: Io, caller: Caller, address: Option<IpAddr>, entry: Entry, limits: &Limits) -> Self {
        // This may close the oldest connection with the same certificate, or the oldest one without any.
        entry.identify(&caller);
        // Until it sends something, a connection without a certificate may be closed to make room for a new one. Those
        // with a certificate (a `bearer`) are exempt, because the limit for each identity bounds them.
        if caller.bearer().is_some() {
            entry.settle()
        } else {
            entry.enter_stage(Stage::Silent)
        }
        let allowance = limits
            .anonymous
            .filter(|_| caller.is_stranger())
            .map(|anonymous| Allowance {
                end: Box::pin(sleep(anonymous.age)),
                bytes: anonymous.bytes,
            });
        Self {
            io,
            closed: Box::pin(entry.closed().cancelled_owned()),
            silent: Some(Box::pin(sleep(limits.first_bytes))),
            allowance,
            stuck: None,
            patience: limits.taken,
            caller,
            address,
            entry,
        }
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        self.entry.source().is_loopback()
    }

    pub(crate) const fn address(&self) -> Option<IpAddr> {
        self.address
    }

    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The limits on this connection's calls. `shared` has the counts that the connections of one certificate share.
    pub(crate) fn call_limits(&self, shared: Arc<CertificateCalls>) -> Arc<CallLimits> {
        let calls = if self.allowance.is_some() {
            ANONYMOUS_CALLS
        } else {
            CALLS_PER_CONNECTION
        };
        CallLimits::new(shared, self.caller.bearer(), calls)
    }

    /// Why the connection has to end, if it has to. Reads and writes both check it, because an HTTP/2 server that
    /// cannot write does not read.
    fn end_reason(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
        if self.closed.as_mut().poll(cx).is_ready() {
            return Some(io::Error::new(io::ErrorKind::ConnectionAborted, "closed by its handle"));
        }
        let allowance = self.allowance.as_mut()?;
        if allowance.end.as_mut().poll(cx).is_ready() || allowance.bytes == 0 {
            let reason = "reached the limit for connections without a certificate";
            return Some(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        None
    }

    /// Fails the connection if its writes make no progress for too long.
    fn watch_progress<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stuck = None;
            return written;
        }
        let patience = self.patience;
        let stuck = self.stuck.get_or_insert_with(|| Box::pin(sleep(patience)));
        if stuck.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer accepts no data")));
        }
        Poll::Pending
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Connection<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(reason) = self.end_reason(cx) {
            return Poll::Ready(Err(reason));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        let bytes = buf.filled().len() - before;
        if bytes > 0 {
            // The peer has sent its first bytes, so the connection no longer counts as silent.
            if self.silent.take().is_some() {
                self.entry.settle();
            }
            if let Some(allowance) = &mut self.allowance {
                allowance.bytes = allowance.bytes.saturating_sub(bytes);
            }
        }
        if let (Poll::Pending, Some(silent)) = (&read, &mut self.silent)
            && silent.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer sent nothing")));
        }
        read
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Connection<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(reason) = self.end_reason(cx) {
            return Poll::Ready(Err(reason));
        }
        let written = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.watch_progress(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(reason) = self.end_reason(cx) {
            return Poll::Ready(Err(reason));
        }
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.watch_progress(cx, flushed)
    }

    /// TLS writes a message when it closes, which a peer that accepts no data would delay.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.end_reason(cx).is_some() {
            return Poll::Ready(Ok(()));
        }
        let shut = Pin::new(&mut self.io).poll_shutdown(cx);
        self.watch_progress(cx, shut)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(reason) = self.end_reason(cx) {
            return Poll::Ready(Err(reason));
        }
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, parts);
        self.watch_progress(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
