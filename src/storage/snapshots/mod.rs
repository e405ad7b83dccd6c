//! Snapshot files, and the directory that keeps the newest two.

pub mod snapshot_file;
pub mod snapshot_files;
