//! Ports and connections with their limits, and requests to peers. The gRPC services are implemented elsewhere.

pub mod accept;
pub mod call_limits;
pub(crate) mod connection_quotas;
pub(crate) mod dialer;
pub(crate) mod guard;
pub mod listeners;
pub(crate) mod peers;
pub mod rate_limits;
pub(crate) mod server;
pub mod tasks;
