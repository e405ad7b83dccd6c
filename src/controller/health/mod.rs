//! Finds out what is wrong with this controller or its cluster, and reports it as events, metrics and readiness.

pub(crate) mod addresses;
pub(crate) mod epochs;
pub mod findings;
pub(crate) mod follower_links;
pub(crate) mod gauges;
pub(crate) mod inspection;
pub(crate) mod status_line;
pub(crate) mod taken_addresses;
pub(crate) mod tls_failures;
