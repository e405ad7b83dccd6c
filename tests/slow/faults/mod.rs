//! Real processes that are killed, cut off, copied or damaged.

pub(crate) mod copies;
pub(crate) mod identity;
pub(crate) mod kill;
pub(crate) mod killed_recovery;
pub(crate) mod log;
pub(crate) mod name_resolution;
pub(crate) mod partial_outages;
pub(crate) mod router;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod wire;
pub(crate) mod worst_day;
