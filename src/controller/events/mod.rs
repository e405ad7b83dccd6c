//! Events and the audit trail: kept here, and gathered from the cluster.

pub(crate) mod audit;
pub(crate) mod cluster_events;
pub(crate) mod feed;
pub(crate) mod remote_alerts;
pub(crate) mod store;
