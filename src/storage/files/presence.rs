//! Notices that open files were deleted or replaced. Writes and fsyncs to such files still succeed, but no later start
//! would find them.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

#[derive(Debug, Default)]
pub(crate) struct WatchedFiles {
    /// Open files, each with the inode that its path must still lead to.
    files: Vec<(PathBuf, Inode)>,
    /// Files that may be replaced, but that must exist at the next start.
    required: Vec<PathBuf>,
    /// The first path that was found lost.
    lost: OnceLock<PathBuf>,
}

#[derive(Debug, PartialEq, Eq)]
struct Inode {
    device: u64,
    number: u64,
}

impl WatchedFiles {
    /// The caller keeps the files at `paths` open, so the system cannot give their inodes to other files.
    pub(crate) fn new(paths: impl IntoIterator<Item = PathBuf>, required: Vec<PathBuf>) -> io::Result<Self> {
        let mut watched = Self {
            required,
            ..Self::default()
        };
        for path in paths {
            let inode = inode_at(&path)?;
            watched.files.push((path, inode));
        }
        Ok(watched)
    }

    /// Returns the first path that no longer leads to its file. Each call checks the paths on the disk, until one finds
    /// a loss. That loss is remembered and is final, even if the file returns.
    pub(crate) fn lost(&self) -> Option<&Path> {
        if let Some(path) = self.lost.get() {
            return Some(path);
        }
        let path = match self.files.iter().find(|(path, inode)| is_lost(path, inode)) {
            Some((path, _)) => path,
            None => self
                .required
                .iter()
                .find(|path| path.metadata().is_err_and(proves_absence))?,
        };
        Some(self.lost.get_or_init(|| path.clone()))
    }

    /// Whether the lost file itself is back, and all other files are in place. Only a file that is still open can be
    /// recognized, by its inode.
    pub(crate) fn have_returned(&self) -> bool {
        self.lost.get().is_some_and(|lost| !self.required.contains(lost))
            && self
                .files
                .iter()
                .all(|(path, inode)| inode_at(path).is_ok_and(|found| found == *inode))
            && self.required.iter().all(|path| path.exists())
    }
}

fn inode_at(path: &Path) -> io::Result<Inode> {
    let metadata = path.metadata()?;
    Ok(Inode {
        device: metadata.dev(),
        number: metadata.ino(),
    })
}

/// Unlike `inode_at`, this does not ask for the file's times. After that question, Linux changes them at the very next
/// write, and the sync must then store the inode too.
fn is_in_place(path: &Path, expected: &Inode) -> bool {
    statx(CWD, path, AtFlags::empty(), StatxFlags::INO).is_ok_and(|found| {
        let device = makedev(found.stx_dev_major, found.stx_dev_minor);
        (device, found.stx_ino) == (expected.device, expected.number)
    })
}

fn is_lost(path: &Path, expected: &Inode) -> bool {
    if is_in_place(path, expected) {
        return false;
    }
    match inode_at(path) {
        Ok(found) => found != *expected,
        Err(error) => proves_absence(error),
    }
}

/// Other errors, such as a denied permission, do not prove that the file is gone.
fn proves_absence(error: io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn is_lost_after(change: fn(&Path) -> io::Result<()>) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let _open = fs::File::create(&path).unwrap();
        let watched = WatchedFiles::new([path.clone()], Vec::new()).unwrap();
        change(&path).unwrap();
        watched.lost().is_some()
    }

    #[test]
    fn quick_check_recognizes_only_the_same_file() {
        let [file, other] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let inode = inode_at(file.path()).unwrap();
        assert!(is_in_place(file.path(), &inode));
        assert!(!is_in_place(other.path(), &inode));
    }

    #[test]
    fn only_the_same_file_counts_as_returned() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let away = folder.path().join("away");
        let _open = fs::File::create(&path).unwrap();
        let watched = WatchedFiles::new([path.clone()], Vec::new()).unwrap();
        assert!(!watched.have_returned());
        fs::rename(&path, &away).unwrap();
        fs::copy(&away, &path).unwrap();
        assert!(watched.lost().is_some() && !watched.have_returned());
        fs::rename(&away, &path).unwrap();
        assert!(watched.lost().is_some() && watched.have_returned());
    }

    #[test]
    fn a_required_path_that_is_created_again_stays_lost() {
        let folder = tempfile::tempdir().unwrap();
        let watched = WatchedFiles::new([], vec![folder.path().into()]).unwrap();
        assert_eq!(watched.lost(), None);
        fs::remove_dir(&folder).unwrap();
        assert_eq!(watched.lost(), Some(folder.path()));
        fs::create_dir(&folder).unwrap();
        assert!(!watched.have_returned());
    }

    #[test]
    fn only_a_missing_path_or_another_inode_is_a_loss() {
        assert!(is_lost_after(|path| fs::remove_file(path)));
        assert!(is_lost_after(
            |path| fs::remove_file(path).and_then(|()| fs::write(path, ""))
        ));
        assert!(!is_lost_after(|path| fs::write(path, "more")));
        // A link to itself causes another error, even for root.
        assert!(!is_lost_after(
            |path| fs::remove_file(path).and_then(|()| symlink(path, path))
        ));
    }
}
