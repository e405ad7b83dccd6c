//! Re-exports the functions that format results, so that the public paths of earlier releases stay valid. Each module
//! is defined beside its command, or in `shell`.

pub use crate::cluster::upgrade::render as upgrade;
pub use crate::cluster::{render as cluster, render_daemon as daemon};
pub use crate::daemon::config::render as settings;
pub use crate::daemon::router::render as held;
pub use crate::events::render as events;
pub use crate::help::render as manual;
#[cfg(feature = "lab")]
pub use crate::lab::bench::render as bench;
#[cfg(feature = "lab")]
pub use crate::lab::conformance::render as conformance;
pub use crate::pki::render as pki;
pub use crate::routers::{render as routers, render_fleet as fleet};
pub use crate::shell::config_layers::value;
pub use crate::shell::output::{checks, table, view};
pub use crate::snapshot::render as snapshot;

pub use crate::shell::output::text::{ago, json, json_line, listed};
