//! Whole controllers in this process, and a scripted router for them.

pub mod cluster;
pub mod router;
mod waiting;
