//! The file `RELEASE` says which version has made which start on a data directory, as in `0.13.0 start 4`.
//!
//! Older versions do not write it, but they count their starts. So the number also shows a rollback.

use std::fs;
use std::io;
use std::path::Path;

use super::starts::{self, STARTS_FILE};
use crate::files::disk;
use pilothouse_domain::release::{Release, SOFTWARE_VERSION};

const FILE: &str = "RELEASE";

/// Whether this release has made the last start on the directory.
pub fn is_this_release(directory: &Path) -> bool {
    let text = fs::read_to_string(directory.join(FILE)).unwrap_or_default();
    let Some((version, start)) = text.trim_end().split_once(" start ") else {
        return false;
    };
    Release::of(version) == Release::of(SOFTWARE_VERSION) && start.parse().ok() == last_start(directory)
}

/// Records that this release has made the last start. The caller has the directory open.
pub fn record(directory: &Path) -> io::Result<()> {
    let start = last_start(directory).unwrap_or_default();
    let text = format!("{SOFTWARE_VERSION} start {start}\n");
    disk::replace(&directory.join(FILE), text.as_bytes())
}

fn last_start(directory: &Path) -> Option<u64> {
    starts::last_number(&directory.join(STARTS_FILE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::ids::BootId;

    /// Frozen format: later builds must be able to read it.
    #[test]
    fn a_start_of_another_release_ends_the_record() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path();
        let file = directory.join(FILE);
        starts::begin(directory, BootId::from_u128(1)).unwrap();
        assert!(!is_this_release(directory));
        record(directory).unwrap();
        assert_eq!(
            fs::read_to_string(&file).unwrap(),
            format!("{SOFTWARE_VERSION} start 1\n")
        );
        assert!(is_this_release(directory));

        starts::begin(directory, BootId::from_u128(2)).unwrap();
        assert!(!is_this_release(directory), "a release that keeps no record");
        fs::write(&file, "0.99.0 start 2\n").unwrap();
        assert!(!is_this_release(directory), "a later release");
    }
}
