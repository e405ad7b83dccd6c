//! Passes the bytes of one connection in both directions, including half-closes and resets.
//!
//! Bytes pass through a buffer of the thread. A connection has memory of its own only while its reader is slow.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::targets::Connection;

const BUFFER_BYTES: usize = 64 * 1024;
/// Most reads in one direction before the other gets its turn.
const READS_PER_TURN_MAX: usize = 16;
/// A connection that has to end is closed after this long without bytes, if the server sent the last ones: then probably
/// no request is in flight.
const QUIET_INTERVAL: Duration = Duration::from_millis(20);
/// Intervals to wait for that, after which it is reset.
const QUIET_INTERVALS_MAX: u32 = 100;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

/// One direction.
#[derive(Default)]
struct Pipe {
    unsent: Vec<u8>,
    /// How much of `unsent` has been written.
    offset: usize,
    read_bytes: u64,
    is_done: bool,
    /// Whether its reader has stopped accepting bytes.
    is_broken: bool,
}

struct Relay<'a> {
    client: TcpStream,
    server: TcpStream,
    up: Pipe,
    down: Pipe,
    awaits_server: bool,
    connection: &'a Connection<'a>,
}

/// Runs until both directions have ended, or the forwarder ends the connection.
pub(super) async fn run(client: TcpStream, server: TcpStream, connection: &Connection<'_>) {
    let mut relay = Relay {
        client,
        server,
        up: Pipe::default(),
        down: Pipe::default(),
        awaits_server: false,
        connection,
    };
    let ended = tokio::select! {
        biased;
        ended = poll_fn(|cx| relay.poll(cx)) => ended,
        () = connection.closing.cancelled() => Box::pin(relay.until_quiet()).await,
    };
    // An orderly end would make a truncated stream look complete.
    if ended.is_err() {
        let _ = (relay.client.set_zero_linger(), relay.server.set_zero_linger());
    }
}

impl Relay<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let [sent, received] = self.moved();
        let up = self.up.poll(cx, &mut self.client, &mut self.server)?;
        let down = self.down.poll(cx, &mut self.server, &mut self.client)?;
        if self.up.read_bytes > sent {
            self.connection
                .sent(self.up.read_bytes - sent, [sent, received] == [0, 0]);
        }
        if self.down.read_bytes > received {
            self.connection.received(self.down.read_bytes - received);
        }
        if self.moved() != [sent, received] {
            self.awaits_server = self.up.read_bytes > sent;
        }
        ready!(up);
        ready!(down);
        let is_broken = self.up.is_broken || self.down.is_broken;
        Poll::Ready(if is_broken {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            Ok(())
        })
    }

    const fn moved(&self) -> [u64; 2] {
        [self.up.read_bytes, self.down.read_bytes]
    }

    async fn until_quiet(&mut self) -> io::Result<()> {
        for _ in 0..QUIET_INTERVALS_MAX {
            let before = self.moved();
            if let Ok(ended) = timeout(QUIET_INTERVAL, poll_fn(|cx| self.poll(cx))).await {
                return ended;
            }
            if self.moved() == before && !self.awaits_server && self.down.unsent.is_empty() {
                return Ok(());
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl Pipe {
    /// Fails if `from` was reset. If `to` was, it only ends: `to` may have sent a last answer, which the other pipe passes.
    fn poll(&mut self, cx: &mut Context<'_>, from: &mut TcpStream, to: &mut TcpStream) -> Poll<io::Result<()>> {
        for _ in 0..READS_PER_TURN_MAX {
            while !self.is_done && self.offset < self.unsent.len() {
                let written = ready!(Pin::new(&mut *to).poll_write(cx, &self.unsent[self.offset..]));
                self.offset += self.count(written);
            }
            if self.is_done {
                return Poll::Ready(Ok(()));
            }
            (self.unsent, self.offset) = (Vec::new(), 0);
            ready!(BUFFER.with_borrow_mut(|buffer| self.pass(cx, from, to, buffer)))?;
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads once, and writes as much of that as `to` takes at once.
    fn pass(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        buffer: &mut [u8],
    ) -> Poll<io::Result<()>> {
        let mut read = ReadBuf::new(buffer);
        ready!(Pin::new(from).poll_read(cx, &mut read))?;
        let bytes = read.filled();
        self.read_bytes += bytes.len() as u64;
        if bytes.is_empty() {
            // If `to` is gone, the other pipe notices it.
            let _ = ready!(Pin::new(to).poll_shutdown(cx));
            self.is_done = true;
        } else {
            let written = match Pin::new(to).poll_write(cx, bytes) {
                Poll::Ready(written) => self.count(written),
                Poll::Pending => 0,
            };
            self.unsent.extend_from_slice(&bytes[written..]);
        }
        Poll::Ready(Ok(()))
    }

    /// The bytes that a write has taken. A failed one ends this direction.
    fn count(&mut self, written: io::Result<usize>) -> usize {
        let written = written.unwrap_or(0);
        if written == 0 {
            (self.is_done, self.is_broken) = (true, true);
        }
        written
    }
}
