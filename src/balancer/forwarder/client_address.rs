//! The address of a client, by which an operator follows one connection through the log.

use std::net::SocketAddr;
use std::os::fd::AsFd;

use rustix::net::{SocketAddrAny, getpeername};
use tracing::Span;

/// The address is unknown only for a client that had reset its connection before this process took it over.
#[derive(Clone, Copy)]
pub(super) struct ClientAddress(Option<SocketAddr>);

impl ClientAddress {
    pub(super) fn new(address: Option<SocketAddrAny>) -> Self {
        Self(address.and_then(|address| address.try_into().ok()))
    }

    pub(super) fn of(client: &impl AsFd) -> Self {
        Self::new(getpeername(client).ok().flatten())
    }

    /// Each step opens a span of its own. A span that was opened with the connection would stay disabled if the
    /// operator turned the log on later.
    pub(super) fn span(self) -> Span {
        tracing::debug_span!("forward", client = self.0.map(tracing::field::display))
    }
}
