//! The controller daemon. It opens its storage, starts Raft, and then serves routers and operators until it stops.
//!
//! Each row uses only those above it. Start reading at the bottom: `lifecycle/wiring.rs` has the tree of services.
//!
//! | folder | content |
//! |---|---|
//! | `error` | why a controller does not start, or stops |
//! | [`metrics`] | what Prometheus receives |
//! | [`list_publisher`] | publishes the list to sessions and watches |
//! | [`config`] | the configuration as written, and as validated |
//! | `transport` | ports, connections, HTTP/2, and who may call what how often |
//! | `balancing` | connects the load balancer's health checks to the list, the sessions and the other members |
//! | `cluster` | the leader; signs lists; drains; counts the sessions of all members |
//! | `events` | events that survive a restart, and the audit trail |
//! | `health` | conditions found by checking, readiness, gauges |
//! | [`routers`] | what routers call: sessions, registration, enrolment |
//! | `admin` | what operators call: status, membership, upgrades, backups, the dashboard |
//! | `lifecycle` | joins the services to their ports; stop and recovery |

pub mod admin;
mod balancing;
mod cluster;
pub mod config;
mod error;
mod events;
pub mod health;
#[cfg_attr(test, allow(unused, reason = "the unit tests lack `RunningController::start`"))]
pub mod lifecycle;
pub mod list_publisher;
pub mod metrics;
pub mod routers;
pub mod transport;

pub use self::transport::dialer::Dialer;
pub use pilothouse_balancer_checks::running::attempt::Attempts;

pub use self::error::ControllerError;
pub use self::lifecycle::{ControllerParts, RunningController};

/// The metrics that only controllers have, for the manual.
pub fn declared_metrics() -> Vec<pilothouse_ops::measuring::table::Declared> {
    let counted = metrics::Metrics::DECLARED.iter().copied();
    counted.chain(health::gauges::declared_metrics()).collect()
}
