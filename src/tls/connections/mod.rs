//! The connections of a process, with the settings and the certificate that they use.

pub mod bootstrap_trust;
pub mod certificate_monitor;
#[cfg(feature = "alerts")]
pub mod check_tls;
pub mod config;
mod refusal;
pub mod security;
#[cfg(feature = "alerts")]
pub mod webhook_tls;
