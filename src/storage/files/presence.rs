//! Notices that open files were deleted or replaced. Writes and fsyncs to such files still succeed, but no later start
//! would find them.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

#[derive(Debug, Default)]
pub(crate) struct WatchedFiles {
    files: Vec<(PathBuf, Inode)>,
    lost: OnceLock<PathBuf>,
}

#[derive(Debug, PartialEq, Eq)]
struct Inode {
    device: u64,
    number: u64,
}

impl WatchedFiles {
    /// The caller keeps the files open, so the system cannot give their inodes to other files.
    pub(crate) fn new(paths: impl IntoIterator<Item = PathBuf>) -> io::Result<Self> {
        let mut watched = Self::default();
        for path in paths {
            let inode = inode_at(&path)?;
            watched.files.push((path, inode));
        }
        Ok(watched)
    }

    /// Returns the first path that no longer leads to its file. A loss is final, even if the file returns.
    pub(crate) fn lost(&self) -> Option<&Path> {
        if let Some(path) = self.lost.get() {
            return Some(path);
        }
        let (path, _) = self.files.iter().find(|(path, inode)| is_lost(path, inode))?;
        Some(self.lost.get_or_init(|| path.clone()))
    }
}

fn inode_at(path: &Path) -> io::Result<Inode> {
    let metadata = path.metadata()?;
    Ok(Inode {
        device: metadata.dev(),
        number: metadata.ino(),
    })
}

fn is_lost(path: &Path, expected: &Inode) -> bool {
    match inode_at(path) {
        Ok(found) => found != *expected,
        // Other errors, such as a denied permission, do not prove that the file is gone.
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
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
        let watched = WatchedFiles::new([path.clone()]).unwrap();
        change(&path).unwrap();
        watched.lost().is_some()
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
