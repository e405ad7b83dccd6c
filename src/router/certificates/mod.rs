//! The router's certificate: how it is enrolled, loaded and renewed.

pub(crate) mod credentials;
pub mod enrolling;
pub(crate) mod mailbox;
pub(crate) mod renewing;
