//! Replaces a file at a path that a user named. Symbolic links are followed, each writer has its own temporary file,
//! and the new file can keep the owner of the old one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use super::{RenameError, open_regular, rename_durably};

/// Most symbolic links that are followed, as in the kernel.
const LINKS_MAX: usize = 40;
/// Most processes that write the same file at once.
const WRITERS_MAX: usize = 64;
const ENDING: &str = ".pilothouse-part";

/// A temporary file that replaces another file once it is complete. Dropping it earlier deletes it.
///
/// It is locked while it is written. So two writers never share a temporary file, and the next writer removes the file
/// of a writer that was killed.
#[derive(Debug)]
pub struct NewFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl NewFile {
    /// Creates an empty file beside the one that `path` leads to, with `mode` less the umask.
    ///
    /// # Errors
    /// Those of [`replaceable`], or the error of the operating system.
    pub fn begin(path: &Path, mode: u32) -> io::Result<Self> {
        let target = replaceable(path)?;
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        for number in 0..WRITERS_MAX {
            let temporary = target.with_file_name(format!(".{name}.{number}{ENDING}"));
            Self::remove_abandoned(&temporary);
            match OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&temporary)
            {
                Ok(file) if try_claim(&file, &temporary) => {
                    return Ok(Self {
                        file,
                        temporary,
                        target,
                    });
                }
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                // The name is taken, or another writer has just claimed the file as abandoned: try the next number.
                _ => {}
            }
        }
        Err(io::Error::other(format!(
            "{WRITERS_MAX} other processes write it: wait for them"
        )))
    }

    /// The name of the file that a temporary file with this name is to replace; `None` for all other names.
    pub fn replaces(name: &str) -> Option<&str> {
        Some(name.strip_prefix('.')?.strip_suffix(ENDING)?.rsplit_once('.')?.0)
    }

    /// Removes a temporary file unless a process writes it.
    fn remove_abandoned(temporary: &Path) {
        if let Some(_held) = open_regular(temporary).ok().filter(|file| try_claim(file, temporary)) {
            let _ = fs::remove_file(temporary);
        }
    }

    /// Gives the new file the owner of the file that it replaces, so that a daemon can still read a file that root
    /// replaced.
    pub fn keep_owner(&self) -> io::Result<()> {
        let new = self.file.metadata()?;
        let Ok(old) = fs::metadata(&self.target) else {
            return Ok(());
        };
        if (old.uid(), old.gid()) == (new.uid(), new.gid()) {
            return Ok(());
        }
        let changed = fchown(&self.file, Some(old.uid()), Some(old.gid()));
        // After `chown -R USER`, the owner's files have a group that the owner is not in, and cannot give to a file.
        if old.uid() == new.uid() { Ok(()) } else { changed }
    }

    pub const fn file(&self) -> &File {
        &self.file
    }

    /// The path of the new file until [`NewFile::commit`].
    pub fn temporary(&self) -> &Path {
        &self.temporary
    }

    /// The file that it replaces.
    pub fn target(&self) -> &Path {
        &self.target
    }

    /// Writes the whole content, and replaces the target with it. A reader sees the old or the new content, even after a
    /// power loss.
    ///
    /// # Errors
    /// The error of the operating system. The target is unchanged, unless only the sync of its directory has failed.
    pub fn replace_with(mut self, content: &[u8]) -> io::Result<()> {
        self.file.write_all(content)?;
        self.file.sync_all()?;
        self.commit().map_err(|error| error.why)
    }

    /// Replaces the target durably. The caller must have synced the file.
    pub fn commit(&self) -> Result<(), RenameError> {
        rename_durably(&self.temporary, &self.target)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // After a commit, the name may be that of another writer.
        if is_at(&self.file, &self.temporary) {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Locks a file, and returns whether this process may use it: no other process has locked it, and it is still at
/// `path`. On a file system without locks, other writers are assumed not to exist.
fn try_claim(file: &File, path: &Path) -> bool {
    !matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) && is_at(file, path)
}

/// Whether `path` names the open file itself, and not another file or a link.
pub(super) fn is_at(file: &File, path: &Path) -> bool {
    let Ok(named) = fs::symlink_metadata(path) else {
        return false;
    };
    file.metadata()
        .is_ok_and(|open| open.dev() == named.dev() && open.ino() == named.ino())
}

/// The path of the regular file that `path` leads to, or where it would be created.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for a directory, pipe, socket or device, and for a loop of links.
/// [`ErrorKind::PermissionDenied`] for another user's link to a file that is not theirs: it may be a trap.
pub fn replaceable(path: &Path) -> io::Result<PathBuf> {
    let target_owner = fs::metadata(path).ok().map(|target| target.uid());
    let trusted_owners = [Some(0), Some(geteuid().as_raw()), target_owner];
    let mut path = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        let found = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(path),
            found => found?,
        };
        if found.is_file() {
            return Ok(path);
        }
        if !found.is_symlink() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file"));
        }
        if !trusted_owners.contains(&Some(found.uid())) {
            let reason = "it is a link of another user: name the file itself";
            return Err(io::Error::new(ErrorKind::PermissionDenied, reason));
        }
        path = path.with_file_name(fs::read_link(&path)?);
    }
    Err(io::Error::new(ErrorKind::InvalidInput, "it is a loop of links"))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::symlink;

    use super::*;

    fn staged(path: &Path, text: &str) -> NewFile {
        let new = NewFile::begin(path, 0o600).unwrap();
        new.file().write_all(text.as_bytes()).unwrap();
        new
    }

    #[test]
    fn overlapping_writers_never_mix_their_content() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let (slow, fast) = (staged(&path, "slow"), staged(&path, "fast"));
        fast.commit().unwrap();
        let third = staged(&path, "third");
        drop(fast);
        slow.file().write_all(b" one").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "fast");
        for (new, text) in [(slow, "slow one"), (third, "third")] {
            new.commit().unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_file_of_a_killed_writer_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let left = format!(".a.b.0{ENDING}");
        assert_eq!(
            (NewFile::replaces(&left), NewFile::replaces("a.b.part")),
            (Some("a.b"), None)
        );
        fs::write(folder.path().join(left), "half").unwrap();
        drop(staged(&folder.path().join("a.b"), "whole"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn links_are_followed_and_only_regular_files_are_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let [link, file, pipe, endless] = ["link", "file", "pipe", "loop"].map(|name| folder.path().join(name));
        symlink("file", &link).unwrap();
        for text in ["created", "replaced"] {
            staged(&link, text).commit().unwrap();
            assert!(link.is_symlink() && fs::read_to_string(&file).unwrap() == text);
        }
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        symlink("loop", &endless).unwrap();
        for other in [&pipe, &endless, folder.path()] {
            assert_eq!(replaceable(other).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        // Only root can give a link away.
        if std::os::unix::fs::lchown(&link, Some(12_345), None).is_ok() {
            assert_eq!(replaceable(&link).unwrap_err().kind(), ErrorKind::PermissionDenied);
        }
    }
}
