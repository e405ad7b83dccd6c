//! What the metrics of all daemons share.

pub(crate) mod latency;
pub mod table;
