//! The name and the ports of a controller, which follow from its peer address.
//!
//! The peer address is where other controllers reach it. A controller that starts from an invitation uses four ports in
//! a row, beginning with the port of that address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::net::sockopt::ipv6_v6only;

use pilothouse_domain::endpoint::Endpoint;
pub use pilothouse_domain::host_names::name;
use pilothouse_domain::text::shell_word;

/// A controller's ports. The discriminant of each is its distance from the peer port.
#[derive(Clone, Copy, strum::VariantArray, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Port {
    Peer,
    Router,
    Admin,
    Http,
}

/// The address as an operator writes it in `cluster invite`, as one word of a shell command.
pub fn argument(peer: &Endpoint) -> String {
    let authority = peer.authority();
    shell_word(authority.strip_suffix(":7001").unwrap_or(&authority))
}

pub fn url(peer: &Endpoint, port: Port) -> String {
    let authority = peer.authority();
    let (host, _) = authority.rsplit_once(':').unwrap_or_default();
    format!("https://{host}:{}", peer.port().saturating_add(port as u16))
}

/// The peer address of the controller with this router address, if its ports are in a row.
pub fn peer_of_router(router: &Endpoint) -> Option<Endpoint> {
    let authority = router.authority();
    let (host, _) = authority.rsplit_once(':')?;
    let port = router.port().checked_sub(Port::Router as u16)?;
    format!("https://{host}:{port}").parse().ok()
}

/// The address on which a port listens. That is all interfaces, because a host behind NAT does not own its public
/// address. A loopback address stays private.
pub fn listen(peer: &Endpoint, port: Port) -> SocketAddr {
    let address = match peer.address() {
        Some(address) if address.is_loopback() => address,
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        None if peer.host() == "localhost" => Ipv4Addr::LOCALHOST.into(),
        // A name may have addresses of either family.
        None if has_dual_stack() => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    (address, peer.port().saturating_add(port as u16)).into()
}

pub fn is_loopback(endpoint: &Endpoint) -> bool {
    match endpoint.address() {
        Some(address) => address.to_canonical().is_loopback(),
        None => endpoint.host() == "localhost",
    }
}

/// Whether a listener on `[::]` gets the connections of both families on this host.
fn has_dual_stack() -> bool {
    let takes_both = |socket: UdpSocket| ipv6_v6only(&socket) == Ok(false);
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
        && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok_and(takes_both)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_ports_follow_from_the_address() {
        let shown = |text: &str| {
            let peer = text.parse().unwrap();
            format!(
                "{} {} {}",
                name(&peer),
                url(&peer, Port::Admin),
                listen(&peer, Port::Router)
            )
        };
        let any = if has_dual_stack() { "[::]" } else { "0.0.0.0" };
        assert_eq!(shown("https://c-1:7001"), format!("c-1 https://c-1:7003 {any}:7002"));
        assert_eq!(
            shown("https://127.0.0.2:11"),
            "127.0.0.2-11 https://127.0.0.2:13 127.0.0.2:12"
        );
        assert_eq!(
            shown("https://[fd00::1]:7001"),
            "fd00--1 https://[fd00::1]:7003 [::]:7002"
        );
    }
}
