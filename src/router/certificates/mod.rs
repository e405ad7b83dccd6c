//! The router's certificate: how it is loaded and renewed.

pub(crate) mod attempt;
pub(crate) mod credentials;
pub(crate) mod renewing;
