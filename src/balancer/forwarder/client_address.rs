//! The address of a client, by which an operator follows one connection through the log.

use std::net::SocketAddr;

use tokio::net::TcpStream;
use tracing::Span;

/// The address is unknown only for a client that had reset its connection before this process took it over.
#[derive(Clone, Copy)]
pub(super) struct ClientAddress(Option<SocketAddr>);

impl ClientAddress {
    pub(super) const fn new(address: SocketAddr) -> Self {
        Self(Some(address))
    }

    pub(super) fn of(client: &TcpStream) -> Self {
        Self(client.peer_addr().ok())
    }

    /// Each step opens a span of its own. A span that was opened with the connection would stay disabled if the
    /// operator turned the log on later.
    pub(super) fn span(self) -> Span {
        tracing::debug_span!("forward", client = self.0.map(tracing::field::display))
    }
}
