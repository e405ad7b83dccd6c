//! Moves the complete data of a recovery into place, also after a crash in the middle. See `recovery::install`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::names::{LOG_DIRECTORY, MARKER_FILE, SNAPSHOT_DIRECTORY};
use super::starts::STARTS_FILE;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::files::sync_parent;

pub(crate) const COMPLETE: &str = ".pilothouse-recovered";
/// Collects the old files, inside [`COMPLETE`]. While it is there, no new file has moved in.
pub(crate) const OLD: &str = "old";
const KEPT: &str = "before-recovery";
/// What a controller keeps in its directory. The marker moves out first and in last, so that no build opens a mixture.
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
pub(crate) fn current(directory: &Path, name: &str) -> PathBuf {
    let complete = directory.join(COMPLETE);
    let is_staged = complete.join(OLD).exists() || complete.join(name).exists();
    if is_staged {
        complete.join(name)
    } else {
        directory.join(name)
    }
}

/// Finishes a replacement, if there is one. Returns where it has put old data. The caller holds the lock.
pub(crate) fn finish(directory: &Path) -> io::Result<Option<PathBuf>> {
    let complete = directory.join(COMPLETE);
    if !complete.exists() {
        return Ok(None);
    }
    let (old, mut kept) = (complete.join(OLD), None);
    if old.exists() {
        OWN.iter().try_for_each(|name| move_entry(name, directory, &old))?;
        let names = (since_1970().as_secs()..).map(|time| directory.join(format!("{KEPT}-{time}")));
        let has_data = fs::read_dir(&old)?.next().is_some();
        kept = names.into_iter().find(|name| !name.exists()).filter(|_| has_data);
        match &kept {
            Some(kept) => fs::rename(&old, kept)?,
            None => fs::remove_dir(&old)?,
        }
        sync_parent(&complete)?;
        sync_parent(&old)?;
    }
    OWN.iter()
        .rev()
        .try_for_each(|name| move_entry(name, &complete, directory))?;
    fs::remove_dir_all(&complete)?;
    sync_parent(&complete).map(|()| kept)
}

pub(crate) fn move_entry(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    let (from, to) = (from.join(name), to.join(name));
    match fs::rename(&from, &to) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        moved => moved.and_then(|()| sync_parent(&to)).and_then(|()| sync_parent(&from)),
    }
}
