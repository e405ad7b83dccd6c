//! Handshakes, and the verification of the other side.

#[cfg(feature = "alerts")]
pub mod check_tls;
pub(crate) mod handshake;
pub(crate) mod provider;
pub mod security;
pub mod verify;
#[cfg(feature = "alerts")]
pub mod webhook_tls;
