//! What operators call and see.

pub(crate) mod backup;
pub(crate) mod cluster_status;
pub(crate) mod coalesced;
pub(crate) mod dashboard;
pub(crate) mod definitions;
pub(crate) mod fleet;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod service;
pub(crate) mod trust_resets;
pub mod upgrade;
