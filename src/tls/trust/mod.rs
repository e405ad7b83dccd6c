//! Which peers a process trusts, and the handshakes that verify them. It reads no file.

pub(crate) mod handshake;
pub(crate) mod router_issuers;
pub(crate) mod statement;
pub mod verify;
