//! Temporary copies of the replicated state, which operators are downloading as snapshots. A copy stays for up to a
//! minute after its stream has ended, so that a client that lost its connection can resume instead of starting again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use pilothouse_raft::recovery::Copy;
use pilothouse_rpc::errors::AdminError;

/// Most snapshots that are saved from one controller at the same time. Each takes as much disk space as the state.
pub(super) const COPIES_MAX: usize = 4;
/// How long a copy waits for a client that lost its connection.
pub(super) const RESUME_WITHIN: Duration = Duration::from_secs(60);

/// The name by which a client resumes a copy. It is random, so that no other client can guess it.
type Name = [u8; 16];

#[derive(Debug)]
pub(super) struct Copies {
    /// Has `COPIES_MAX` permits. Each copy holds one, which is its place, until the copy is removed.
    places: Arc<Semaphore>,
    kept: Mutex<BTreeMap<Name, StoredCopy>>,
}

#[derive(Debug)]
struct StoredCopy {
    copy: Copy,
    /// How many readers have resumed the copy. Only the latest reader decides when the copy is removed.
    reads: u64,
    /// Whether a client is reading the copy now.
    in_use: bool,
    _place: OwnedSemaphorePermit,
}

/// One client's stream of a copy.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) name: Name,
    pub(super) copy: Copy,
    /// The number of this reader, which the copy's `reads` equals as long as no later reader has come.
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
        if let Ok(place) = self.places.clone().try_acquire_owned() {
            return Ok(place);
        }
        let mut copies = self.kept.lock();
        let Some(idle) = copies.iter().find(|(_, kept)| !kept.in_use).map(|(name, _)| *name) else {
            return Err(AdminError::TooManyCopies { limit: COPIES_MAX });
        };
        copies.remove(&idle);
        self.places
            .clone()
            .try_acquire_owned()
            .map_err(|_| AdminError::TooManyCopies { limit: COPIES_MAX })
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
        kept.reads += 1;
        kept.in_use = true;
        Ok(Reader {
            name,
            copy: kept.copy.clone(),
            read: kept.reads,
        })
    }

    /// Notes that the reader is done, or has lost its connection. From now on the copy waits for its client.
    pub(super) fn mark_idle(&self, reader: &Reader) {
        if let Some(kept) = self.kept.lock().get_mut(&reader.name)
            && kept.reads == reader.read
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
