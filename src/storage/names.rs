//! The names of the main files in a data directory.

pub(super) const MARKER_FILE: &str = "FORMAT";
pub(super) const LOCK_FILE: &str = "LOCK";
pub(super) const LOG_DIRECTORY: &str = "log";
pub(super) const SNAPSHOT_DIRECTORY: &str = "snapshots";
