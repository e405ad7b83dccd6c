//! What commands print, and how they end.

pub(crate) mod checks;
pub(crate) mod confirm;
pub(crate) mod console;
pub(crate) mod exit;
pub(crate) mod failure;
pub(crate) mod journal;
pub(crate) mod progress;
pub(crate) mod report;
pub(crate) mod staleness;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod view;
mod wrap;
