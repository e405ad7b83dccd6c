//! Removes the half-written files that a crash of sled can leave, and with which sled would not open again.

use std::fs::{self};
use std::io;
use std::path::Path;

/// sled writes its settings and then their checksum. A file that a crash left without the checksum is removed, so that
/// sled writes both again.
pub(super) fn remove_unfinished_settings(path: &Path) -> std::io::Result<()> {
    // The version is the last line of the settings, so a file that ends with it has no checksum.
    let is_unfinished = std::fs::read(path).is_ok_and(|text| text.ends_with(b"version: 0.34\n"));
    if is_unfinished {
        std::fs::remove_file(path)
    } else {
        Ok(())
    }
}

/// Removes `snap.*.generating`, which a crash leaves behind and sled takes for corruption. A complete recovery snapshot
/// still exists: sled removes the old one only after it renamed the new one.
pub(super) fn remove_unfinished_recovery(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            tracing::warn!(file = %path.display(), "removing an incomplete recovery file of the log, left by a crash");
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}
