//! Moves a daemon's files into a folder `before-reset-TIME`. It only renames, so nothing is copied or deleted.
//!
//! The folder is inside the home, which may be a mount point. If `data` or `tls` is itself a mount point or a link, it
//! stays for the next daemon, and its content moves into such a folder inside it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pilothouse_console::files::set_aside::unused_folder;
use pilothouse_console::output::failure::Failure;
use pilothouse_ops::host::files::{create_durably, sync_parent};

const LABEL: &str = "before-reset";

/// Moves these entries of a home in their order. Returns the folders that have got files.
pub(super) fn move_aside(home: &Path, entries: &[String]) -> Result<Vec<PathBuf>, Failure> {
    let mut folders = Vec::new();
    let aside = Aside::in_directory(home);
    for name in entries {
        let path = home.join(name);
        let moved = move_entry(&path, &aside, &mut folders);
        moved.map_err(|why| {
            Failure::from(why)
                .doing(format!("cannot move {}", path.display()))
                .hint("nothing was deleted; repair that, and repeat the command")
        })?;
    }
    Ok(aside.used_folder().into_iter().chain(folders).collect())
}

fn move_entry(path: &Path, aside: &Aside, inner_folders: &mut Vec<PathBuf>) -> io::Result<()> {
    let is_link_to_a_directory = path.is_symlink() && path.is_dir();
    if !is_link_to_a_directory {
        match aside.take(path) {
            // A mount point cannot be renamed, so the code below moves its content instead.
            Err(why) if path.is_dir() && matches!(why.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices) => {}
            moved => return moved,
        }
    }
    let inner = Aside::in_directory(path);
    for entry in fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        if name != "lost+found" && !name.as_encoded_bytes().starts_with(LABEL.as_bytes()) {
            inner.take(&entry.path())?;
        }
    }
    inner_folders.extend(inner.used_folder());
    Ok(())
}

/// A folder that is created when the first file moves into it.
struct Aside {
    folder: PathBuf,
}

impl Aside {
    fn in_directory(directory: &Path) -> Self {
        Self {
            folder: unused_folder(directory, LABEL),
        }
    }

    /// The move is durable when this returns, so a power loss keeps the order of the moves.
    fn take(&self, path: &Path) -> io::Result<()> {
        create_durably(&self.folder)?;
        let folder = File::open(&self.folder)?;
        fs::rename(path, self.folder.join(path.file_name().unwrap_or_default()))?;
        folder.sync_all()?;
        sync_parent(path)
    }

    /// `None` if nothing has moved. A failed first move has left an empty folder, which is removed.
    fn used_folder(self) -> Option<PathBuf> {
        _ = fs::remove_dir(&self.folder);
        self.folder.exists().then_some(self.folder)
    }
}
