//! A router of protocol 1, which shares no code with any build.

pub mod messages;
pub mod router;
