//! Passes the bytes of one connection in both directions, including half-closes and resets. The direction `up` leads
//! from the client to the server, and `down` leads back.
//!
//! Bytes pass through a buffer of the thread. A connection has memory of its own only while a receiver is slow.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::sockets;
use super::target::Link;
use crate::parked::{Connection, Direction};
use pilothouse_balancer_rules::forwarding::Opening;
use pilothouse_domain::controller_list::Backend;

const BUFFER_BYTES: usize = 64 * 1024;
/// Most reads in one direction before the other direction and the thread's other connections get their turn.
const READS_PER_TURN_MAX: usize = 4;
/// A first write of this size fits into one segment on every path.
const SEGMENT_BYTES_MIN: usize = 536;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// Bytes that were read, but that the receiver did not take at once.
    unsent: Vec<u8>,
    /// How much of `unsent` has been written.
    offset: usize,
    read_bytes: u64,
    /// Whether the sender's end has been read, or a write to the receiver has failed.
    is_done: bool,
    /// Why the receiver has stopped accepting bytes.
    broken: Option<ErrorKind>,
    /// Nagle's algorithm is still on. It cannot delay a first segment, and many connections send no second.
    has_nagle: bool,
}

/// A client and its server. Dropping the relay resets both sides, unless both have ended in order.
pub(super) struct Relay {
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
    /// Counts this connection and its bytes for the server.
    pub(super) link: Link,
    up: Pipe,
    down: Pipe,
    /// Whether the most recent bytes came from the client.
    awaits_server: bool,
    /// When bytes were last read from either side, or else when the relay was created.
    pub(super) moved_at: Instant,
}

impl Relay {
    pub(super) fn new(client: TcpStream, server: TcpStream, link: Link) -> Self {
        Self {
            client,
            server,
            link,
            up: Pipe {
                has_nagle: true,
                ..Pipe::default()
            },
            down: Pipe::default(),
            awaits_server: false,
            moved_at: Instant::now(),
        }
    }

    /// Continues a connection that an earlier agent has handed over with `park`.
    pub(super) fn resume(client: TcpStream, server: TcpStream, link: Link, parked: Connection) -> Self {
        Self {
            up: parked.up.into(),
            down: parked.down.into(),
            awaits_server: parked.awaits_server,
            ..Self::new(client, server, link)
        }
    }

    /// Takes the relay apart for the agent that takes over at a reload or an upgrade. The connection stays open.
    /// Returns its state, and the descriptors of the client and of the server.
    pub(super) fn park(mut self, backend: &Backend) -> io::Result<(Connection, [OwnedFd; 2])> {
        self.up.turn_nagle_off(&self.server);
        let parked = Connection {
            address: backend.address.to_string(),
            controller: backend.controller.get(),
            controller_name: backend.name.to_string(),
            peer: self.link.peer.to_string(),
            up: self.up.into(),
            down: self.down.into(),
            awaits_server: self.awaits_server,
        };
        Ok((parked, [self.client.into_std()?.into(), self.server.into_std()?.into()]))
    }

    /// Ready when both directions have ended, or one side has failed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let before = self.moved();
        let was_unused = before == [0, 0] && !self.up.is_done && !self.down.is_done;
        let up = self.up.poll(cx, &mut self.client, &mut self.server, &self.down);
        let down = self.down.poll(cx, &mut self.server, &mut self.client, &self.up);
        if self.down.read_bytes == 0 && self.up.read_bytes > before[0] {
            sockets::acknowledge_promptly(&self.server);
        }
        // The first event on a connection helps to detect a mute server, which accepts connections but sends nothing.
        if was_unused && let Some(opening) = self.opening(up.is_ready(), down.is_ready()) {
            self.link.opened(opening);
        }
        self.count_moved(before);
        // Both directions are checked for an error, even if the first is still pending.
        let has_up_ended = up?.is_ready();
        let has_down_ended = down?.is_ready();
        let has_ended = has_up_ended && has_down_ended;
        // After a failed write, the relay fails as soon as the reverse direction has ended or is blocked. Otherwise a
        // side that only writes would never learn that the other side is gone.
        let is_stuck = |broken: &Pipe, other: &Pipe| broken.broken.is_some() && (has_ended || other.is_blocked());
        if is_stuck(&self.up, &self.down) || is_stuck(&self.down, &self.up) {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        } else if !has_ended {
            return Poll::Pending;
        }
        // Without these calls, dropping the sockets would reset them.
        sockets::end_in_order(&self.client);
        sockets::end_in_order(&self.server);
        Poll::Ready(Ok(()))
    }

    /// What has just happened on a connection that was unused before, if anything.
    fn opening(&self, has_client_ended: bool, has_server_ended: bool) -> Option<Opening> {
        if self.down.read_bytes > 0 {
            Some(Opening::ServerSent)
        } else if self.up.read_bytes > 0 {
            Some(Opening::ClientSent)
        } else if has_client_ended {
            Some(Opening::ClientEnded)
        } else if has_server_ended {
            Some(Opening::ServerEnded {
                after: self.moved_at.elapsed(),
            })
        } else {
            None
        }
    }

    /// The bytes that the client has sent, and those that the server has sent.
    pub(super) const fn moved(&self) -> [u64; 2] {
        [self.up.read_bytes, self.down.read_bytes]
    }

    /// Counts the bytes that have passed since [`Self::moved`] returned these numbers.
    fn count_moved(&mut self, [sent, received]: [u64; 2]) {
        if self.moved() != [sent, received] {
            self.awaits_server = self.up.read_bytes > sent;
            self.moved_at = Instant::now();
        }
        if self.up.read_bytes > sent {
            self.link.sent(self.up.read_bytes - sent);
        }
        if self.down.read_bytes > received {
            self.link.received(self.down.read_bytes - received, self.moved_at);
        }
    }

    /// Whether the most recent bytes came from the server, and all its bytes are passed on. It is true for an unused
    /// connection too.
    pub(super) fn is_answered(&self) -> bool {
        !self.awaits_server && !self.down.is_blocked()
    }

    /// Whether one side has ended. A client's end may wait behind bytes that the server does not read.
    pub(super) fn is_half_closed(&self) -> bool {
        self.up.is_done || self.down.is_done || (self.up.is_blocked() && sockets::has_ended(&self.client))
    }
}

impl From<Pipe> for Direction {
    fn from(mut pipe: Pipe) -> Self {
        pipe.unsent.drain(..pipe.offset);
        Self {
            unsent: pipe.unsent,
            read_bytes: pipe.read_bytes,
            is_done: pipe.is_done,
            broke_after_end: pipe.broken.map(|error| error == ErrorKind::BrokenPipe),
        }
    }
}

impl From<Direction> for Pipe {
    fn from(parked: Direction) -> Self {
        let broken = parked.broke_after_end.map(|after_end| {
            if after_end {
                ErrorKind::BrokenPipe
            } else {
                ErrorKind::ConnectionReset
            }
        });
        Self {
            unsent: parked.unsent,
            offset: 0,
            read_bytes: parked.read_bytes,
            is_done: parked.is_done,
            broken,
            has_nagle: false,
        }
    }
}

impl Pipe {
    /// Whether bytes are waiting for the receiver to take them.
    fn is_blocked(&self) -> bool {
        !self.is_done && self.offset < self.unsent.len()
    }

    /// Passes bytes from `from` to `to`, and is ready when this direction has ended. It fails if `from` was reset. If
    /// `to` was reset, it only ends, because `to` may have sent a last answer, which `reverse` still passes on.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        reverse: &Self,
    ) -> Poll<io::Result<()>> {
        for _ in 0..READS_PER_TURN_MAX {
            while self.is_blocked() {
                let written = ready!(Pin::new(&mut *to).poll_write(cx, &self.unsent[self.offset..]));
                self.offset += self.record_write(written);
            }
            if self.is_done {
                return Poll::Ready(Ok(()));
            }
            self.unsent = Vec::new();
            self.offset = 0;
            let read_bytes = ready!(BUFFER.with_borrow_mut(|buffer| self.pass(cx, from, to, buffer)))?;
            if read_bytes > 0 {
                continue;
            }
            // The read has found an end. But if a write to `from` has already taken that socket's error, a reset looks
            // like an end too. Only the error `BrokenPipe` shows that the end was an orderly one.
            if let Some(error) = reverse.broken.filter(|error| *error != ErrorKind::BrokenPipe) {
                return Poll::Ready(Err(error.into()));
            }
            // After the last direction, closing the socket sends the FIN.
            if !reverse.is_done || reverse.broken.is_some() {
                // If `to` is gone, the other pipe notices it.
                let _ = ready!(Pin::new(&mut *to).poll_shutdown(cx));
            }
            self.is_done = true;
        }
        // A task that woke itself would run again before the thread looks for other ready sockets.
        let _ = pin!(tokio::task::yield_now()).poll(cx);
        Poll::Pending
    }

    /// Reads once, writes as much of that as `to` takes at once, and keeps the rest in `unsent`. Returns the number of
    /// bytes read, which is 0 at the end of the stream.
    fn pass(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut read = ReadBuf::new(buffer);
        ready!(Pin::new(&mut *from).poll_read(cx, &mut read))?;
        let bytes = read.filled();
        if !bytes.is_empty() {
            let are_first = self.read_bytes == 0;
            if !are_first || bytes.len() > SEGMENT_BYTES_MIN {
                self.turn_nagle_off(to);
            }
            self.read_bytes += bytes.len() as u64;
            // Sending the FIN with the bytes saves a short connection a packet. On a long connection, looking for a FIN
            // at every read would cost more than that.
            let write = if are_first && sockets::has_fin(from) {
                Poll::Ready(sockets::write_before_fin(to, bytes))
            } else {
                Pin::new(to).poll_write(cx, bytes)
            };
            let written = match write {
                Poll::Ready(written) => self.record_write(written),
                Poll::Pending => 0,
            };
            self.unsent.extend_from_slice(&bytes[written..]);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn turn_nagle_off(&mut self, to: &TcpStream) {
        if std::mem::take(&mut self.has_nagle) {
            // It cannot fail on an open socket.
            let _ = to.set_nodelay(true);
        }
    }

    /// Returns the number of bytes that a write has taken. A failed write ends this direction.
    fn record_write(&mut self, written: io::Result<usize>) -> usize {
        self.broken = written.as_ref().err().map(io::Error::kind);
        self.is_done = self.broken.is_some();
        written.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use futures::FutureExt as _;
    use rustix::net::sockopt::tcp_quickack;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::metrics::ForwardMetrics;
    use crate::sockets::Handshake;
    use crate::target::Target;

    /// A relay that has not been polled yet, its client, and the listener of its server. The client has sent these
    /// bytes before the forwarder connects.
    async fn connected(early: &[u8]) -> (Relay, TcpStream, TcpListener) {
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = pilothouse_net::connect_to(port.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = port.accept().await.unwrap();
        if !early.is_empty() {
            client.write_all(early).await.unwrap();
            accepted.peek(&mut [0]).await.unwrap();
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let metrics = ForwardMetrics::default().add(&address);
        let target = Target::new(&address, port.local_addr().unwrap(), metrics);
        let (server, link) = target.connect(Handshake::for_client(&accepted)).await.unwrap();
        (Relay::new(accepted, server, link), client, listener)
    }

    #[tokio::test]
    async fn the_ack_of_the_handshake_waits_only_for_bytes_that_are_there() {
        for (early, expected) in [(&b""[..], Handshake::Prompt), (b"GET", Handshake::WithBytes)] {
            let (relay, _client, _listener) = connected(early).await;
            assert_eq!(Handshake::for_client(&relay.client), expected);
        }
    }

    #[tokio::test]
    async fn first_answer_is_acknowledged_promptly_whenever_the_client_sends() {
        // For each turn of the relay, whether the client has sent a byte before it.
        for turns in [[true, false], [false, true], [true, true]] {
            for early in [&[][..], &[7]] {
                let (mut relay, mut client, listener) = connected(early).await;
                for has_sent in turns {
                    if has_sent {
                        client.write_u8(7).await.unwrap();
                        relay.client.peek(&mut [0]).await.unwrap();
                    }
                    assert!(relay.poll(&mut Context::from_waker(Waker::noop())).is_pending());
                    assert_eq!(tcp_quickack(&relay.server), Ok(true), "{early:?} {turns:?}");
                }
                let (mut server, _) = listener.accept().await.unwrap();
                assert_eq!(server.read_u8().await.unwrap(), 7);
            }
        }
    }

    #[tokio::test]
    async fn a_thread_notices_other_sockets_after_each_turn_of_a_busy_connection() {
        // With reads of one byte, these bytes last for two turns.
        BUFFER.with_borrow_mut(|buffer| buffer.truncate(1));
        let (mut relay, _client, _listener) = connected(&[0; 2 * READS_PER_TURN_MAX]).await;
        let (small, mut small_client, _small_listener) = connected(b"").await;
        // The runtime takes an accepted socket for readable until a read has found nothing.
        assert!(small.client.try_read(&mut [0]).is_err());
        let mut turns = 0;
        let busy = tokio::spawn(poll_fn(move |cx| {
            turns += 1;
            if turns == 2 {
                return Poll::Ready(small.client.poll_read_ready(cx).is_ready());
            }
            assert!(
                small
                    .client
                    .poll_read_ready(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
            assert!(small_client.write_u8(7).now_or_never().unwrap().is_ok());
            while Handshake::for_client(&small.client) == Handshake::Prompt {
                std::thread::yield_now();
            }
            relay.poll(cx).map(|_| false)
        }));
        assert!(
            busy.await.unwrap(),
            "the second turn came before the thread had noticed the request"
        );
    }
}
