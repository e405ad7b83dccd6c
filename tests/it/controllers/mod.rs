//! Whole controllers in this process: real Raft, real ports, real files; only the network between them can be cut.

mod audit_trail;
mod clocks;
#[allow(dead_code, reason = "shared with the slow tests")]
pub(crate) mod cluster;
mod faults;
mod incidents;
mod interfaces;
mod leader_changes;
pub(crate) mod operators;
mod relay_limits;
mod router;
pub(crate) mod routers;
mod shutdown;
mod waiting;
