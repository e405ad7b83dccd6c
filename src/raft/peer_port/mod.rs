//! The receiving side of the peer protocol.

mod call_back;
pub(crate) mod server;
pub mod service;
pub(crate) mod snapshot_pieces;
pub(crate) mod snapshot_stream;
