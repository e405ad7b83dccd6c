//! The router agent: keeps a list of a cluster's controllers, and never loses it.
//!
//! This complete program embeds it. It also needs the crates `tokio`, and `toml_edit` with its feature `serde`.
//!
//! ```no_run
#![doc = include_str!("example.rs")]
//! ```
//!
//! Its layers. A module uses only those that come after it:
//!
//! | module | content |
//! |---|---|
//! | `handover` | reloads and upgrades, which keep the forwarded connections |
//! | `http`, [`enrolling`] | the HTTP API; a certificate and a first list for a token |
//! | [`agent`] | starts the parts below, and restarts them from disk after a panic |
//! | [`outputs`] | for the data plane: the forwarder, templates, a JSON file, a command |
//! | `certificates` | loads the certificate, and renews it |
//! | [`sessions`] | the sessions with controllers: one active, one warm |
//! | [`keeper`] | the only owner of the held list: decides, saves, publishes, responds |
//! | [`session_registry`] | which controllers are in use |
//! | `reporting` | status, events and metrics |
//! | [`candidates`] | which controllers to try next |
//! | [`list_store`], [`config`] | the data directory and the settings |
//!
//! The status calls the oldest session active and the others *warm*. All of them do the same work.
//!
//! `http`, `alerts` and `templates` are cargo features, on by default. `handover` needs `http`.
//!
//! Terms: hold, verdict in `guide/concepts.md`; data plane in `router/outputs/mod.rs`.
#![warn(missing_docs)]

pub mod agent;
pub mod candidates;
mod certificates;
pub mod config;
#[cfg(test)]
mod effort;
pub mod enrolling;
#[cfg(test)]
mod fixtures;
#[doc(hidden)]
#[cfg(feature = "http")]
pub mod handover;
#[cfg(feature = "http")]
mod http;
pub mod keeper;
pub mod list_store;
pub mod outputs;
mod reporting;
#[cfg(test)]
mod sequences;
pub mod session_registry;
pub mod sessions;

#[cfg(feature = "http")]
#[doc(hidden)]
pub use self::http::connect_to_socket;
#[cfg(feature = "http")]
pub use self::http::listen;
pub use agent::{Agent, AgentError, AgentParts};
pub use config::NO_CONTROLLER_AFTER;
#[doc(inline)]
pub use pilothouse_balancer_rules::verdicts::Verdict;
#[doc(inline)]
pub use pilothouse_domain::acceptance::HeldList;
pub use pilothouse_tls::TlsFile;
pub use reporting::{metrics, status, telemetry};
pub use sessions::{ConnectError, Connected, Connector, TcpConnector, Timing};

/// Version of this build, as routers report it to controllers.
pub const SOFTWARE_VERSION: &str = pilothouse_domain::release::SOFTWARE_VERSION;

/// The metrics that only routers have, for the manual.
#[doc(hidden)]
pub fn declared_metrics() -> Vec<pilothouse_ops::measuring::table::Declared> {
    [
        metrics::Metrics::DECLARED,
        pilothouse_balancer_forwarder::metrics::Families::DECLARED,
    ]
    .concat()
}
