//! What a router tells others about itself: status, events, metrics and alerts.

#[cfg(feature = "alerts")]
pub(crate) mod alerts;
#[cfg(feature = "http")]
pub(crate) mod http;
pub mod metrics;
pub(crate) mod outage_alarm;
pub mod status;
pub(crate) mod status_line;
pub mod telemetry;
