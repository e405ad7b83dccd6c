//! What operators call and see: the admin gRPC service, the dashboard, and the code that carries out their requests.
//! The background tasks that act for operators are here too, such as scheduled backups and the admission of invited
//! controllers.

mod all_routers;
pub(crate) mod backup;
pub(crate) mod cluster_status;
pub(crate) mod coalesced;
pub(crate) mod dashboard;
pub(crate) mod definitions;
pub(crate) mod fleet;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod registry;
pub(crate) mod service;
pub(crate) mod trust_resets;
pub mod upgrade;
