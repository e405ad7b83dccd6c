//! Opens files and sockets, and creates and locks directories, at paths that an operator configured.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use tokio::net::{UnixListener, UnixStream};

mod new_file;
pub mod text;

pub use new_file::{NewFile, replaceable};

/// How long to wait for a lock. When a process has just ended, a child that it was starting can keep the lock for a
/// moment, because a forked process inherits open files until it executes its program.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Largest part of a lock file that is read.
const HOLDER_BYTES_MAX: u64 = 64;

/// Opens a regular file for reading. Other files are rejected, because opening a FIFO or reading from a device may
/// block forever.
///
/// # Errors
/// The error of the operating system; [`io::ErrorKind::InvalidInput`] for a directory, FIFO, socket or device.
pub fn open_regular(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(OFlag::O_NONBLOCK.bits())
        .open(path)?;
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"))
}

/// Creates a directory that only its owner can access, regardless of the umask. Restricts an existing one too, if this
/// user may change it and it is not shared, as `/tmp` is.
pub fn make_private(path: &Path) -> io::Result<()> {
    create_durably(path)?;
    if fs::metadata(path)?.permissions().mode() & nix::libc::S_ISVTX == 0 {
        // A directory of another user is used as it is.
        let _ = fs::set_permissions(path, fs::Permissions::from_mode(0o700));
    }
    Ok(())
}

/// Creates a missing directory for its owner alone, and missing parents with the usual mode. The new directory entries
/// are synced, because a loss of power could otherwise take all files in them, even synced files.
pub fn create_durably(path: &Path) -> io::Result<()> {
    let missing = path
        .ancestors()
        .take_while(|ancestor| ancestor.file_name().is_some() && !ancestor.exists())
        .count();
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.ancestors().take(missing).try_for_each(sync_parent)
}

/// Gives a file that root has created at `path` to the owner of its directory, whose daemon must still read it.
pub fn inherit_owner(file: &File, path: &Path) {
    // The owner of the directory may have planted a link to another file, which must not be given away.
    if nix::unistd::geteuid().is_root()
        && let Ok(directory) = fs::metadata(path.with_file_name("."))
        && directory.uid() != 0
        && new_file::is_at(file, path)
        && file.metadata().is_ok_and(|opened| opened.nlink() == 1)
    {
        // Root may lack the capability, and then runs the daemon itself.
        let _ = fchown(file, Some(directory.uid()), Some(directory.gid()));
    }
}

/// Makes the directory entry of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    // `with_file_name(".")` is never an empty path, which the parent of a relative name would be.
    File::open(path.with_file_name("."))?.sync_all()
}

/// The step of [`rename_durably`] that failed.
#[derive(Debug)]
pub struct RenameError {
    /// The step, as a verb whose object is the new path.
    pub doing: &'static str,
    pub why: io::Error,
}

/// Renames a synced file and syncs its directory. After a crash, `to` has either its old content or the new one.
pub fn rename_durably(from: &Path, to: &Path) -> Result<(), RenameError> {
    fs::rename(from, to).map_err(|why| RenameError { doing: "replace", why })?;
    sync_parent(to).map_err(|why| RenameError {
        doing: "sync the directory of",
        why,
    })
}

/// A temporary file that is to replace `path`. Dropping it deletes the temporary file, which may contain secrets.
#[derive(Debug)]
pub struct StagedFile {
    pub temporary: PathBuf,
    pub path: PathBuf,
}

impl StagedFile {
    /// Replaces `path`. The caller must have synced the temporary file.
    pub fn commit(&self) -> Result<(), RenameError> {
        rename_durably(&self.temporary, &self.path)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // After a commit, this finds nothing.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Locks a file until it is closed. Blocks for a moment if another process holds the lock.
///
/// # Errors
/// [`TryLockError::WouldBlock`] if the other process keeps the lock.
pub fn lock(file: &File) -> Result<(), TryLockError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => thread::sleep(LOCK_RETRY_INTERVAL),
            result => return result,
        }
    }
}

/// Writes the id of this process into a file that it has locked. Errors are ignored, because the text only serves
/// [`lock_holder`].
pub fn write_lock_holder(mut file: &File) {
    let _ = file
        .set_len(0)
        .and_then(|()| file.write_all(format!("process {}\n", std::process::id()).as_bytes()));
}

/// The process that holds the lock, as in `process 123`; `None` if the file does not name it.
pub fn lock_holder(path: &Path) -> Option<String> {
    let mut text = String::new();
    open_regular(path)
        .ok()?
        .take(HOLDER_BYTES_MAX)
        .read_to_string(&mut text)
        .ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Listens on a Unix socket with these permissions. Replaces a socket that a dead process left behind, but not a socket
/// in use.
///
/// # Errors
/// [`io::ErrorKind::AddrInUse`] if another process listens there, [`io::ErrorKind::AlreadyExists`] if the path is no
/// socket, else the error of the operating system.
pub async fn listen_on_socket(path: &Path, mode: u32) -> io::Result<UnixListener> {
    if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists and is not a socket",
        ));
    }
    let is_in_use = match UnixStream::connect(path).await {
        Ok(_) => true,
        // A process listens but accepts no connections, so its queue is full.
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    };
    if is_in_use {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another process listens there",
        ));
    }
    // Created under a temporary name, so that the socket never appears under its own name without its permissions.
    let temporary = path.with_extension(format!("new-{}", std::process::id()));
    let _ = fs::remove_file(&temporary);
    let listener = UnixListener::bind(&temporary)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode))?;
    fs::rename(&temporary, path)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;
    use tokio::net::UnixSocket;

    use super::*;

    #[test]
    fn open_regular_rejects_other_files_without_blocking() {
        let folder = tempfile::tempdir().unwrap();
        let [file, fifo, link] = ["file", "fifo", "link"].map(|name| folder.path().join(name));
        std::fs::write(&file, "text").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        nix::unistd::mkfifo(&fifo, Mode::S_IRUSR | Mode::S_IWUSR).unwrap();
        assert!(open_regular(&file).is_ok() && open_regular(&link).is_ok());
        for other in [fifo.as_path(), folder.path(), Path::new("/dev/null")] {
            assert_eq!(
                open_regular(other).unwrap_err().kind(),
                io::ErrorKind::InvalidInput,
                "{}",
                other.display()
            );
        }
    }

    #[tokio::test]
    async fn other_files_are_not_replaced_by_a_socket() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("precious");
        fs::write(&path, "kept").unwrap();
        assert_eq!(
            listen_on_socket(&path, 0o600).await.unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(fs::read_to_string(path).unwrap(), "kept");
    }

    #[tokio::test]
    async fn socket_of_a_process_that_accepts_no_connections_is_in_use() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let stuck = UnixSocket::new_stream().unwrap();
        stuck.bind(&path).unwrap();
        // Its queue has room for one connection.
        let _stuck = stuck.listen(0).unwrap();
        let _waiting = UnixStream::connect(&path).await.unwrap();
        assert_eq!(
            listen_on_socket(&path, 0o600).await.unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }
}
