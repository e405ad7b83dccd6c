//! What commands print, and how they end.

pub mod checks;
pub(crate) mod confirm;
pub mod console;
pub mod exit;
pub mod failure;
pub(crate) mod journal;
pub mod progress;
pub(crate) mod report;
pub(crate) mod staleness;
pub mod table;
pub(crate) mod text;
pub mod view;
mod wrap;
