//! What this controller finds out about itself and its cluster.

pub(crate) mod addresses;
pub(crate) mod epochs;
pub mod findings;
pub(crate) mod follower_links;
pub(crate) mod gauges;
pub(crate) mod inspection;
pub(crate) mod status_line;
pub(crate) mod tls_failures;
