//! Raft nodes in this process, without routers and operators.

pub mod disk;
pub mod nodes;
