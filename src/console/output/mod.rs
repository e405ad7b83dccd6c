//! What commands print, and how they end.

pub mod checks;
pub mod confirm;
pub mod console;
pub mod exit;
pub mod failure;
pub(crate) mod journal;
pub mod progress;
pub mod report;
pub mod staleness;
pub mod table;
pub mod text;
pub mod view;
mod wrap;
