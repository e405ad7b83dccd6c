//! Finds out whether an address accepts connections, without its application seeing one. Servers such as MariaDB block
//! hosts that connect and leave.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpSocket;
use tokio::time::timeout;

/// Begins a TCP handshake without finishing it. With `TCP_QUICKACK` off, the kernel holds back the last ACK. With a
/// linger time of zero, dropping the socket sends a reset instead.
///
/// # Errors
/// The error of the attempt to connect.
pub async fn probe(at: SocketAddr, within: Duration) -> io::Result<()> {
    let socket = if at.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_zero_linger()?;
    rustix::net::sockopt::set_tcp_quickack(&socket, false)?;
    timeout(within, socket.connect(at)).await?.map(drop)
}
