//! The names of the main files in a data directory.

pub(crate) const MARKER_FILE: &str = "FORMAT";
pub(crate) const LOCK_FILE: &str = "LOCK";
pub(crate) const LOG_DIRECTORY: &str = "log";
pub(crate) const SNAPSHOT_DIRECTORY: &str = "snapshots";
