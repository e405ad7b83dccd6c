//! Moves the complete data of a recovery into place, also after a crash in the middle. See `recovery::install`.
//!
//! A recovery writes new data for a stopped controller into a folder inside its data directory, and renames that folder
//! to `COMPLETE` once it is synced. `finish` then moves the old files out and the new files in. Opening a data
//! directory also calls `finish`, so each step may be repeated.
//!
//! Terms: recovery in `controller/lifecycle/recovering.rs`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::names::{LOG_DIRECTORY, MARKER_FILE, SNAPSHOT_DIRECTORY};
use super::starts::STARTS_FILE;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::host::files::sync_parent;

/// The folder that holds the complete new data until it has moved into place.
pub(crate) const COMPLETE: &str = ".pilothouse-recovered";
/// The folder inside [`COMPLETE`] that collects the old files. As long as it exists, no new file has moved in.
pub(crate) const OLD: &str = "old";
/// The prefix of the folder that keeps the old files afterwards.
const KEPT: &str = "before-recovery";
/// The entries of a data directory that a recovery replaces. Others, such as `LOCK` and `PRIMARIES`, stay. The marker
/// (`FORMAT`) moves out first and moves in last, so that no build opens a mixture of old and new files.
pub(crate) const OWN: [&str; 9] = [
    MARKER_FILE,
    LOG_DIRECTORY,
    SNAPSHOT_DIRECTORY,
    STARTS_FILE,
    "ENDORSED",
    "EVENTS",
    "AUDIT",
    "AUDIT-NEWEST",
    "FORMER",
];

/// Where a file of the directory's data is at the moment, even if a replacement was interrupted.
pub(crate) fn current_path(directory: &Path, name: &str) -> PathBuf {
    let complete = directory.join(COMPLETE);
    let is_staged = complete.join(OLD).exists() || complete.join(name).exists();
    if is_staged {
        complete.join(name)
    } else {
        directory.join(name)
    }
}

/// Finishes a replacement of the data, if one has begun. Returns the folder with the old data, if there was any. The
/// caller holds the directory's lock.
pub(crate) fn finish(directory: &Path) -> io::Result<Option<PathBuf>> {
    let complete = directory.join(COMPLETE);
    if !complete.exists() {
        return Ok(None);
    }
    let old = complete.join(OLD);
    let mut kept = None;
    // First the old files move out. `old` then disappears, which records that this step is done.
    if old.exists() {
        for name in OWN {
            move_entry(name, directory, &old)?;
        }
        if fs::read_dir(&old)?.next().is_some() {
            let path = unused_name_for_old_data(directory);
            fs::rename(&old, &path)?;
            kept = Some(path);
        } else {
            fs::remove_dir(&old)?;
        }
        sync_parent(&complete)?;
        sync_parent(&old)?;
    }
    // Then the new files move in.
    for name in OWN.iter().rev() {
        move_entry(name, &complete, directory)?;
    }
    fs::remove_dir_all(&complete)?;
    sync_parent(&complete)?;
    Ok(kept)
}

fn unused_name_for_old_data(directory: &Path) -> PathBuf {
    let mut time = since_1970().as_secs();
    loop {
        let path = directory.join(format!("{KEPT}-{time}"));
        if !path.exists() {
            return path;
        }
        time += 1;
    }
}

/// Durably moves `name` from one directory to another. An entry that does not exist is skipped.
pub(crate) fn move_entry(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    let source = from.join(name);
    let destination = to.join(name);
    match fs::rename(&source, &destination) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        moved => moved?,
    }
    sync_parent(&destination)?;
    sync_parent(&source)
}
