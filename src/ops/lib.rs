//! Operation of a process: events, alerts, metrics, HTTP and the service manager. It does not know controllers or
//! routers.

#[cfg(feature = "alerts")]
pub mod alerts;
#[doc(hidden)]
pub mod change;
pub mod check;
pub mod command;
pub mod config;
pub mod descriptors;
pub mod events;
pub mod files;
pub mod http;
mod latency;
pub mod library_log_throttle;
pub mod liveness;
pub mod log_filter;
pub mod log_queue;
pub mod log_throttle;
pub mod process;
mod renamed;
pub mod service_manager;

pub use check::Check;
#[cfg(feature = "http")]
pub use http::{HttpService, Incoming, serve};
pub use latency::Latency;
pub use liveness::Liveness;
pub use log_throttle::{KeyedLogThrottle, LogThrottle};
#[doc(hidden)]
pub use renamed::*;
pub use service_manager::{ReadySignal, ServiceStatus};
