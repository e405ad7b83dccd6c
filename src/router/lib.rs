//! The router agent: keeps a list of a cluster's controllers, and never loses it.
//!
//! A complete program that embeds it:
//!
//! ```no_run
#![doc = include_str!("example.rs")]
//! ```
//!
//! The parts of an agent:
//!
//! ```text
//! agent ─ starts the parts below, and restarts them from disk after a panic
//!   ├── keeper ─── the only owner of the held list: decide, save, publish, answer
//!   │     └── list_store ── the data directory
//!   ├── sessions ─ one active, one warm; `candidates` orders the controllers to try
//!   ├── session_registry ─ which controllers the sessions use
//!   ├── credentials ─ loads the router's certificate in the background
//!   ├── outputs ── for the data plane: a forwarder, templates, a JSON file, a command
//!   ├── renewing ─ renews the certificate through a controller, if configured
//!   ├── outage_alarm ─ alerts when no controller was reachable for too long
//!   ├── alerts ─── sends events to a webhook, if configured
//!   └── status_line ─ one line for the service manager
//! http ─────── status and list over HTTP, for this host only
//! handover ── reloads and upgrades, which keep the forwarded connections
//! enrolling ─ before the first start: a certificate for a join token, and the first list
//! ```
//!
//! `http`, `alerts` and `templates` are cargo features, on by default. `pilothouse router run` calls [`run`], which needs `http`.
#![warn(missing_docs)]

pub mod agent;
mod certificates;
pub mod config;
#[cfg(test)]
mod fixtures;
#[doc(hidden)]
#[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only a daemon hands over"))]
pub mod handover;
pub mod keeper;
pub mod list_store;
pub mod outputs;
mod renamed;
mod reporting;
mod selection;
#[cfg(test)]
mod sequences;
pub mod sessions;
mod side_tasks;
mod verdicts;

pub use agent::{Agent, AgentError, AgentParts};
pub use certificates::enrolling;
pub use pilothouse_tls::TlsFile;
#[doc(hidden)]
pub use renamed::*;
#[cfg(feature = "http")]
pub use reporting::http::{listen, run};
pub use reporting::outage_alarm::NO_CONTROLLER_AFTER;
pub use reporting::{metrics, status, telemetry};
pub use selection::{candidates, session_registry};
pub use sessions::{ConnectError, Connected, Connector, TcpConnector, Timing};

/// Version of this build, as routers report it to controllers.
pub const SOFTWARE_VERSION: &str = env!("CARGO_PKG_VERSION");
