//! This controller as a member: its leader, its peers, and the lists that they sign together.

pub(crate) mod all_sessions;
pub(crate) mod certificates;
pub(crate) mod crowding;
pub(crate) mod decisions;
pub(crate) mod dialing;
mod drained_use;
pub(crate) mod draining;
pub(crate) mod endorsing;
pub(crate) mod following;
pub(crate) mod host_guard;
pub(crate) mod leader;
pub(crate) mod maintenance;
pub(crate) mod presence;
pub(crate) mod removal;
pub(crate) mod serving;
pub(crate) mod trials;
pub(crate) mod view;
