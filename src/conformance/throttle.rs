//! Connections that can become so slow that a message on them never ends.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

use pilothouse_tls::Stream;

/// Interval between two bytes on a slow connection, shorter than any timeout for silence.
const BYTE_INTERVAL: Duration = Duration::from_millis(20);

/// Slows down all connections that exist at a given moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Throttle {
    /// How many connections were accepted. They are numbered from 1.
    accepted: Arc<AtomicU64>,
    /// The connections up to this number are slow; 0 if none is slow.
    slow: Arc<AtomicU64>,
}

impl Throttle {
    /// Makes the existing connections send one byte at a time. Later connections are not affected.
    pub(super) fn slow_down(&self) {
        self.slow
            .store(self.accepted.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(super) fn release(&self) {
        self.slow.store(0, Ordering::Relaxed);
    }

    /// Gives a new connection its number, and puts it under the control of this throttle.
    pub(super) fn accepted(&self, stream: Stream) -> ThrottledStream {
        let number = self.accepted.fetch_add(1, Ordering::Relaxed) + 1;
        ThrottledStream {
            stream,
            number,
            throttle: self.clone(),
            pause: Box::pin(tokio::time::sleep(Duration::ZERO)),
        }
    }
}

/// A connection under the control of a [`Throttle`].
#[derive(Debug)]
pub(super) struct ThrottledStream {
    stream: Stream,
    number: u64,
    throttle: Throttle,
    pause: Pin<Box<Sleep>>,
}

impl AsyncRead for ThrottledStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for ThrottledStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.number > self.throttle.slow.load(Ordering::Relaxed) {
            return Pin::new(&mut self.stream).poll_write(cx, buf);
        }
        ready!(self.pause.as_mut().poll(cx));
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &buf[..buf.len().min(1)]));
        self.pause.as_mut().reset(Instant::now() + BYTE_INTERVAL);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Connected for ThrottledStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}
