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

#[cfg(feature = "alerts")]
pub mod alerts;
pub mod change;
pub mod config;
pub mod events;
mod health;
mod host;
pub mod http;
mod logging;
mod measuring;

pub use health::check::Check;
pub use health::findings::Findings;
pub use health::liveness::Liveness;
pub use health::problem::Problem;
pub use health::service_manager::{ReadySignal, ServiceStatus};
pub use health::{check, liveness, service_manager};
pub use host::tasks::{blocking, join_all};
pub use host::{command, descriptors, files, process, side_tasks};
#[cfg(feature = "http")]
pub use http::{HttpService, Incoming, serve};
pub use logging::log_throttle::{KeyedLogThrottle, LogThrottle};
pub use logging::{library_log_throttle, log_filter, log_queue, log_throttle};
pub use measuring::latency::Latency;
pub use measuring::table;
