//! One open connection as a byte stream. It ends when its time or its bytes are used up, or when it is closed by its
//! handle.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::open::{Entry, Stage};
use super::{Anonymous, Limits};
use crate::transport::call_limits::{ANONYMOUS_CALLS, CALLS_PER_CONNECTION, CallLimits, CertificateCalls};
use pilothouse_domain::access::Caller;

#[derive(Debug)]
pub struct Connection<Io> {
    io: Io,
    caller: Caller,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Runs until the first bytes arrive.
    silent: Option<Pin<Box<Sleep>>>,
    /// What a connection without a certificate may still use.
    allowance: Option<Allowance>,
    /// Runs while the peer accepts no data.
    stuck: Option<Pin<Box<Sleep>>>,
    patience: Duration,
    entry: Entry,
}

#[derive(Debug)]
struct Allowance {
    end: Pin<Box<Sleep>>,
    bytes: usize,
}

impl<Io> Connection<Io> {
    pub(super) fn new(io: Io, caller: Caller, entry: Entry, limits: &Limits) -> Self {
        entry.identify(&caller);
        // The limit for each identity bounds those with a certificate, so no flood has to displace them.
        if caller.bearer().is_some() {
            entry.settle()
        } else {
            entry.enter_stage(Stage::Silent)
        }
        let allow = |limits: Anonymous| Allowance {
            end: Box::pin(sleep(limits.age)),
            bytes: limits.bytes,
        };
        Self {
            io,
            closed: Box::pin(entry.closed().cancelled_owned()),
            silent: Some(Box::pin(sleep(limits.first_bytes))),
            allowance: limits.anonymous.filter(|_| caller.is_stranger()).map(allow),
            stuck: None,
            patience: limits.taken,
            caller,
            entry,
        }
    }

    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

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
    fn over(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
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
    fn moved<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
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
        if let Some(over) = self.over(cx) {
            return Poll::Ready(Err(over));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        let bytes = buf.filled().len() - before;
        if bytes > 0 {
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
        if let Some(over) = self.over(cx) {
            return Poll::Ready(Err(over));
        }
        let written = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.moved(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(over) = self.over(cx) {
            return Poll::Ready(Err(over));
        }
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.moved(cx, flushed)
    }

    /// TLS writes a message when it closes, which a peer that accepts no data would delay.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.over(cx).is_some() {
            return Poll::Ready(Ok(()));
        }
        let shut = Pin::new(&mut self.io).poll_shutdown(cx);
        self.moved(cx, shut)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(over) = self.over(cx) {
            return Poll::Ready(Err(over));
        }
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, parts);
        self.moved(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
