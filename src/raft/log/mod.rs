//! The Raft log on the data directory.

pub(crate) mod bounds;
pub(crate) mod pace;
pub(crate) mod recent_entries;
pub(crate) mod sizes;
pub mod store;
pub(crate) mod threads;
