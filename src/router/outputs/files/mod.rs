//! Replaces the files that a router writes for other programs on its host (the data plane): the JSON file and rendered
//! templates. The *readers* of a file are the users and groups that may read it.

mod readers;

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::unistd::geteuid;
use rustix::fs::{AtFlags, CWD, Mode, StatxAttributes, StatxFlags, statx};

use pilothouse_ops::blocking;
use pilothouse_ops::host::files::{NewFile, open_regular};

/// Mode of a new file, less the umask: the data plane may run as another user.
const MODE: u32 = 0o644;
/// Largest file that is read: twice the largest that an output writes.
const FILE_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// A file as an output has left it.
#[derive(Debug, Clone)]
pub(super) struct Written {
    path: PathBuf,
    checksum: u32,
    /// An open handle, which keeps the content and the permissions of the file if another program deletes it. It is
    /// `None` if the file could not be opened.
    file: Option<Arc<File>>,
}

impl Written {
    /// Remembers a file that has just been written with these bytes.
    pub(super) fn new(path: &Path, bytes: &[u8]) -> Self {
        Self {
            path: path.to_owned(),
            checksum: crc32c::crc32c(bytes),
            file: open_regular(path).ok().map(Arc::new),
        }
    }

    /// Puts the file back if it was deleted, and returns whether it was. A following `replace` then keeps the readers
    /// of the deleted file.
    pub(super) fn undelete(&self) -> io::Result<bool> {
        let Some(file) = &self.file else {
            return Ok(false);
        };
        if self.path.exists() {
            return Ok(false);
        }
        let deleted = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        if let Some(bytes) = read(&deleted)? {
            replace_like(&self.path, &deleted, &bytes)?;
        }
        Ok(true)
    }

    /// Whether another program has deleted or changed the file. If so, this logs a warning, and the caller has to write
    /// the file again.
    pub(super) async fn is_changed(&self) -> bool {
        let path = self.path.clone();
        let found = blocking(move || read(&path)).await;
        // An unreadable file, for example without a free descriptor, may well be right.
        let is_changed = found.is_ok_and(|bytes| bytes.map(|bytes| crc32c::crc32c(&bytes)) != Some(self.checksum));
        if is_changed {
            tracing::warn!(path = ?self.path, "another program has deleted or changed an output; writing it again");
        }
        is_changed
    }
}

/// Replaces a file atomically and durably, so that a reader never sees a part of it. Its readers can still read it.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_like(path, path, bytes)
}

/// Like [`replace`], but the new file gets the readers of the file `model`.
pub(super) fn replace_like(path: &Path, model: &Path, bytes: &[u8]) -> io::Result<()> {
    stage(path, model)?.replace_with(bytes)
}

/// Checks whether this user can replace a file, and leaves it as it is.
///
/// # Errors
/// The reason, with its remedy.
#[doc(hidden)]
pub fn check_destination(path: &Path) -> io::Result<()> {
    // The temporary file is dropped at once, which removes it.
    stage(path, path)?;
    read(path).map(drop)
}

/// Creates the temporary file that is to replace `path`, with the owner and the readers of `model`.
fn stage(path: &Path, model: &Path) -> io::Result<NewFile> {
    let new = NewFile::begin(path, MODE).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::NotFound => "create its directory",
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => "let the router write to its directory",
            _ => return error,
        };
        io::Error::new(error.kind(), format!("{error}: {remedy}"))
    })?;
    // These two cases would make the final rename fail, with an error that names no remedy.
    if let Ok(old) = statx(CWD, new.target(), AtFlags::empty(), StatxFlags::UID) {
        let directory = std::fs::metadata(new.target().with_file_name("."))?;
        let may_remove = [0, old.stx_uid, directory.uid()].contains(&geteuid().as_raw());
        if old.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
            return Err(io::Error::other("it is mounted singly: mount its directory instead"));
        } else if directory.mode() & Mode::SVTX.bits() != 0 && !may_remove {
            return Err(io::Error::other(
                "its directory is sticky: give the file to the router's user",
            ));
        }
    }
    if let Ok(old) = std::fs::metadata(model) {
        // Only root can give a file away.
        let _ = fchown(new.file(), Some(old.uid()), Some(old.gid()));
    }
    readers::keep(model, new.file())?;
    Ok(new)
}

/// The content of a file; `None` if it does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut file = match open_regular(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?.take(FILE_BYTES_MAX),
    };
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        return Err(io::Error::other(
            "it is far larger than any rendered file: choose another destination",
        ));
    }
    Ok(Some(bytes))
}
