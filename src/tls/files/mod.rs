//! Loads and reloads a process's own certificate, key and trust anchors.

pub mod credentials;
pub mod store;
