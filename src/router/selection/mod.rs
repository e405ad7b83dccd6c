//! Which controllers the sessions try, and which ones they use.

pub mod candidates;
pub mod session_registry;
