//! Copies of the state that operators are saving. A copy stays for a minute after its stream broke, so that the client
//! can resume instead of starting again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};

use pilothouse_raft::recovery::Copy;
use pilothouse_rpc::errors::AdminError;

/// Most snapshots that are saved from one controller at the same time. Each takes as much disk space as the state.
pub(super) const COPIES_MAX: usize = 4;
/// How long a copy waits for a client that lost its connection.
pub(super) const RESUME_WITHIN: Duration = Duration::from_secs(60);

/// Random, so that no other client can guess it.
type Name = [u8; 16];

#[derive(Debug)]
pub(super) struct Copies {
    places: Arc<Semaphore>,
    kept: Mutex<BTreeMap<Name, StoredCopy>>,
}

#[derive(Debug)]
struct StoredCopy {
    copy: Copy,
    /// How many readers resumed the copy. Only the latest one decides when it is removed.
    reads: u64,
    /// Whether a client is reading the copy now.
    in_use: bool,
    _place: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) name: Name,
    pub(super) copy: Copy,
    read: u64,
}

impl Default for Copies {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(COPIES_MAX)),
            kept: Mutex::default(),
        }
    }
}

impl Copies {
    /// Reserves the place of another copy. If all are taken, a copy that only waits for its client is removed.
    pub(super) fn reserve(&self) -> Result<OwnedSemaphorePermit, AdminError> {
        let free = || self.places.clone().try_acquire_owned();
        let place = free().or_else(|full| {
            let mut copies = self.kept.lock();
            let waiting = copies.iter().find(|(_, kept)| !kept.in_use).map(|(name, _)| *name);
            copies.remove(&waiting.ok_or(full)?);
            free()
        });
        place.map_err(|_: TryAcquireError| AdminError::TooManyCopies { limit: COPIES_MAX })
    }

    /// Keeps a new copy for its first reader.
    pub(super) fn begin(&self, place: OwnedSemaphorePermit, copy: Copy) -> Reader {
        let name = rand::random();
        self.kept.lock().insert(
            name,
            StoredCopy {
                copy: copy.clone(),
                reads: 0,
                in_use: true,
                _place: place,
            },
        );
        Reader { name, copy, read: 0 }
    }

    /// Adds a reader to a kept copy.
    pub(super) fn resume(&self, name: &[u8]) -> Result<Reader, AdminError> {
        let name = Name::try_from(name).map_err(|_| AdminError::CopyGone)?;
        let mut copies = self.kept.lock();
        let kept = copies.get_mut(&name).ok_or(AdminError::CopyGone)?;
        (kept.reads, kept.in_use) = (kept.reads + 1, true);
        Ok(Reader {
            name,
            copy: kept.copy.clone(),
            read: kept.reads,
        })
    }

    /// The reader is done or lost its connection: from now on the copy waits.
    pub(super) fn rest(&self, reader: &Reader) {
        if let Some(kept) = self
            .kept
            .lock()
            .get_mut(&reader.name)
            .filter(|kept| kept.reads == reader.read)
        {
            kept.in_use = false;
        }
    }

    /// Removes the copy, unless another reader came after this one.
    pub(super) fn remove(&self, reader: &Reader) {
        let mut copies = self.kept.lock();
        if copies.get(&reader.name).is_some_and(|kept| kept.reads == reader.read) {
            copies.remove(&reader.name);
        }
    }
}
