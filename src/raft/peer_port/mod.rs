//! The receiving side of the peer protocol.

mod call_back;
pub(crate) mod server;
pub mod service;
mod snapshot_install;
pub(crate) mod snapshot_pieces;
