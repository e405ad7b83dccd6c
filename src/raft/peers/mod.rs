//! What a controller knows about the other members, and how it dials them.

pub(crate) mod claim;
pub mod dial;
pub(crate) mod disk_space;
pub mod identity;
pub mod links;
pub mod snapshot_transfers;
pub mod timekeeping;
pub mod tracker;
