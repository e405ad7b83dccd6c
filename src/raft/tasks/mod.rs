//! Starts a node, and runs the tasks beside Raft.

pub(crate) mod bootstrap;
pub(crate) mod election;
mod enlistment;
pub(crate) mod handover;
pub(crate) mod identify_members;
pub(crate) mod leader_loop;
pub(crate) mod lifecycle;
pub(crate) mod log_retention;
mod lost_storage;
