//! A snapshot file: how it is written, received and read. Its content is opaque to this module.
//!
//! ```text
//! [magic 8][format u8][term u64][index u64][content …][content length u64][SHA-256 of everything above]
//! ```
//!
//! An incomplete snapshot has a temporary name and is never used. A finished snapshot keeps that name until it is
//! *installed*: `SnapshotFiles::install` renames it, and only then does it survive a restart.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use nix::sys::memfd::{MFdFlags, memfd_create};
use sha2::{Digest, Sha256};

use crate::error::SnapshotError;
use crate::files::free_space::{FreeSpace, SNAPSHOT_LEAVES_BYTES};
use pilothouse_domain::state::LogPosition;

/// The format that this build writes, and the newest one that it reads.
pub const SNAPSHOT_FORMAT: u8 = 1;
/// Largest snapshot: three times a million routers with the largest labels.
pub const SNAPSHOT_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;
/// Largest read, write, and chunk that is sent to a peer.
pub const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// The most bytes that are written between two syncs. Each sync of the log waits for about this much. A single sync of
/// a whole snapshot would block the log for longer than an election timeout.
const UNSYNCED_BYTES_MAX: u64 = 1024 * 1024;

const MAGIC: &[u8; 8] = b"PH\x89SNAP\n";
const HEADER_BYTES: usize = 8 + 1 + 8 + 8;
const DIGEST_BYTES: usize = 32;
const TRAILER_BYTES: usize = 8 + DIGEST_BYTES;
/// Size of header and trailer.
pub const FRAME_BYTES: u64 = (HEADER_BYTES + TRAILER_BYTES) as u64;

/// A complete and verified snapshot. Clones share one open file, which stays readable after a newer snapshot replaced
/// it.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
    position: LogPosition,
    length_bytes: u64,
    sha256: [u8; DIGEST_BYTES],
    /// Removes the file when the last clone is dropped. `None` for a snapshot that is installed, opened or in memory.
    _uninstalled: Option<Arc<RemoveOnDrop>>,
}

#[derive(Debug)]
struct RemoveOnDrop(PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        // An installed file was renamed, so this path is already gone. After a failure, the next start removes the
        // file.
        drop(fs::remove_file(&self.0));
    }
}

impl SnapshotFile {
    /// Opens a snapshot and verifies all of it.
    pub fn open(path: &Path) -> Result<Self, SnapshotError> {
        let file = File::open(path).map_err(failed("read", path))?;
        Self::read_and_verify(file, path, &mut || ())
    }

    /// Whether a file was once written as a snapshot, even if it is damaged or has a newer format.
    pub fn is_meant_as_one(path: &Path) -> io::Result<bool> {
        // The last byte is a line break, which a terminal or a transfer as text may have changed.
        let signature = &MAGIC[..MAGIC.len() - 1];
        let mut start = Vec::new();
        File::open(path)?.take(signature.len() as u64).read_to_end(&mut start)?;
        Ok(start == signature)
    }

    /// Calls `after_step` after each chunk, so that the caller can slow the verification down.
    fn read_and_verify(mut file: File, path: &Path, after_step: &mut dyn FnMut()) -> Result<Self, SnapshotError> {
        let damaged = |reason: &str| SnapshotError::Damaged {
            path: path.to_path_buf(),
            reason: reason.to_owned(),
        };
        let read_failed = failed("read", path);
        if !file.metadata().map_err(&read_failed)?.is_file() {
            file = read_pipe_into_memory(&file).map_err(&read_failed)?;
        }
        let length_bytes = file.metadata().map_err(&read_failed)?.len();
        let mut header = [0; HEADER_BYTES];
        if length_bytes < (HEADER_BYTES + TRAILER_BYTES) as u64 {
            return Err(damaged("it is truncated"));
        }
        file.read_exact_at(&mut header, 0).map_err(&read_failed)?;
        let position = parse_header(path, &header)?;
        let mut trailer = [0; TRAILER_BYTES];
        file.read_exact_at(&mut trailer, length_bytes - TRAILER_BYTES as u64)
            .map_err(&read_failed)?;
        let (length, stated) = trailer.split_first_chunk().expect("a trailer is longer than a length");
        if u64::from_be_bytes(*length) != length_bytes - (HEADER_BYTES + TRAILER_BYTES) as u64 {
            return Err(damaged("its length does not match"));
        }
        let mut hash = Sha256::new();
        let mut covered = BufReader::with_capacity(CHUNK_BYTES_MAX, (&file).take(length_bytes - DIGEST_BYTES as u64));
        while io::copy(&mut covered.by_ref().take(CHUNK_BYTES_MAX as u64), &mut hash).map_err(&read_failed)? > 0 {
            after_step();
        }
        let sha256: [u8; DIGEST_BYTES] = hash.finalize().into();
        if sha256 != *stated {
            return Err(damaged("its checksum does not match"));
        }
        Ok(Self {
            path: path.to_path_buf(),
            file: Arc::new(file),
            position,
            length_bytes,
            sha256,
            _uninstalled: None,
        })
    }

    /// Path of the file, which a newer snapshot may have replaced.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Position of the last entry that the snapshot covers.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Size of the whole file, as it is sent to a peer.
    pub fn length_bytes(&self) -> u64 {
        self.length_bytes
    }

    /// Checksum at the end of the file, which covers everything before it.
    pub fn sha256(&self) -> [u8; DIGEST_BYTES] {
        self.sha256
    }

    /// Reads at most [`CHUNK_BYTES_MAX`] of the whole file from `offset`; empty at the end.
    pub fn read_chunk(&self, offset: u64) -> Result<Bytes, SnapshotError> {
        let left = self.length_bytes.saturating_sub(offset);
        let size = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES_MAX);
        let mut chunk = vec![0; size];
        self.file
            .read_exact_at(&mut chunk, offset)
            .map_err(failed("read", &self.path))?;
        Ok(chunk.into())
    }

    /// Reads the content alone, without header and trailer.
    pub fn content(&self) -> impl Read + use<> {
        let end = self.length_bytes - TRAILER_BYTES as u64;
        let content = ContentReader {
            file: Arc::clone(&self.file),
            at: HEADER_BYTES as u64,
            end,
        };
        BufReader::with_capacity(CHUNK_BYTES_MAX, content)
    }

    /// The same snapshot after the caller has renamed its file to `path`. It does not remove that file on drop.
    pub(crate) fn renamed(self, path: PathBuf) -> Self {
        Self {
            path,
            _uninstalled: None,
            ..self
        }
    }
}

struct ContentReader {
    file: Arc<File>,
    at: u64,
    end: u64,
}

impl Read for ContentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        let wanted = buffer.len().min(left);
        let read = self.file.read_at(&mut buffer[..wanted], self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// A snapshot that is being created. Write its content, then call [`SnapshotWriter::finish`]; if dropped earlier, its
/// file is removed.
#[derive(Debug)]
pub struct SnapshotWriter {
    partial: PartialFile,
    hash: Sha256,
    buffer: Vec<u8>,
    content_bytes: u64,
}

impl SnapshotWriter {
    pub(crate) fn create(path: PathBuf, free_space: FreeSpace, position: LogPosition) -> Result<Self, SnapshotError> {
        Ok(Self::new(PartialFile::create(path, free_space)?, position))
    }

    /// Starts a snapshot that needs no disk, and cannot be installed.
    pub fn in_memory(position: LogPosition) -> Result<Self, SnapshotError> {
        let path = PathBuf::from("in memory");
        let file = memory_file().map_err(failed("create", &path))?;
        Ok(Self::into_open_file(file, path, position))
    }

    /// Starts a snapshot in an existing, empty file. The caller sees to the space, and removes the file after an error.
    pub fn into_file(path: &Path, position: LogPosition) -> Result<Self, SnapshotError> {
        let opened = File::options().read(true).write(true).open(path);
        let file = opened.map_err(failed("create", path))?;
        Ok(Self::into_open_file(file, path.to_owned(), position))
    }

    fn into_open_file(file: File, path: PathBuf, position: LogPosition) -> Self {
        let partial = PartialFile {
            file,
            path,
            length_bytes: 0,
            synced_bytes: 0,
            free_space: FreeSpace::from_fn(|_| Ok(u64::MAX)),
            uninstalled: None,
        };
        Self::new(partial, position)
    }

    fn new(partial: PartialFile, position: LogPosition) -> Self {
        Self {
            partial,
            hash: Sha256::new(),
            buffer: header(position).to_vec(),
            content_bytes: 0,
        }
    }

    /// Makes the snapshot durable and verifies it. Until the caller installs it, its file is removed with the last clone.
    pub fn finish(self) -> Result<SnapshotFile, SnapshotError> {
        self.finish_in_steps(&mut || ())
    }

    /// Works like [`SnapshotWriter::finish`], and calls `after_step` for each chunk that it verifies.
    pub fn finish_in_steps(mut self, after_step: &mut dyn FnMut()) -> Result<SnapshotFile, SnapshotError> {
        let write_failed = failed("write", &self.partial.path);
        self.buffer.extend(self.content_bytes.to_be_bytes());
        self.write_buffer().map_err(&write_failed)?;
        let digest: [u8; DIGEST_BYTES] = self.hash.clone().finalize().into();
        self.partial.append(&digest).map_err(&write_failed)?;
        self.partial.finish(after_step)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.hash.update(&self.buffer);
        self.partial.append(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, content: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(content);
        self.content_bytes += content.len() as u64;
        if self.buffer.len() >= CHUNK_BYTES_MAX {
            self.write_buffer()?;
        }
        Ok(content.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_buffer()
    }
}

/// A snapshot that is being received from a peer, chunk by chunk. If dropped before it is finished, its file is
/// removed.
#[derive(Debug)]
pub struct SnapshotReceiver {
    partial: PartialFile,
}

impl SnapshotReceiver {
    pub(crate) fn create(path: PathBuf, free_space: FreeSpace) -> Result<Self, SnapshotError> {
        Ok(Self {
            partial: PartialFile::create(path, free_space)?,
        })
    }

    /// Size of the received part: the offset of the next chunk.
    pub fn received_bytes(&self) -> u64 {
        self.partial.length_bytes
    }

    pub fn append(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        if self.received_bytes() + chunk.len() as u64 > SNAPSHOT_BYTES_MAX {
            return Err(SnapshotError::TooLarge {
                path: self.partial.path.clone(),
                limit: SNAPSHOT_BYTES_MAX,
            });
        }
        self.partial.append(chunk).map_err(failed("write", &self.partial.path))
    }

    /// Makes the snapshot durable and verifies it. The caller installs it, once it knows that the log does not
    /// contradict it.
    pub fn finish(self) -> Result<SnapshotFile, SnapshotError> {
        self.partial.finish(&mut || ())
    }
}

/// An incomplete file. Removed when it is dropped, or at the next start after a crash.
#[derive(Debug)]
struct PartialFile {
    path: PathBuf,
    file: File,
    length_bytes: u64,
    synced_bytes: u64,
    free_space: FreeSpace,
    /// Removes the file, unless `finish` hands this on to the `SnapshotFile`. `None` for a file in memory.
    uninstalled: Option<Arc<RemoveOnDrop>>,
}

impl PartialFile {
    fn create(path: PathBuf, free_space: FreeSpace) -> Result<Self, SnapshotError> {
        let file = File::create_new(&path).map_err(failed("create", &path))?;
        let uninstalled = Some(Arc::new(RemoveOnDrop(path.clone())));
        Ok(Self {
            path,
            file,
            length_bytes: 0,
            synced_bytes: 0,
            free_space,
            uninstalled,
        })
    }

    /// Fails rather than take the disk space that the log needs: a snapshot can be sent again, but a log without space
    /// acknowledges nothing.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.free_space.free_bytes(&self.path)? < SNAPSHOT_LEAVES_BYTES.saturating_add(bytes.len() as u64) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is full: free some space",
            ));
        }
        self.file.write_all(bytes)?;
        self.length_bytes += bytes.len() as u64;
        if self.length_bytes - self.synced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.synced_bytes = self.length_bytes;
        }
        Ok(())
    }

    fn finish(mut self, after_step: &mut dyn FnMut()) -> Result<SnapshotFile, SnapshotError> {
        self.file.sync_all().map_err(failed("sync", &self.path))?;
        io::Seek::rewind(&mut self.file).map_err(failed("read", &self.path))?;
        Ok(SnapshotFile {
            _uninstalled: self.uninstalled,
            ..SnapshotFile::read_and_verify(self.file, &self.path, after_step)?
        })
    }
}

fn header(position: LogPosition) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8] = SNAPSHOT_FORMAT;
    header[9..17].copy_from_slice(&position.term.to_be_bytes());
    header[17..].copy_from_slice(&position.index.to_be_bytes());
    header
}

fn memory_file() -> io::Result<File> {
    Ok(File::from(memfd_create(c"snapshot", MFdFlags::MFD_CLOEXEC)?))
}

/// Reads a pipe into memory, because a snapshot is read twice. Stops after the header if that is not a snapshot's.
fn read_pipe_into_memory(pipe: &File) -> io::Result<File> {
    let mut file = memory_file()?;
    io::copy(&mut pipe.take(FRAME_BYTES), &mut file)?;
    let mut magic = [0; MAGIC.len()];
    if file.read_exact_at(&mut magic, 0).is_ok() && magic == *MAGIC {
        io::copy(&mut pipe.take(SNAPSHOT_BYTES_MAX), &mut file)?;
    }
    io::Seek::rewind(&mut file)?;
    Ok(file)
}

fn parse_header(path: &Path, header: &[u8; HEADER_BYTES]) -> Result<LogPosition, SnapshotError> {
    if header[..8] != *MAGIC || header[8] == 0 {
        return Err(SnapshotError::Damaged {
            path: path.to_path_buf(),
            reason: "it does not begin like a snapshot".into(),
        });
    }
    if header[8] > SNAPSHOT_FORMAT {
        return Err(SnapshotError::NewerFormat {
            path: path.to_path_buf(),
            found: header[8],
            supported: SNAPSHOT_FORMAT,
        });
    }
    Ok(LogPosition {
        term: number_at(header, 9),
        index: number_at(header, 17),
    })
}

fn number_at(header: &[u8; HEADER_BYTES], offset: usize) -> u64 {
    u64::from_be_bytes(header[offset..offset + 8].try_into().expect("8 bytes are 8 bytes"))
}

pub(crate) fn failed(operation: &'static str, path: &Path) -> impl Fn(io::Error) -> SnapshotError + use<> {
    let path = path.to_path_buf();
    move |source| SnapshotError::Io {
        operation,
        path: path.clone(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::snapshot_files::SnapshotFiles;

    fn files(directory: &Path) -> usize {
        fs::read_dir(directory).unwrap().count()
    }

    #[test]
    fn large_snapshot_is_synced_in_steps() {
        let directory = tempfile::tempdir().unwrap();
        let mut receiver = SnapshotFiles::open(directory.path()).unwrap().receive().unwrap();
        let synced_mib = [(); 5].map(|()| {
            receiver.append(&vec![0; CHUNK_BYTES_MAX / 2]).unwrap();
            receiver.partial.synced_bytes >> 20
        });
        assert_eq!(synced_mib, [0, 1, 1, 2, 2]);
    }

    #[test]
    fn a_snapshot_that_is_not_installed_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = SnapshotFiles::open(directory.path()).unwrap();
        let made = |index| {
            let mut writer = snapshots.create(LogPosition { term: 1, index }).unwrap();
            writer.write_all(b"content").unwrap();
            writer
        };
        drop(made(1));
        assert_eq!(files(directory.path()), 0, "dropped while it was written");

        let newest = snapshots.install(&made(2).finish().unwrap()).unwrap();
        let mut receiver = snapshots.receive().unwrap();
        receiver.append(&newest.read_chunk(0).unwrap()).unwrap();
        let received = receiver.finish().unwrap();
        let shared = received.clone();
        drop(received);
        assert_eq!(files(directory.path()), 2, "a clone still exists");
        drop(shared);
        assert_eq!(files(directory.path()), 1, "received but not installed");

        let elsewhere = tempfile::tempdir().unwrap();
        let others = SnapshotFiles::open(elsewhere.path()).unwrap();
        let installed = others.install(&newest).unwrap();
        drop(newest);
        drop(installed);
        assert_eq!(
            (files(directory.path()), files(elsewhere.path())),
            (1, 1),
            "installed files stay"
        );
    }

    #[test]
    fn receiving_a_snapshot_never_takes_the_disk_space_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let receive = |free_bytes| {
            let free_space = FreeSpace::from_fn(move |_| Ok(free_bytes));
            SnapshotFiles::open_with(directory.path(), free_space)
                .unwrap()
                .receive()
                .unwrap()
                .append(&[7; 100])
        };
        let rejected = receive(SNAPSHOT_LEAVES_BYTES + 99).unwrap_err();
        assert!(rejected.is_transient(), "{rejected}");

        assert_eq!(files(directory.path()), 0);
        receive(SNAPSHOT_LEAVES_BYTES + 100).unwrap();
    }
}
