//! Whole controllers in this process: under faults, under operators, and with TLS.

mod audit_trail;
mod faults;
mod incidents;
mod operators;
mod reach;
mod relay_limits;
mod secure;

#[allow(dead_code, reason = "shared with the quick tests")]
#[path = "../../it/controllers/cluster.rs"]
mod cluster;
#[allow(dead_code, reason = "shared with the quick tests")]
#[path = "../../it/controllers/router.rs"]
mod router;
#[path = "../../it/controllers/waiting.rs"]
mod waiting;
