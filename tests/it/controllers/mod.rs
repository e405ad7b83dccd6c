//! Whole controllers in this process: real Raft, real ports, real files; only the network between them can be cut.

mod admin;
pub(crate) mod routers;
mod shutdown;
