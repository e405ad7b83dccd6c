//! Replaces files that the data plane reads.

use std::io::{self, Write as _};
use std::path::Path;

use pilothouse_ops::files::NewFile;

/// Mode of a new file, less the umask: the data plane may run as another user.
const MODE: u32 = 0o644;

/// Replaces a file atomically and durably, so that a reader never sees a part of it. It keeps its mode.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_like(path, path, bytes)
}

/// The same, with the mode and owner of the file `model`.
pub(super) fn replace_like(path: &Path, model: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = NewFile::begin(path, MODE)?;
    // Only root can give a file away, and the data plane needs the new content more than the old owner.
    let _ = new.keep_owner();
    if let Ok(old) = std::fs::metadata(model) {
        new.file().set_permissions(old.permissions())?;
    }
    new.file().write_all(bytes)?;
    new.file().sync_all()?;
    new.commit().map_err(|failed| failed.why)
}

/// Runs on a thread that may wait for a disk.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(fault) if fault.is_panic() => std::panic::resume_unwind(fault.into_panic()),
        // The runtime stops, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}
