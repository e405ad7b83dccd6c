//! Logs what a controller decides in a router's session, and why.

use tracing::Span;

use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};

/// Each step of a session opens a span of its own. A span that was opened with the session would stay disabled if the
/// operator turned the log on later.
pub(super) fn session_span(router: &RouterId) -> Span {
    tracing::debug_span!("session", %router)
}

pub(super) fn log_protocol(agreed: ProtocolVersion, of_router: ProtocolRange, of_cluster: ProtocolRange) {
    tracing::debug!(
        protocol = agreed.get(),
        reason = format!("it is the newest that both support: the router has {of_router}, the cluster {of_cluster}"),
        "negotiated the protocol"
    );
}
