//! Writes a token or an invitation to the file that `--out` names.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::output::failure::Failure;
use pilothouse_ops::host::files::sync_parent;

/// A file that only its owner can read. It appears only when it is complete, so that a waiting router never reads half
/// a token.
pub struct PrivateFile {
    path: PathBuf,
    new: NamedTempFile,
}

impl PrivateFile {
    /// Creates a temporary file beside `path`, and leaves `path` as it is. So a command learns that it cannot write
    /// there before it creates the secret.
    pub fn create(path: PathBuf) -> Result<Self, Failure> {
        let hint = "no token was created; give --out a file in a folder that you can write to";
        let names_folder = path.as_os_str().as_encoded_bytes().ends_with(b"/");
        if names_folder || path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(Failure::new(format!("{} is not a regular file", path.display())).hint(hint));
        }
        // The reason is worded here, because the message of `tempfile` names the temporary file.
        let reason = match NamedTempFile::new_in(path.parent().unwrap_or(&path)) {
            Ok(new) => return Ok(Self { path, new }),
            Err(why) if why.kind() == ErrorKind::NotFound => "its folder does not exist".to_owned(),
            Err(why) => why.kind().to_string(),
        };
        Err(Failure::new(format!("cannot write {}: {reason}", path.display())).hint(hint))
    }

    /// Writes the text, and moves the file to its path. It replaces an existing file.
    pub fn write(mut self, text: &str) -> std::io::Result<()> {
        self.fill(text)?;
        self.new.persist(&self.path)?;
        sync_name(&self.path)
    }

    /// Fails if another process has created the file in the meantime.
    pub fn write_new(mut self, text: &str) -> std::io::Result<()> {
        self.fill(text)?;
        self.new.persist_noclobber(&self.path)?;
        sync_name(&self.path)
    }

    fn fill(&mut self, text: &str) -> std::io::Result<()> {
        self.new.write_all(text.as_bytes())?;
        self.new.as_file().sync_all()
    }
}

/// Makes the file's name durable, because the cluster cannot give the secret a second time.
fn sync_name(path: &Path) -> std::io::Result<()> {
    match sync_parent(path) {
        // A user may be allowed to put files into a folder, but not to open it.
        Err(why) if why.kind() == ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}
