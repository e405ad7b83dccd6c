//! The file operations that saving a list needs. Tests replace [`HostDisk`] by a [`Disk`] that fails at a chosen step.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::OFlag;

use pilothouse_domain::timing::millis;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::host::files::{inherit_owner, open_regular};

/// Permissions of the files in the data directory, independent of the umask.
const FILE_MODE: u32 = 0o600;

/// File operations in a data directory. Each call is a single step; callers combine them to replace a file atomically.
/// The default methods use the file system of this host.
pub trait Disk: std::fmt::Debug + Send + Sync + 'static {
    /// Reads a whole file.
    ///
    /// # Errors
    /// The error of the operating system, [`io::ErrorKind::FileTooLarge`] if the file is larger than `bytes_max`, or
    /// [`io::ErrorKind::InvalidInput`] if it is not a regular file.
    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        open_regular(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > bytes_max {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("larger than {bytes_max} bytes"),
            ));
        }
        Ok(bytes)
    }

    /// Creates or overwrites a file and returns when its content is durable. A new file is accessible to its owner
    /// only; an existing one keeps its permissions. Never writes through a symbolic link.
    fn write_synced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(FILE_MODE);
        let mut file = options.custom_flags(OFlag::O_NOFOLLOW.bits()).open(path)?;
        inherit_owner(&file, path);
        file.write_all(bytes)?;
        file.sync_all()
    }

    /// Renames a file within its directory and replaces an existing file of the new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Returns when the directory's entries are durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    /// Returns the names in a directory, in no particular order.
    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    /// The time, in milliseconds since 1970.
    fn now_ms(&self) -> u64 {
        millis(since_1970())
    }
}

impl dyn Disk {
    /// Replaces `path` atomically, through a `temporary` file in the same directory.
    pub(crate) fn replace(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
        self.write_synced(temporary, bytes)?;
        self.rename(temporary, path)?;
        self.sync_dir(&path.with_file_name("."))
    }
}

/// The file system of this host.
#[derive(Debug, Clone, Copy, Default)]
pub struct HostDisk;

impl Disk for HostDisk {}
