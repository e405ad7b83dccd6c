//! File operations that several storage files need: atomic replacement, free space.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use pilothouse_ops::host::files::rename_durably;
pub use pilothouse_ops::host::files::sync_parent;

/// Replaces `path` with `content` atomically: after a crash or an error it has either the old content or the new one.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    rename_durably(&temporary, path).map_err(|error| error.why)
}

/// How many more files the file system of `path` can hold. `None` if that is unknown, or has no fixed limit, as on btrfs.
pub fn free_inodes(path: &Path) -> Option<u64> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    #[allow(
        clippy::useless_conversion,
        reason = "the width of this field depends on the platform"
    )]
    (stat.files() > 0).then(|| u64::from(stat.files_available()))
}

/// Free space, in bytes, of the file system that contains `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = nix::sys::statvfs::statvfs(path)?;
    // The field types depend on the platform; on this one both are u64.
    #[allow(
        clippy::useless_conversion,
        reason = "the width of these fields depends on the platform"
    )]
    Ok(u64::from(stat.blocks_available()).saturating_mul(u64::from(stat.fragment_size())))
}

/// Size, in bytes, of the file system that contains `path`.
pub fn total_bytes(path: &Path) -> io::Result<u64> {
    let stat = nix::sys::statvfs::statvfs(path)?;
    #[allow(
        clippy::useless_conversion,
        reason = "the width of these fields depends on the platform"
    )]
    Ok(u64::from(stat.blocks()).saturating_mul(u64::from(stat.fragment_size())))
}
