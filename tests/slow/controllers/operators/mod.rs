//! What operators ask of controllers.

pub(crate) mod audit;
pub(crate) mod backups;
mod endpoints;
pub(crate) mod maintenance;
pub(crate) mod monitoring;
pub(crate) mod upgrades;
pub(crate) mod webhooks;
