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
//!   ├── keeper ─────── the only owner of the held list: decide, save, publish, answer
//!   │     └── list_store ── the data directory
//!   ├── sessions ───── one active, one warm
//!   ├── selection ──── which controllers the sessions use, and which they try next
//!   ├── verdicts ───── the results of the controllers' checks
//!   ├── outputs ────── for the data plane: a forwarder, templates, a JSON file, a command
//!   ├── certificates ─ enrols with a token, loads the certificate, and renews it
//!   └── reporting ──── status, HTTP, metrics and alerts
//! handover ─ reloads and upgrades, which keep the forwarded connections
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

/// The metrics that only routers have, for the manual.
#[doc(hidden)]
pub fn declared_metrics() -> Vec<pilothouse_ops::table::Declared> {
    [
        metrics::Metrics::DECLARED,
        outputs::forward::metrics::Families::DECLARED,
    ]
    .concat()
}
