//! Carries a router's saved state to a new data directory, so that it keeps its list and its floor. The floor is the
//! record of the best list that the router has adopted, and makes it refuse older lists.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::frame::FILE_BYTES_MAX;
use super::{
    ADDRESSES, CURRENT, Disk, FLOOR, HostDisk, OpenError, PREVIOUS, REGISTRATION, RESERVE, TEMPORARY, has_list, lock,
    primaries, starts,
};

/// The file in a copy that has the path of the original directory.
const COPIED_FROM: &str = "copied-from";
/// The file in the original directory that has the path of its latest copy.
const COPIED_TO: &str = "copied-to";
/// The lists come last, because a directory with a list counts as complete.
const COPIED_FILES: [&str; 8] = [
    FLOOR,
    RESERVE,
    REGISTRATION,
    ADDRESSES,
    primaries::FILE,
    starts::STARTS,
    CURRENT,
    PREVIOUS,
];

/// Copies the state into `to`, unless that directory already has a list. After a failure or a crash, another call
/// starts over, unless a list was already copied. If an earlier copy of `original` has a newer list, the state comes
/// from there.
///
/// # Errors
/// A router uses one of the directories, or a file cannot be copied.
pub fn copy_state(original: &Path, to: &Path) -> io::Result<()> {
    let from = &newest_state(original);
    let _source_lock = match lock(from) {
        Err(error @ OpenError::Locked { .. }) => return Err(io::Error::other(error)),
        // The old disk may have become read-only.
        other => other.ok(),
    };
    let _destination_lock = lock(to).map_err(io::Error::other)?;
    if has_list(to) {
        return Ok(());
    }
    let was_used = is_copy_of(to, original);
    for name in COPIED_FILES {
        // A directory that has only lost its lists must keep its newer floor.
        if was_used && modified(&to.join(name)) > modified(&from.join(name)) {
            continue;
        }
        match HostDisk.read(&from.join(name), FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            read => write(to, name, &read?)?,
        }
    }
    // Only a further move and a warning need this file, so a read-only original is no failure.
    let _ = write(original, COPIED_TO, std::path::absolute(to)?.as_os_str().as_bytes());
    write(to, COPIED_FROM, original.canonicalize()?.as_os_str().as_bytes())
}

/// Whether [`copy_state`] has filled `dir` from `original`.
pub fn is_copy_of(dir: &Path, original: &Path) -> bool {
    let recorded = read_path(&dir.join(COPIED_FROM));
    recorded.is_some() && recorded == original.canonicalize().ok()
}

/// Whether [`copy_state`] has last copied `original` to `dir`, which may be missing now.
pub fn was_copied_to(original: &Path, dir: &Path) -> bool {
    let recorded = read_path(&original.join(COPIED_TO));
    recorded.is_some() && recorded == std::path::absolute(dir).ok()
}

/// The directory with the newest state: the latest copy of `original` if its list file was modified later, and else
/// `original` itself.
fn newest_state(original: &Path) -> PathBuf {
    let copy = read_path(&original.join(COPIED_TO)).filter(|copy| is_copy_of(copy, original));
    match copy {
        Some(copy) if modified(&copy.join(CURRENT)) > modified(&original.join(CURRENT)) => copy,
        _ => original.to_owned(),
    }
}

fn read_path(file: &Path) -> Option<PathBuf> {
    let bytes = HostDisk.read(file, FILE_BYTES_MAX).ok()?;
    Some(OsStr::from_bytes(&bytes).into())
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

fn write(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let disk: &dyn Disk = &HostDisk;
    disk.replace(&dir.join(name), &dir.join(format!("{name}{TEMPORARY}")), bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn used_directory() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for name in [FLOOR, CURRENT] {
            let path = folder.path().join(name);
            fs::write(&path, "old").unwrap();
            fs::File::open(path)
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH)
                .unwrap();
        }
        folder
    }

    #[test]
    fn nothing_is_copied_from_a_running_router() {
        let from = used_directory();
        let to = tempfile::tempdir().unwrap();
        let _running = lock(from.path()).unwrap();
        assert!(copy_state(from.path(), to.path()).is_err());
        assert!(!has_list(to.path()));
    }

    #[test]
    fn a_further_move_takes_the_newest_state() {
        let original = used_directory();
        let first = tempfile::tempdir().unwrap();
        let second = tempfile::tempdir().unwrap();
        copy_state(original.path(), first.path()).unwrap();
        fs::write(first.path().join(CURRENT), "new").unwrap();
        copy_state(original.path(), second.path()).unwrap();
        assert_eq!(fs::read(second.path().join(CURRENT)).unwrap(), b"new");
    }

    #[test]
    fn a_second_copy_never_lowers_the_floor() {
        let from = used_directory();
        let to = tempfile::tempdir().unwrap();
        let floor = to.path().join(FLOOR);
        fs::write(&floor, "of another router").unwrap();
        copy_state(from.path(), to.path()).unwrap();
        assert_eq!(fs::read(&floor).unwrap(), b"old");

        fs::write(&floor, "new").unwrap();
        fs::remove_file(to.path().join(CURRENT)).unwrap();
        copy_state(from.path(), to.path()).unwrap();
        assert_eq!(fs::read(&floor).unwrap(), b"new");
        assert!(has_list(to.path()));
    }
}
