//! How the cluster changes.

pub mod crowding;
pub mod membership_change;
pub mod placement;
pub mod recovery;
pub mod state_change;
pub mod state_digest;
pub mod upgrade;
