//! A process's own certificate, key and anchors: where they are, and how they are loaded and watched.

pub mod certificate_monitor;
pub mod config;
pub mod credentials;
pub(crate) mod pem;
pub mod store;
