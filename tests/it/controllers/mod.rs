//! Whole controllers in this process: real Raft, real ports, real files; only the network between them can be cut.

mod admin;
mod clocks;
#[allow(dead_code, reason = "shared with the slow tests")]
pub(crate) mod cluster;
mod interfaces;
mod leader_changes;
#[allow(dead_code, reason = "shared with the slow tests")]
mod router;
pub(crate) mod routers;
mod shutdown;
mod waiting;
