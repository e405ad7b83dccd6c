//! The sockets of a forwarder: their options, what the kernel knows about them, and probes.
//!
//! Each socket has zero linger from its start, so that it is reset however it ends, even when the process dies. Only
//! [`end_in_order`] takes that back.
//!
//! Terms: probe in `balancer/rules/forwarding.rs`.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::OnceLock;
use std::time::Duration;

use futures::FutureExt as _;
use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc, sockopt_impl};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, acceptfrom_with, socket_with, sockopt,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client_address::ClientAddress;
use pilothouse_balancer_rules::silence::{Keepalive, Retransmissions};

/// Timeout of one attempt to connect: a round trip of 3 s, and a lost SYN.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const BACKLOG: i32 = 4_096;
/// The value of `TcpInfo::state` while neither side has ended the connection.
const ESTABLISHED: u8 = 1;
/// The state of a listener in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The start of Linux's `struct tcp_info`, which only grows at its end.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
#[allow(unreachable_pub, reason = "the option that nix declares below is public")]
pub struct TcpInfo {
    state: u8,
    _congestion: u8,
    retransmits: u8,
    probes: u8,
    backoff: u8,
    _options: [u8; 3],
    rto_us: u32,
    _segments: [u32; 8],
    last_data_sent_ms: u32,
    _last_ack_sent_ms: u32,
    last_data_recv_ms: u32,
    last_ack_recv_ms: u32,
}

sockopt_impl!(Info, GetOnly, libc::IPPROTO_TCP, libc::TCP_INFO, TcpInfo);
sockopt_impl!(
    RepairWindow,
    GetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_REPAIR_WINDOW,
    [u32; 5]
);

/// What the kernel knows about a connection. It is `None` under QEMU's user mode, which cuts every TCP option to four
/// bytes, because nix panics at a short result.
fn info(stream: &TcpStream) -> Option<TcpInfo> {
    static IS_CUT: OnceLock<bool> = OnceLock::new();
    // This call only detects the cut. The kernel refuses the option either way, but it checks the length first, so
    // `EINVAL` shows that the length was cut.
    if *IS_CUT.get_or_init(|| getsockopt(stream, RepairWindow) == Err(nix::Error::EINVAL)) {
        return None;
    }
    getsockopt(stream, Info).ok()
}

fn socket(at: SocketAddr) -> io::Result<OwnedFd> {
    let family = if at.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let socket = socket_with(
        family,
        SocketType::STREAM,
        SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
        None,
    )?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    Ok(socket)
}

pub(super) fn bind(at: SocketAddr) -> io::Result<OwnedFd> {
    let socket = socket(at)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &at)?;
    Ok(socket)
}

/// Listens at an address. Accepted connections inherit the listener's options.
pub(super) fn listen(at: SocketAddr, keepalive: Keepalive) -> io::Result<OwnedFd> {
    let socket = bind(at)?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    keep_alive(&socket, keepalive)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// Accepts a client. Unlike tokio's `accept`, this leaves it to the caller which thread waits for the socket.
pub(super) async fn accept(listener: &AsyncFd<OwnedFd>) -> io::Result<(OwnedFd, ClientAddress)> {
    let accept = |listener: &OwnedFd| Ok(acceptfrom_with(listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)?);
    let (client, from) = listener.async_io(Interest::READABLE, accept).await?;
    Ok((client, ClientAddress::new(from)))
}

/// Whether a program listens at an address of this host. The test binds the address instead of connecting to it, so the
/// program does not notice it.
pub(super) fn is_in_use(at: SocketAddr) -> bool {
    bind(at).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// How many sockets of this host listen at a port, on any address.
pub(super) fn listeners_at(port: u16) -> usize {
    let ending = format!(":{port:04X}");
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(std::fs::read_to_string);
    let rows = tables.iter().flatten().flat_map(|table| table.lines());
    rows.map(|row| Vec::from_iter(row.split_whitespace()))
        .filter(|columns| matches!(columns[..], [_, local, _, LISTENING, ..] if local.ends_with(&ending)))
        .count()
}

/// When the last ACK of the handshake with a server is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handshake {
    Prompt,
    /// The ACK travels with the client's first bytes, which saves a packet, and the server a wake-up.
    WithBytes,
}

impl Handshake {
    /// Holds the ACK back only if the client's bytes are there. A server answers all SYNs of a burst while their ACKs
    /// are held, and then drops the ACKs that overflow its backlog. TCP repeats an ACK only if it carries bytes.
    pub(super) fn for_client(client: &TcpStream) -> Self {
        match rustix::net::recv(client, &mut [0], RecvFlags::PEEK) {
            Ok((1.., _)) => Self::WithBytes,
            _ => Self::Prompt,
        }
    }
}

/// Connects to an address. Unlike tokio's `connect`, this asks for the socket's error only if there is one, which saves
/// a system call. The relay turns Nagle's algorithm off later.
///
/// Until the server has sent bytes, the caller must call [`acknowledge_promptly`] after each write.
pub(super) async fn connect(at: SocketAddr, handshake: Handshake) -> io::Result<TcpStream> {
    let socket = socket(at)?;
    if handshake == Handshake::WithBytes {
        sockopt::set_tcp_quickack(&socket, false)?;
    }
    match rustix::net::connect(&socket, &at) {
        Ok(()) | Err(Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let stream = adopt(socket)?;
    let ready = timeout(CONNECT_TIMEOUT, stream.ready(Interest::WRITABLE)).await??;
    if ready.is_write_closed() {
        return Err(stream.take_error()?.unwrap_or(ErrorKind::ConnectionReset.into()));
    }
    Ok(stream)
}

/// After a [`Handshake::WithBytes`], each early write makes Linux delay its next ACK too, and a server with Nagle's
/// algorithm would wait 40 ms in the middle of its first answer. This call prevents that delay.
pub(super) fn acknowledge_promptly(stream: &TcpStream) {
    // It cannot fail on an open socket.
    let _ = sockopt::set_tcp_quickack(stream, true);
}

/// Whether the runtime has seen the peer's FIN, and no reset. It takes no system call.
pub(super) fn has_fin(stream: &TcpStream) -> bool {
    let ready = stream.ready(Interest::READABLE | Interest::WRITABLE).now_or_never();
    matches!(ready, Some(Ok(ready)) if ready.is_read_closed() && !ready.is_write_closed())
}

/// Writes what fits, and lets the last segment wait for the FIN that must follow.
pub(super) fn write_before_fin(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    match rustix::net::send(stream, bytes, SendFlags::MORE | SendFlags::NOSIGNAL) {
        Err(Errno::AGAIN) => Ok(0),
        written => Ok(written?),
    }
}

/// Registers a non-blocking socket with the current runtime.
pub(super) fn adopt(descriptor: OwnedFd) -> io::Result<TcpStream> {
    TcpStream::from_std(descriptor.into())
}

pub(super) async fn probe(at: SocketAddr) -> io::Result<()> {
    pilothouse_net::probe(at, CONNECT_TIMEOUT).await
}

/// Whether the host answers a probe, if only with a refusal.
pub(super) async fn answers(at: SocketAddr) -> bool {
    match probe(at).await {
        Ok(()) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}

pub(super) fn keep_alive(socket: &impl AsFd, keepalive: Keepalive) -> io::Result<()> {
    sockopt::set_tcp_keepidle(socket, keepalive.idle)?;
    sockopt::set_tcp_keepintvl(socket, keepalive.interval)?;
    sockopt::set_tcp_keepcnt(socket, keepalive.count)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

/// Turns zero linger off, so that closing the socket delivers the remaining bytes and a FIN. It does not close the
/// socket.
pub(super) fn end_in_order(stream: &TcpStream) {
    // It cannot fail on an open socket.
    let _ = sockopt::set_socket_linger(stream, None);
}

/// The time since the peer's last packet, if bytes are waiting and the peer has ignored the kernel's attempts to send
/// them. It is `None` for a peer that merely does not read, because that peer answers TCP's window probes.
pub(super) fn stalled_for(stream: &TcpStream) -> Option<Duration> {
    let info = info(stream)?;
    // `info.probes` counts the kernel's unanswered window probes, and one of them may be on its way. It counts
    // keepalives too, but those have no backoff.
    let is_ignored = info.retransmits > 0 || (info.probes > 1 && info.backoff > 0);
    let silence_ms = info.last_ack_recv_ms.min(info.last_data_recv_ms);
    is_ignored.then(|| Duration::from_millis(silence_ms.into()))
}

pub(super) fn retransmissions(stream: &TcpStream) -> Option<Retransmissions> {
    let info = info(stream)?;
    Some(Retransmissions {
        // Probes of a closed window have a backoff too, and an ICMP error takes one back.
        count: info.retransmits.min(info.backoff),
        timeout: Duration::from_micros(info.rto_us.into()),
        since_last: Duration::from_millis(info.last_data_sent_ms.into()),
    })
}

/// Whether either side has ended the connection, even if bytes before that end are still unread.
pub(super) fn has_ended(stream: &TcpStream) -> bool {
    info(stream).is_some_and(|info| info.state != ESTABLISHED)
}

/// The source address of packets to `to`, from a socket that is bound to `from`. Connecting a UDP socket only chooses a
/// route and sends nothing, so the port does not matter.
fn source(from: IpAddr, to: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.connect((to, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Whether an address belongs to this host. Binding it would not show that, because hosts with keepalived allow binding
/// any address.
pub(super) fn is_own(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    // IPv4 refuses to send from a foreign address. IPv6 does not, but it sends to an own address from that address.
    let from = if ip.is_ipv4() { ip } else { Ipv6Addr::UNSPECIFIED.into() };
    ip.is_loopback() || ip.is_unspecified() || source(from, ip).is_ok_and(|source| source == ip)
}

/// Whether an attempt to connect to `ip` failed for lack of a source port. A missing source address has the same error.
pub(super) fn lacks_ports(error: &io::Error, ip: IpAddr) -> bool {
    let has_source = || ip.is_ipv4() || source(Ipv6Addr::UNSPECIFIED.into(), ip).is_ok();
    error.kind() == ErrorKind::AddrNotAvailable && has_source()
}
