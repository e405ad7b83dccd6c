//! Free disk space and fsync delay behind two small types, so that tests can simulate a full or a hung disk. Also how much
//! space the writers leave free.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::disk;

/// Free disk space that ordinary writes leave: several segments of sled, so that it never runs out of space, and some
/// for the format marker and log files. Votes and truncations of the log may use a part of it.
pub const DISK_RESERVE_BYTES: u64 = 16 * 1024 * 1024;
/// Free disk space that every snapshot leaves, whether created here or received from a peer. It is twice the reserve of
/// the log, because a log that reaches its reserve acknowledges nothing.
pub const SNAPSHOT_LEAVES_BYTES: u64 = 32 * 1024 * 1024;
const _: () = assert!(SNAPSHOT_LEAVES_BYTES >= 2 * DISK_RESERVE_BYTES);

/// Measures the free space at a path.
#[derive(Clone)]
pub struct FreeSpace(Arc<Measure>);

type Measure = dyn Fn(&Path) -> io::Result<u64> + Send + Sync;

impl FreeSpace {
    pub fn of_disk() -> Self {
        Self::from_fn(disk::free_bytes)
    }

    pub fn from_fn(measure: impl Fn(&Path) -> io::Result<u64> + Send + Sync + 'static) -> Self {
        Self(Arc::new(measure))
    }

    pub fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        (self.0)(path)
    }
}

impl fmt::Debug for FreeSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FreeSpace")
    }
}

/// Blocks before each write to the journal, as a slow or hung disk does.
#[derive(Clone)]
pub struct SyncDelay(Arc<dyn Fn() + Send + Sync>);

impl SyncDelay {
    pub fn none() -> Self {
        Self::from_fn(|| {})
    }

    /// Calls `wait`, which blocks as long as it likes.
    pub fn from_fn(wait: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(wait))
    }

    pub(crate) fn wait(&self) {
        (self.0)();
    }
}

impl fmt::Debug for SyncDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SyncDelay")
    }
}
