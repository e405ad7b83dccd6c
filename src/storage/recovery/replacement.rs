//! Replaces a whole data directory atomically: after a power loss either the old or the new one is in its place.
//!
//! This module is deprecated. A recovery uses `Stopped::install`, which replaces the data inside the directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::syncfs;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::files::disk;

/// Returns the path at which a replacement is prepared. It is `directory` with `ending` appended to its name.
#[must_use]
pub fn beside(directory: &Path, ending: &str) -> PathBuf {
    let mut name = directory.file_name().unwrap_or_default().to_os_string();
    name.push(ending);
    directory.with_file_name(name)
}

/// Moves `made` to `directory`. The previous directory is kept at `kept`, or deleted if that is `None`.
///
/// Everything in `made` is on the disk before the move. One rename exchanges both directories, so the old directory
/// never has a name under which a later attempt would remove it. After an error, `directory` is either the complete old
/// directory or the complete new one.
pub fn replace(made: &Path, directory: &Path, kept: Option<&Path>) -> io::Result<()> {
    syncfs(File::open(made)?)?;
    if !directory.exists() {
        fs::rename(made, directory)?;
        return disk::sync_parent(directory);
    }
    let aside = kept.unwrap_or(made);
    if aside != made {
        fs::rename(made, aside)?;
    }
    if let Err(error) = renameat_with(CWD, aside, CWD, directory, RenameFlags::EXCHANGE) {
        fs::rename(aside, made)?;
        return Err(error.into());
    }
    disk::sync_parent(directory)?;
    if kept.is_none() {
        fs::remove_dir_all(made)
    } else {
        Ok(())
    }
}
