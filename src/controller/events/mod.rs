//! Keeps this controller's events and audit trail, and gathers those of the whole cluster.

pub(crate) mod audit;
pub(crate) mod cluster_events;
pub(crate) mod feed;
pub(crate) mod remote_alerts;
pub(crate) mod store;
