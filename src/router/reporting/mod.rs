//! What a router reports about itself: status, events and metrics.

pub(crate) mod mailbox;
pub mod metrics;
pub(crate) mod outage_alarm;
pub mod status;
pub(crate) mod status_line;
pub mod telemetry;
