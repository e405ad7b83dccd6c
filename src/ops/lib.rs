//! Operation of a process: events, alerts, metrics, HTTP and the service manager. It does not know controllers or
//! routers.
//!
//! A module uses only those that come after it:
//!
//! | module | what it is |
//! |---|---|
//! | `alerts`, `change` | sends events to webhooks; passes a reload or an upgrade to a daemon |
//! | [`http`], [`config`] | a small server and client, and what the configurations share |
//! | `health` | readiness, liveness, the [`Problem`] that a check finds, and notifications for systemd |
//! | `host` | files, commands, descriptors, tasks that restart after a panic, and the metrics of the process |
//! | [`events`] | what has happened, and which conditions last |
//! | `measuring`, `logging` | tables of metrics and latencies; filters, throttles and the queue of the log |
//! | `opaque_arc` | a shared pointer that shortens the build |

#[cfg(feature = "alerts")]
pub mod alerts;
pub mod change;
pub mod config;
pub mod events;
pub mod health;
pub mod host;
pub mod http;
pub mod logging;
pub mod measuring;
mod opaque_arc;

pub use health::check::Check;
pub use health::findings::Findings;
pub use health::liveness::Liveness;
pub use health::problem::Problem;
pub use health::service_manager::{ReadySignal, ServiceStatus};
pub use host::tasks::{blocking, join_all};
#[cfg(feature = "http")]
pub use http::{HttpService, Incoming, serve};
pub use logging::log_throttle::{KeyedLogThrottle, LogThrottle};
pub use measuring::latency::Latency;
pub use opaque_arc::OpaqueArc;
