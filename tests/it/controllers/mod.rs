//! Whole controllers in this process: real Raft, real ports, real files; only the network between them can be cut.

mod admin;
mod clocks;
mod interfaces;
mod leader_changes;
pub(crate) mod routers;
mod shutdown;
