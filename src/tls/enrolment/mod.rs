//! How a host gets its first certificate, and a router its next one.

pub mod enrol;
pub mod identity;
pub mod invitation;
pub mod renewal;
