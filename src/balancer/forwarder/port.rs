//! The port on which a forwarder listens. If a server of the forwarder's service is on the same host and has the same
//! port number, the forwarder leaves the port to that application, which could not start otherwise. It does listen if
//! the two addresses do not overlap, once it has seen the application running.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

use super::sockets;
use pilothouse_balancer_rules::silence::Keepalive;

pub(super) struct Port {
    at: SocketAddr,
    keepalive: Keepalive,
    /// The thread that accepts the clients, and thus waits for the listener.
    thread: Handle,
    listener: Option<AsyncFd<OwnedFd>>,
    /// The application and the forwarder have listened at the same time, so the application does not bind all addresses.
    is_shared: bool,
    /// The listener was bound or inherited since the last call of `take_is_new`.
    is_new: bool,
}

impl Port {
    pub(super) const fn new(at: SocketAddr, keepalive: Keepalive, thread: Handle) -> Self {
        Self {
            at,
            keepalive,
            thread,
            listener: None,
            is_shared: false,
            is_new: false,
        }
    }

    pub(super) const fn listener(&self) -> Option<&AsyncFd<OwnedFd>> {
        self.listener.as_ref()
    }

    /// Returns whether the listener is new, and clears that flag. So it returns true once for each listener.
    pub(super) fn take_is_new(&mut self) -> bool {
        std::mem::take(&mut self.is_new)
    }

    /// Gives up the listener, with whether the port is shared.
    pub(super) fn release(&mut self) -> Option<(OwnedFd, bool)> {
        Some((self.listener.take()?.into_inner(), self.is_shared))
    }

    /// Takes over the listener of an earlier forwarder. If that fails, the next update listens again.
    pub(super) fn inherit(&mut self, listener: OwnedFd, is_shared: bool) {
        let _ = sockets::keep_alive(&listener, self.keepalive);
        self.listener = self.register(listener).ok();
        self.is_shared = is_shared;
        self.is_new = true;
    }

    /// Opens the listener, or closes it if one of the servers in `service` needs the port. Fails with a message for the
    /// operator. The forwarder calls it again about once a second.
    pub(super) fn update(&mut self, service: &[SocketAddr]) -> Result<(), String> {
        // `own` holds the servers on this host that have the forwarder's port number.
        let is_own = |at: &&SocketAddr| at.port() == self.at.port() && sockets::is_own(at.ip());
        let own: Vec<_> = service.iter().filter(is_own).copied().collect();
        let is_running = || own.iter().any(|at| sockets::is_in_use(*at));
        let covered = own.iter().find(|at| covers(self.at, **at));
        // An application that has not started yet may want to bind the port on all addresses.
        let awaited = own.first().filter(|_| !self.is_shared && !is_running());
        if let Some(at) = covered.or(awaited) {
            self.listener = None;
            return Err(format!(
                "the port is left to the application on this host, at {at}: start it, or change `listen`"
            ));
        }
        if self.listener.is_none() {
            let listener = sockets::listen(self.at, self.keepalive).and_then(|listener| self.register(listener));
            self.listener = Some(listener.map_err(|error| format!("cannot listen: {error}{}", remedy(&error)))?);
            self.is_new = true;
        }
        self.is_shared = !own.is_empty() && (self.is_shared || is_running());
        Ok(())
    }

    #[allow(
        deprecated,
        reason = "its successor is unsafe; an `OwnedFd` meets the conditions of both"
    )]
    fn register(&self, listener: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
        let _thread = self.thread.enter();
        AsyncFd::with_interest(listener, Interest::READABLE)
    }
}

/// Whether a connection to `at` would reach a listener on `listen`.
pub(super) fn covers(listen: SocketAddr, at: SocketAddr) -> bool {
    let ip: IpAddr = match at.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    let takes_family = listen.ip().is_unspecified() && (listen.is_ipv6() || ip.is_ipv4());
    at.port() == listen.port() && (ip == listen.ip().to_canonical() || (takes_family && sockets::is_own(ip)))
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; free the port, or choose another",
        io::ErrorKind::PermissionDenied => "; choose a port from 1024 on, or grant CAP_NET_BIND_SERVICE",
        io::ErrorKind::AddrNotAvailable => "; choose an address of this host",
        _ => "",
    }
}
