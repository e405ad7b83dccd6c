//! Saves a snapshot under a temporary name first, so that an incomplete one never has the final name.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::{Copy, Error, state_in};
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::files::StagedFile;
use pilothouse_storage::{SnapshotFile, replacement};

/// Snapshots are readable by their owner only: they contain every router, and hashes of tokens.
const MODE: u32 = 0o600;
/// Suffix of the name of an incomplete snapshot.
pub const UNFINISHED: &str = ".part";

/// An incomplete snapshot file. It is deleted when this is dropped.
#[derive(Debug)]
pub struct UnfinishedSnapshot {
    staged: StagedFile,
    file: File,
}

impl UnfinishedSnapshot {
    /// Creates the file that will replace `target`.
    pub fn begin(target: &Path) -> Result<Self, Error> {
        let part = replacement::beside(target, UNFINISHED);
        let file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(MODE)
            .open(&part);
        let file = file.map_err(|source| Error::Write {
            path: part.clone(),
            source,
        })?;
        let staged = StagedFile {
            temporary: part,
            path: target.to_path_buf(),
        };
        Ok(Self { staged, file })
    }

    /// Checks the whole file, then replaces `target` with it. After an error `target` is unchanged.
    pub fn complete(self) -> Result<(SnapshotFile, ClusterState), Error> {
        let failed = |source| Error::Write {
            path: self.staged.path.clone(),
            source,
        };
        self.file.sync_all().map_err(failed)?;
        let read = state_in(&self.staged.temporary)?;
        self.staged.commit().map_err(|error| failed(error.why))?;
        Ok(read)
    }
}

impl Write for UnfinishedSnapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Copy {
    /// Copies the state to `target`. Blocks. After an error `target` is unchanged.
    pub fn save_as(&self, target: &Path) -> Result<(), Error> {
        let mut saving = UnfinishedSnapshot::begin(target)?;
        let mut written = 0;
        while written < self.length_bytes() {
            let piece = self.0.read_chunk(written).map_err(|why| Error::Snapshot(why.into()))?;
            saving.write_all(&piece).map_err(|source| Error::Write {
                path: target.to_path_buf(),
                source,
            })?;
            written += piece.len() as u64;
        }
        saving.complete().map(drop)
    }
}
