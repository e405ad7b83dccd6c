//! The listeners that a port accepts from, and the gates that authenticate their connections.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use pilothouse_domain::access::Caller;
use pilothouse_tls::{ListenerKind, Security};

/// A listener for TCP, or on a Unix socket.
pub trait Listen: Send + Sync + 'static {
    /// An accepted connection.
    type Io: Send + 'static;

    fn accept_one(&self) -> impl Future<Output = io::Result<Self::Io>> + Send;
}

impl Listen for TcpListener {
    type Io = TcpStream;

    async fn accept_one(&self) -> io::Result<TcpStream> {
        self.accept().await.map(|(stream, _)| stream)
    }
}

impl Listen for UnixListener {
    type Io = UnixStream;

    async fn accept_one(&self) -> io::Result<UnixStream> {
        self.accept().await.map(|(stream, _)| stream)
    }
}

/// Authenticates the peer of a connection.
pub trait Gate: Clone + Send + Sync + 'static {
    /// The connection as accepted.
    type From: Send + 'static;
    /// The connection after authentication.
    type Io: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// The peer's IP address, if it has one.
    fn source(_: &Self::From) -> Option<IpAddr> {
        None
    }

    /// Waits until the peer has sent something, without reading it.
    fn first_bytes(&self, io: Self::From) -> impl Future<Output = io::Result<Self::From>> + Send {
        std::future::ready(Ok(io))
    }

    /// Authenticates the peer, or returns why it is rejected. The caller sets the deadline.
    fn open(&self, io: Self::From) -> impl Future<Output = io::Result<(Self::Io, Caller)>> + Send;
}

/// TCP, with or without TLS.
#[derive(Debug, Clone)]
pub struct SecuredTcp(pub Security, pub ListenerKind);

impl Gate for SecuredTcp {
    type From = TcpStream;
    type Io = pilothouse_tls::Stream;

    fn source(io: &TcpStream) -> Option<IpAddr> {
        io.peer_addr().ok().map(|address| address.ip())
    }

    async fn first_bytes(&self, io: TcpStream) -> io::Result<TcpStream> {
        // `peek` and not `readable`, which may return early.
        io.peek(&mut [0]).await?;
        Ok(io)
    }

    async fn open(&self, io: TcpStream) -> io::Result<(pilothouse_tls::Stream, Caller)> {
        check_present(&self.0, &io)?;
        self.0.accept(self.1, io).await
    }
}

/// Fails if the peer has closed its side, even behind unread bytes: a client that gave up in the backlog or in the
/// queue is not worth the signature of a TLS handshake. If `security` has no certificate, nothing is checked.
pub(crate) fn check_present(security: &Security, io: &TcpStream) -> io::Result<()> {
    if security.store().is_some() && has_left(io) {
        return Err(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "the peer left before its handshake",
        ));
    }
    Ok(())
}

/// Whether the peer has closed its side. This asks the kernel, because tokio only assumes the state of a socket that is
/// new to it.
pub(super) fn has_left(io: &TcpStream) -> bool {
    let closed = PollFd::new(io.as_fd(), PollFlags::from_bits_retain(nix::libc::POLLRDHUP));
    poll(&mut [closed], PollTimeout::ZERO) == Ok(1)
}

/// The unix socket, which only the controller's own user can open.
#[derive(Debug, Clone, Copy)]
pub struct LocalSocket;

impl Gate for LocalSocket {
    type From = UnixStream;
    type Io = UnixStream;

    async fn open(&self, io: UnixStream) -> io::Result<(UnixStream, Caller)> {
        let uid = io.peer_cred()?.uid();
        Ok((io, Caller::Local(uid)))
    }
}
