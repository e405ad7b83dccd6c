//! What the metrics of all daemons share.

pub(crate) mod latency;
#[doc(hidden)]
pub mod table;
