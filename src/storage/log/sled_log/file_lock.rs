//! Waits for the lock that sled holds on its database file.
//!
//! The lock lasts until the last handle of the file is closed, which can be after the database was dropped. sled's worker
//! threads keep a handle until their job ends, and a forked child keeps a handle until it executes its program.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use pilothouse_ops::host::files;

/// This is longer than the wait for other locks, because the last job of a worker thread may sync the file.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns once sled can lock the file at `path`. A missing file has no lock.
pub(super) fn wait_for_release(path: &Path, timeout: Duration) -> io::Result<()> {
    // NFS grants an exclusive lock only on a file that is open for writing.
    let file = match File::options().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let deadline = Instant::now() + timeout;
    loop {
        match files::lock(&file) {
            // Closing the file would not release our own lock if a child had just inherited the handle.
            Ok(()) => return file.unlock(),
            Err(TryLockError::Error(error)) => return Err(error),
            // This is no busy loop: `files::lock` sleeps and retries for a moment before it returns `WouldBlock`.
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {}
            Err(TryLockError::WouldBlock) => {
                let reason = format!("the last process that used {} still has it locked", path.display());
                return Err(io::Error::other(reason));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_file_that_stays_locked() {
        let holder = tempfile::NamedTempFile::new().unwrap();
        holder.as_file().lock().unwrap();
        let error = wait_for_release(holder.path(), Duration::ZERO).unwrap_err();
        assert!(error.to_string().ends_with("still has it locked"), "{error}");

        holder.as_file().unlock().unwrap();
        wait_for_release(holder.path(), Duration::ZERO).unwrap();
    }
}
