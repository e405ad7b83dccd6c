//! A *pending file* is a template's destination file whose new content the program that reads it has not accepted yet.
//! The content counts as accepted once the operator's commands `check` and `reload` have succeeded.
//!
//! Until then, a hidden file beside the destination, its `marker`, holds the previous content. So a router that is
//! killed in between runs the commands again, and can still go back.

use std::io;
use std::path::{Path, PathBuf};

use crate::outputs::files::{Written, read, replace, replace_like};
use pilothouse_ops::host::files::replaceable;

/// In the hidden file, this precedes the previous content. If there was no destination before, that file is empty.
const EXISTED: &[u8] = b"# previous content:\n";

#[derive(Clone)]
pub(super) struct PendingFile {
    destination: PathBuf,
    marker: PathBuf,
    /// The content to go back to; `None` if the destination did not exist.
    previous: Option<Vec<u8>>,
    pub(super) new: Vec<u8>,
}

impl PendingFile {
    /// Writes the marker and replaces the destination. Returns `None` if the destination has these bytes, and the
    /// program has accepted them. `accepted` is the file as the program has last accepted it since the agent's start.
    pub(super) fn begin(destination: &Path, new: Vec<u8>, accepted: Option<&Written>) -> io::Result<Option<Self>> {
        // This puts a deleted destination back. It then needs a trial even with the same content, because the program
        // may have loaded its configuration without the file.
        let was_deleted = accepted.map_or(Ok(false), Written::undelete)?;
        let destination = replaceable(destination)?;
        let name = destination.file_name().unwrap_or_default().to_string_lossy();
        let marker = destination.with_file_name(format!(".{name}.pilothouse-previous"));
        let current = read(&destination)?;
        let is_same = current.as_ref() == Some(&new);
        let previous = match read(&marker)? {
            // An earlier trial has not ended, so its previous content is still the one to go back to.
            Some(saved) => saved.strip_prefix(EXISTED).map(<[u8]>::to_vec),
            None if is_same && !was_deleted => return Ok(None),
            None => {
                if let Some(found) = current.as_ref().filter(|_| accepted.is_none()) {
                    keep_original(&destination, found)?;
                }
                let saved = current.as_ref().map(|current| [EXISTED, current].concat());
                replace_like(&marker, &destination, &saved.unwrap_or_default())?;
                current
            }
        };
        let trial = Self {
            destination,
            marker,
            previous,
            new,
        };
        if !is_same {
            trial.put_new()?;
        }
        Ok(Some(trial))
    }

    /// Whether there is previous content that differs from the new content.
    pub(super) fn has_previous(&self) -> bool {
        self.previous.as_ref().is_some_and(|previous| *previous != self.new)
    }

    pub(super) fn put_new(&self) -> io::Result<()> {
        replace(&self.destination, &self.new)
    }

    pub(super) fn put_previous(&self) -> io::Result<()> {
        match &self.previous {
            Some(previous) => replace(&self.destination, previous),
            None => std::fs::remove_file(&self.destination),
        }
    }

    /// Makes the new content the one to go back to. The trial goes on.
    pub(super) fn forget_previous(&self) -> io::Result<()> {
        replace_like(&self.marker, &self.destination, &[EXISTED, &self.new].concat())
    }

    /// Ends the trial by removing the marker, because the program uses the destination as it is.
    pub(super) fn end(&self) -> io::Result<()> {
        std::fs::remove_file(&self.marker)
    }

    /// Goes back to the previous content, after a failed or interrupted check. If that is the same as the new content,
    /// the trial goes on, because the program has yet to reload it.
    pub(super) fn undo(&self) -> io::Result<()> {
        self.put_previous()?;
        if self.previous.as_ref() == Some(&self.new) {
            Ok(())
        } else {
            self.end()
        }
    }
}

/// Saves the first content that a router replaces at this destination, because a person may have written it.
fn keep_original(destination: &Path, content: &[u8]) -> io::Result<()> {
    let name = destination.file_name().unwrap_or_default().to_string_lossy();
    let copy = destination.with_file_name(format!(".{name}.before-pilothouse"));
    if copy.symlink_metadata().is_err() {
        replace_like(&copy, destination, content)?;
        tracing::info!(copy = %copy.display(), "kept the file that a template replaces");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_file_that_it_first_replaces() {
        let folder = tempfile::tempdir().unwrap();
        let destination = folder.path().join("hosts");
        std::fs::write(&destination, "by hand").unwrap();
        for rendered in ["first start", "second start"] {
            let trial = PendingFile::begin(&destination, rendered.into(), None)
                .unwrap()
                .unwrap();
            trial.end().unwrap();
            assert_eq!(std::fs::read_to_string(&destination).unwrap(), rendered);
            let copy = std::fs::read_to_string(folder.path().join(".hosts.before-pilothouse"));
            assert_eq!(copy.unwrap(), "by hand");
        }
    }
}
