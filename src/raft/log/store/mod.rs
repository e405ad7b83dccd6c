//! openraft's log store, on top of [`pilothouse_storage`]. Entries and votes are stored in our own encoding, and are
//! acknowledged once they are synced. This module does not know the storage engine.
//!
//! An appended entry is readable when the call returns, and only its sync is deferred. Votes and truncations are synced
//! in order with the entries.

use std::cmp::Ordering;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::bounds::{BaseTerm, TermAndIndexBounds};
use super::pace::CatchUp;
use super::recent_entries::RecentEntries;
use super::sizes::LogSizes;
use super::threads::off_worker;
use crate::codec;
use crate::codec::CodecError;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use pilothouse_proto::store;
use pilothouse_storage::{Directory, Flusher, Log, LogError, MetaKey, Record};

/// Most bytes of entries that are read at once for a peer: a quarter of the largest peer message, so that one more
/// entry of the largest size still fits.
pub const REPLICATED_BYTES_MAX: usize = 1024 * 1024;
/// The most bytes that are read at once for a peer that is so far behind that its entries come from the disk. They take
/// about a millisecond.
const CATCH_UP_BYTES_MAX: usize = 128 * 1024;

#[derive(Debug, Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    /// openraft has a clone of the store for each member that it replicates to, so each member has its own pace.
    catch_up: CatchUp,
}

#[derive(Debug)]
struct Shared {
    /// Gives access to the log, and syncs it.
    flusher: Flusher,
    cache: Mutex<Cache>,
    durable: watch::Sender<Durable>,
    appended: watch::Sender<Option<LogId>>,
    sizes: LogSizes,
    /// Keeps the data directory locked while the log is in use.
    _directory: Option<Directory>,
}

/// Values that openraft reads often.
#[derive(Debug, Default)]
struct Cache {
    vote: Option<Vote>,
    /// When this process last saved a vote, and how long that took.
    voted: Option<(Instant, Duration)>,
    /// The last entry of the log, which may have been purged.
    last: Option<LogId>,
    committed: Option<LogId>,
    recent: RecentEntries,
    base_term: BaseTerm,
}

impl Cache {
    fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.leader_id.term)
    }
}

/// Which part of the log is on this controller's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Durable {
    /// All entries below this index are durable.
    pub below: u64,
}

impl LogStore {
    pub fn open(directory: &Directory) -> Result<Self, LogError> {
        Self::start(directory.flusher(), Some(directory.clone()))
    }

    /// Opens the log of a flusher, without a data directory.
    pub fn on(flusher: Flusher) -> Result<Self, LogError> {
        Self::start(flusher, None)
    }

    fn start(flusher: Flusher, directory: Option<Directory>) -> Result<Self, LogError> {
        let log = flusher.log();
        let sizes = LogSizes::default();
        let last = verify_entries(log.as_ref(), &sizes)?.or(log.purged().map(codec::log_id_at));
        let vote = load::<store::Vote>(log.as_ref(), MetaKey::Vote)?;
        let committed = load::<store::LogId>(log.as_ref(), MetaKey::Committed)?;
        // The committed position is saved without a sync, so it can survive a crash that lost the end of the log.
        // openraft does not start if it is ahead of the log.
        let committed = committed.map(|id| codec::decode_log_id(&id)).min(last);
        let cache = Cache {
            vote: vote.map(|vote| codec::decode_vote(&vote)),
            voted: None,
            last,
            committed,
            recent: RecentEntries::default(),
            base_term: BaseTerm::new(vote.map_or(0, |vote| vote.term)),
        };
        let durable = Durable {
            below: last.map_or(0, |last| last.index.saturating_add(1)),
        };
        let shared = Shared {
            flusher,
            cache: Mutex::new(cache),
            durable: watch::Sender::new(durable),
            appended: watch::Sender::new(last),
            sizes,
            _directory: directory,
        };
        Ok(Self {
            shared: Arc::new(shared),
            catch_up: CatchUp::default(),
        })
    }

    pub fn durable(&self) -> watch::Receiver<Durable> {
        self.shared.durable.subscribe()
    }

    /// The entry that was appended last. It may have been truncated since.
    pub(crate) fn appended(&self) -> watch::Receiver<Option<LogId>> {
        self.shared.appended.subscribe()
    }

    pub(crate) fn sizes(&self) -> &LogSizes {
        &self.shared.sizes
    }

    /// Limits of the terms and indexes in messages from peers.
    pub(crate) fn bounds(&self) -> TermAndIndexBounds {
        self.advance_bounds(None)
    }

    /// The limits for a peer's message with this vote. If the vote's term is beyond them, this call may raise them by
    /// one step, also for later messages: see `BaseTerm`.
    pub(crate) fn advance_bounds(&self, claimed: Option<&store::Vote>) -> TermAndIndexBounds {
        let mut cache = self.shared.cache.lock();
        let own_term = cache.term();
        let claimed_term = claimed.map_or(0, |vote| vote.term);
        let base_term = cache
            .base_term
            .advance(own_term, claimed_term, std::time::Instant::now());
        TermAndIndexBounds::new(base_term, cache.last.map(|id| id.index))
    }

    /// The vote on disk. No peer has heard of a newer one.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.with_cache(|cache| cache.vote)
    }

    /// When this process last saved a vote, and how long that took.
    pub(crate) fn voted(&self) -> Option<(Instant, Duration)> {
        self.with_cache(|cache| cache.voted)
    }

    /// The term of the saved vote, and the index of the last entry known to be committed.
    pub(crate) fn progress(&self) -> (u64, Option<u64>) {
        self.with_cache(|cache| (cache.term(), cache.committed.map(|id| id.index)))
    }

    /// Whether a different entry is committed at the index of `entry`.
    pub(crate) fn contradicts(&self, entry: &LogId) -> bool {
        let Some(committed) = self.with_cache(|cache| cache.committed) else {
            return false;
        };
        match entry.index.cmp(&committed.index) {
            Ordering::Greater => false,
            Ordering::Equal => *entry != committed,
            // Purged entries can no longer be compared.
            Ordering::Less => self
                .entries(entry.index, entry.index + 1, REPLICATED_BYTES_MAX)
                .is_ok_and(|held| held.first().is_some_and(|held| held.log_id != *entry)),
        }
    }

    /// Entries from `start` up to `end`, which is excluded. Stops before `bytes_max` is exceeded, but returns at least
    /// one entry if there is one.
    fn entries(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        match self.with_cache(|cache| cache.recent.range(start, end, bytes_max)) {
            Some(recent) => Ok(recent),
            None => off_worker(|| read(self.log(), start, end, bytes_max)),
        }
    }

    /// Reads the next part of a stream of entries, and returns it with the index at which the stream continues.
    fn next_part(&self, start: u64, end: u64) -> Option<(Vec<Result<Entry, io::Error>>, u64)> {
        if start >= end {
            return None;
        }
        match self.entries(start, end, REPLICATED_BYTES_MAX) {
            Ok(entries) => {
                let next = entries.last()?.log_id.index.saturating_add(1);
                Some((entries.into_iter().map(Ok).collect(), next))
            }
            // The stream ends after an error.
            Err(error) => Some((vec![Err(error.into())], end)),
        }
    }

    fn log(&self) -> &dyn Log {
        self.shared.flusher.log().as_ref()
    }

    /// Reports a failed write, which ends the process.
    fn check_written(&self, result: Result<(), LogError>) -> Result<(), LogError> {
        result.map_err(|error| self.shared.flusher.fail(error))
    }

    fn with_cache<T>(&self, f: impl FnOnce(&mut Cache) -> T) -> T {
        f(&mut self.shared.cache.lock())
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = start_and_end(&range);
        Ok(self.entries(start, end, usize::MAX)?)
    }

    /// Used by the state machine to apply entries. Reads the log in parts, however long it is.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = start_and_end(&range);
        let store = self.clone();
        let parts = stream::unfold(start, move |next| std::future::ready(store.next_part(next, end)));
        parts.flat_map(stream::iter)
    }

    /// Reads entries for replication. Entries that are no longer in memory are read in smaller parts, and `CatchUp` may
    /// then delay the return, so that a member that catches up does not slow down new writes.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        if let Some(recent) = self.with_cache(|cache| cache.recent.range(start, end, REPLICATED_BYTES_MAX)) {
            return Ok(recent);
        }
        let old = self.entries(start, end, CATCH_UP_BYTES_MAX)?;
        let appended = self.appended();
        self.catch_up.after_read(old.len() as u64, appended).await;
        Ok(old)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_purged_log_id = self.log().purged().map(codec::log_id_at);
        Ok(LogState {
            last_purged_log_id,
            last_log_id: self.with_cache(|cache| cache.last),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let began = Instant::now();
        let saved = self
            .log()
            .save(MetaKey::Vote, &codec::encode_vote(vote).encode_to_vec());
        self.check_written(saved)?;
        self.shared.flusher.sync().await?;
        self.with_cache(|cache| cache.vote = Some(*vote));
        self.with_cache(|cache| cache.voted = Some((Instant::now(), began.elapsed())));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // This write is not synced, because openraft makes it before each apply. After a crash, the next leader sends
        // the position again.
        if let Some(committed) = &committed {
            let saved = self
                .log()
                .save(MetaKey::Committed, &codec::encode_log_id(committed).encode_to_vec());
            self.check_written(saved)?;
        }
        self.with_cache(|cache| cache.committed = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.with_cache(|cache| cache.committed))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let records: Vec<Record> = entries.iter().map(encode).collect();
        self.check_written(self.log().append(&records))?;
        let below = records.last().map(|last| last.index.saturating_add(1));
        self.with_cache(|cache| {
            for (entry, record) in entries.into_iter().zip(&records) {
                self.shared.sizes.appended(record.index, record.bytes.len());
                cache.last = Some(entry.log_id);
                cache.recent.append(entry, record.bytes.len());
            }
        });
        self.shared.appended.send_replace(self.with_cache(|cache| cache.last));
        let durable = self.shared.durable.clone();
        let flushed = Box::new(move |result: Result<(), LogError>| {
            if result.is_ok()
                && let Some(below) = below
            {
                durable.send_if_modified(|durable| raise_durable(durable, below));
            }
            callback.io_completed(result.map_err(Into::into));
        });
        Ok(self.shared.flusher.request_sync(flushed).await?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let index = last_log_id.map(|id| id.index);
        self.check_written(self.log().truncate_after(index))?;
        self.with_cache(|cache| cache.recent.truncate_after(last_log_id));
        self.shared.flusher.sync().await?;
        let purged = self.log().purged().map(codec::log_id_at);
        let last = self.with_cache(|cache| {
            cache.last = cache.last.min(last_log_id).max(purged);
            cache.last
        });
        let below = last.map_or(0, |last| last.index.saturating_add(1));
        self.shared
            .durable
            .send_modify(|durable| durable.below = durable.below.min(below));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.check_written(self.log().purge_to(codec::position(&log_id)))?;
        self.with_cache(|cache| {
            // After a snapshot was installed, the purge can go beyond the end of the log.
            cache.last = cache.last.max(Some(log_id));
            cache.recent.purge_to(log_id);
        });
        self.shared
            .durable
            .send_if_modified(|durable| raise_durable(durable, log_id.index.saturating_add(1)));
        Ok(())
    }
}

/// Moves the durable part of the log forward, and returns whether it has moved.
fn raise_durable(durable: &mut Durable, below: u64) -> bool {
    let raised = durable.below < below;
    durable.below = durable.below.max(below);
    raised
}

/// Start and exclusive end of a range of indexes.
fn start_and_end(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

pub(crate) fn read(log: &dyn Log, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
    log.range(start, end, bytes_max)?.iter().map(decode).collect()
}

/// Calls `each` for every entry from `start` on, in order.
pub(crate) fn each_from(log: &dyn Log, start: u64, mut each: impl FnMut(Entry)) -> Result<(), LogError> {
    let mut next = start;
    loop {
        let entries = read(log, next, u64::MAX, REPLICATED_BYTES_MAX)?;
        let Some(last) = entries.last() else { return Ok(()) };
        next = last.log_id.index.saturating_add(1);
        entries.into_iter().for_each(&mut each);
    }
}

/// Reads every entry once, so that an entry that needs a newer build is detected at the start. Adds the entries to
/// `sizes`, and returns the id of the last one.
fn verify_entries(log: &dyn Log, sizes: &LogSizes) -> Result<Option<LogId>, LogError> {
    let mut last = None;
    let mut next = log.purged().map_or(0, |purged| purged.index.saturating_add(1));
    loop {
        let records = log.range(next, u64::MAX, REPLICATED_BYTES_MAX)?;
        if records.is_empty() {
            return Ok(last);
        }
        for record in records {
            sizes.appended(record.index, record.bytes.len());
            last = Some(decode_checked(&record, codec::decode_entry_id, |id| id.index)?);
            next = record.index.saturating_add(1);
        }
    }
}

fn encode(entry: &Entry) -> Record {
    Record {
        index: entry.log_id.index,
        bytes: codec::encode_entry(entry),
    }
}

fn decode(record: &Record) -> Result<Entry, LogError> {
    decode_checked(record, codec::decode_entry, |entry| entry.log_id.index)
}

/// Decodes a record, which must be stored under its own index.
fn decode_checked<T>(
    record: &Record,
    decode: fn(bytes::Bytes) -> Result<T, CodecError>,
    index: fn(&T) -> u64,
) -> Result<T, LogError> {
    let entry = decode(record.bytes.clone()).map_err(|error| LogError::Unreadable {
        what: format!("log entry {}", record.index),
        reason: error.to_string(),
    })?;
    let found = index(&entry);
    if found != record.index {
        return Err(LogError::Gap {
            expected: record.index,
            found,
        });
    }
    Ok(entry)
}

fn load<M: prost::Message + Default>(log: &dyn Log, key: MetaKey) -> Result<Option<M>, LogError> {
    let Some(bytes) = log.load(key)? else { return Ok(None) };
    let message = M::decode(bytes.as_slice()).map_err(|error| LogError::Damaged {
        what: key.to_string(),
        reason: error.to_string(),
    })?;
    Ok(Some(message))
}

#[cfg(test)]
mod tests;
