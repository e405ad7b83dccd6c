//! Names for files that a command keeps instead of deleting them, as in `client.toml.before-restore-1798972800`.

use std::path::{Path, PathBuf};

use pilothouse_ops::events::since_1970;

/// A path beside `path` that ends in `label` and the time, and does not exist yet.
pub fn unused_name(path: &Path, label: &str) -> PathBuf {
    unused(|time| path.with_added_extension(format!("{label}-{time}")))
}

/// A path inside `directory` that consists of `label` and the time, and does not exist yet.
pub fn unused_folder(directory: &Path, label: &str) -> PathBuf {
    unused(|time| directory.join(format!("{label}-{time}")))
}

fn unused(path_at: impl Fn(u64) -> PathBuf) -> PathBuf {
    let mut time = since_1970().as_secs();
    while path_at(time).symlink_metadata().is_ok() {
        time += 1;
    }
    path_at(time)
}

/// The files that have got a name from [`unused_name`] for this path, the oldest first.
pub fn earlier(path: &Path, label: &str) -> Vec<PathBuf> {
    let prefix = path.with_added_extension(format!("{label}-"));
    let prefix = prefix.file_name().unwrap_or_default().as_encoded_bytes();
    let mut found = Vec::new();
    for entry in path.with_file_name(".").read_dir().into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(prefix) {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}
