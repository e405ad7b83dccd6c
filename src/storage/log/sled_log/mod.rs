//! The log on sled 0.34. Opening it reads everything once, and checks the header, the checksums, and that no entry is
//! missing.
//!
//! In a controller, this log is the store behind `JournaledLog`, which acknowledges writes from its own journal and
//! passes them on later.
//!
//! This module works around these problems of sled:
//!
//! - `flush` does not fsync on Linux. So [`Log::sync`] also calls `fdatasync` on the database file.
//! - sled moves pages larger than a quarter of a segment to `blobs/`, which it never syncs. So entries are split into
//!   parts, the segment size is chosen for those parts, and each sync checks that `blobs/` is empty.
//! - sled silently drops a damaged part of its file, and everything after it. `log_end_mark` and `vote_mark` detect the
//!   lost entries and votes.
//! - The cache defaults to 1 GiB, and only sled's background thread collects garbage. Both are configured here.
//! - The cache checks its size only after many accesses, so gigabytes of large pages can stay in it. So each large
//!   entry causes additional accesses.
//! - A crash can leave half-written files with which sled does not open. `leftovers` removes them.
//! - sled's lock can outlive the database, and sled does not wait for a lock. So opening first waits in `file_lock`.

mod file_lock;
mod keys;
mod leftovers;
pub(crate) mod log_end_mark;
pub(crate) mod vote_mark;

use std::fs::{self, File};
use std::io;
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use parking_lot::RwLock;

use self::keys::{KEY_BYTES, batches_of_whole_entries, entry_key, is_key_of, parse_key};
use self::leftovers::{remove_unfinished_recovery, remove_unfinished_settings};
use self::log_end_mark::LogEndMark;
use self::vote_mark::VoteMark;
use super::extent::{BatchBuilder, Extent};
use super::memory_log::check_sizes;
use super::record::{self, damaged};
use super::{Log, MetaKey, Record};
use crate::error::LogError;
use crate::error::engine_error;
use crate::files::disk;
use crate::files::free_space::DISK_RESERVE_BYTES;
use crate::files::stored_vote::StoredVote;
use pilothouse_domain::state::LogPosition;

/// Size of sled's page cache. Small, because recent entries are read from memory, and older ones once and in order.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// An entry causes one additional access to its pages for each this many bytes. Each of the cache's 256 shards evicts
/// pages at its 64th access, so a shard then holds about two pages.
const BYTES_PER_ACCESS: usize = 2 * 1024;
/// Interval at which sled's background thread writes and collects garbage. Must never be disabled.
const FLUSH_EVERY_MS: u64 = 500;
/// sled moves a page larger than a quarter of a segment (512 KiB) to a file that it never syncs. A page has up to 17
/// parts of [`record::PART_BYTES_MAX`] (272 KiB) before it is split.
const SEGMENT_BYTES: usize = 2 * 1024 * 1024;

/// The trees of the database. The numbers are their names on disk: add new ones, never change old ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum KeySpace {
    /// Maps a [`MetaKey`] to its value.
    Meta = 1,
    /// Maps an index and the number of a part to that part of the entry.
    Log = 2,
}

pub struct SledLog {
    directory: PathBuf,
    database: sled::Db,
    meta: sled::Tree,
    entries: sled::Tree,
    /// A second handle of the database file, because sled offers no way to sync that file.
    file: File,
    /// Which indexes the log contains. `open` computes this from the stored entries.
    extent: RwLock<Extent>,
    /// The file beside the database that records the index which the log must have reached.
    end_mark: LogEndMark,
    /// The file beside the database that records the newest synced vote.
    vote_mark: VoteMark,
}

impl std::fmt::Debug for SledLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SledLog")
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

impl SledLog {
    /// Opens or creates the log in `directory`, and checks all of it. Leaves a damaged or incomplete log unchanged.
    pub fn open(directory: &Path) -> Result<Self, LogError> {
        check_free_space(directory.parent().unwrap_or(directory))?;
        file_lock::wait_for_release(&directory.join("db"), file_lock::RELEASE_TIMEOUT)
            .map_err(engine_error("open the log"))?;
        remove_unfinished_recovery(directory).map_err(engine_error("clear an unfinished recovery of the log"))?;
        let settings = directory.join("conf");
        remove_unfinished_settings(&settings).map_err(engine_error("clear the unfinished settings of the log"))?;
        let database = sled::Config::new()
            .path(directory)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(FLUSH_EVERY_MS))
            .segment_size(SEGMENT_BYTES)
            .open()
            .map_err(|error| sled_error("open the log", error))?;
        // sled never syncs this file, and does not open without the end of it.
        File::open(&settings)
            .and_then(|file| file.sync_all())
            .map_err(engine_error("sync the settings of the log"))?;
        let meta = open_tree(&database, KeySpace::Meta)?;
        let entries = open_tree(&database, KeySpace::Log)?;
        let file = File::open(directory.join("db")).map_err(engine_error("open the file of the log"))?;
        let log = Self {
            directory: directory.to_path_buf(),
            database,
            meta,
            entries,
            file,
            extent: RwLock::new(Extent::default()),
            end_mark: LogEndMark::open(directory)?,
            vote_mark: VoteMark::open(directory)?,
        };
        // The marks reveal entries or a vote that sled has silently dropped.
        let extent = log.verify_all()?;
        log.end_mark.check(extent.end())?;
        let vote = log
            .load(MetaKey::Vote)?
            .map(|vote| StoredVote::decode(&vote))
            .transpose()?;
        log.vote_mark.check(vote)?;
        *log.extent.write() = extent;
        // Also updates a vote mark that is behind.
        log.sync()?;
        disk::sync_parent(directory).map_err(engine_error("sync the directory of the log"))?;
        Ok(log)
    }

    /// Reads the whole log, checks it, and returns its extent.
    fn verify_all(&self) -> Result<Extent, LogError> {
        // The values are not needed here. Loading them verifies their checksums.
        for key in [MetaKey::Header, MetaKey::Vote, MetaKey::Committed] {
            self.load(key)?;
        }
        let purged = self
            .load(MetaKey::Purged)?
            .map(|value| record::decode_position(MetaKey::Purged, &value));
        let mut extent = Extent {
            purged: purged.transpose()?,
            ..Extent::default()
        };
        // Purged entries may still be stored below `extent.first()`. `purge_step` removes them from `stored_from` on.
        extent.stored_from = self.first_stored_index()?.unwrap_or(0).min(extent.first());
        for (expected, record) in (extent.first()..).zip(self.read_entries(entry_key(extent.first(), 0)..)) {
            let found = record?.index;
            if found != expected {
                return Err(LogError::Gap { expected, found });
            }
            extent.last = Some(found);
        }
        Ok(extent)
    }

    fn first_stored_index(&self) -> Result<Option<u64>, LogError> {
        let Some((first_key, _)) = self
            .entries
            .first()
            .map_err(|error| sled_error("read the log", error))?
        else {
            return Ok(None);
        };
        let (index, _) = parse_key(&first_key)?;
        Ok(Some(index))
    }

    /// Reads the entries in a range of keys: joins their parts and checks them.
    fn read_entries(
        &self,
        keys: impl std::ops::RangeBounds<[u8; KEY_BYTES]>,
    ) -> impl Iterator<Item = Result<Record, LogError>> {
        let mut parts = self.entries.range(keys).peekable();
        std::iter::from_fn(move || self.next_entry(&mut parts).transpose())
    }

    /// Takes the parts of the next entry from `parts`, and decodes that entry.
    fn next_entry(&self, parts: &mut Peekable<sled::Iter>) -> Result<Option<Record>, LogError> {
        let Some(first) = parts.next() else {
            return Ok(None);
        };
        let (first_key, first_part) = first.map_err(|error| sled_error("read the log", error))?;
        let (index, part_number) = parse_key(&first_key)?;
        if part_number != 0 {
            return Err(damaged(format!("log entry {index}"), "its first part is missing"));
        }
        let mut joined = BytesMut::from(&first_part[..]);
        // An error is taken from the iterator too, so that it is reported.
        while let Some(next) = parts.next_if(|next| next.as_ref().map_or(true, |(key, _)| is_key_of(key, index))) {
            let (_, part) = next.map_err(|error| sled_error("read the log", error))?;
            joined.extend_from_slice(&part);
        }
        self.let_cache_evict(index, joined.len());
        let bytes = record::decode_entry(index, joined.freeze())?;
        Ok(Some(Record { index, bytes }))
    }

    /// Accesses the pages of an entry that was just read or written, in proportion to its size. sled's cache evicts
    /// pages only after a number of accesses, so large entries would otherwise pile up in it.
    fn let_cache_evict(&self, index: u64, bytes: usize) {
        for offset in (BYTES_PER_ACCESS..bytes).step_by(BYTES_PER_ACCESS) {
            // Only the access matters. The next read or write reports a failure.
            let _ = self
                .entries
                .get(entry_key(index, (offset / record::PART_BYTES_MAX) as u16));
        }
    }

    /// Removes a range of entries in batches of whole entries. A truncation passes `backwards`, so that the last entry
    /// goes first and a crash leaves no gap.
    fn remove(&self, keys: impl std::ops::RangeBounds<[u8; KEY_BYTES]>, backwards: bool) -> Result<(), LogError> {
        let keys = self.entries.range(keys).keys();
        let found = if backwards {
            keys.rev().collect::<sled::Result<Vec<_>>>()
        } else {
            keys.collect()
        };
        let found = found.map_err(|error| sled_error("read the log", error))?;
        for keys in batches_of_whole_entries(&found, REMOVED_PER_BATCH) {
            let mut batch = sled::Batch::default();
            for key in keys {
                batch.remove(key);
            }
            self.entries
                .apply_batch(batch)
                .map_err(|error| sled_error("remove entries from the log", error))?;
        }
        Ok(())
    }
}

fn open_tree(database: &sled::Db, space: KeySpace) -> Result<sled::Tree, LogError> {
    database
        .open_tree([space as u8])
        .map_err(|error| sled_error("open a key space of the log", error))
}

/// A batch of removals ends at the first entry boundary after this many keys. The number is small, because a batch
/// blocks all other access to the database.
const REMOVED_PER_BATCH: usize = 256;

impl Log for SledLog {
    fn load(&self, key: MetaKey) -> Result<Option<Vec<u8>>, LogError> {
        let value = self
            .meta
            .get([key.byte()])
            .map_err(|error| sled_error("read the log", error))?;
        value.map(|value| record::decode_meta(key, &value)).transpose()
    }

    fn save(&self, key: MetaKey, value: &[u8]) -> Result<(), LogError> {
        let vote = (key == MetaKey::Vote).then(|| StoredVote::decode(value)).transpose()?;
        let value = record::encode_meta(key, value);
        self.meta
            .insert([key.byte()], value)
            .map_err(|error| sled_error("write to the log", error))?;
        if let Some(vote) = vote {
            self.vote_mark.saved(vote);
        }
        Ok(())
    }

    fn append(&self, records: &[Record]) -> Result<(), LogError> {
        check_sizes(records)?;
        let extent = self.extent.read().after_append(records)?;
        let mut batch = sled::Batch::default();
        for Record { index, bytes } in records {
            for (part, content) in record::parts(&record::encode_entry(*index, bytes)) {
                batch.insert(&entry_key(*index, part), content);
            }
        }
        self.entries
            .apply_batch(batch)
            .map_err(|error| sled_error("append to the log", error))?;
        for Record { index, bytes } in records {
            self.let_cache_evict(*index, bytes.len());
        }
        // Only the fields that an append changes are updated, because a purge step may have changed the others
        // meanwhile.
        let mut current = self.extent.write();
        current.begin = extent.begin;
        current.last = extent.last;
        Ok(())
    }

    fn truncate_after(&self, index: Option<u64>) -> Result<(), LogError> {
        // Locked during the removal, so that no reader gets a mixture of old and new entries.
        let mut extent = self.extent.write();
        let next = extent.after_truncation(index);
        self.end_mark.prepare_truncation(next.end())?;
        let removed_from = next.last.map_or(next.first(), |last| last.saturating_add(1));
        self.remove(entry_key(removed_from, 0).., true)?;
        *extent = next;
        Ok(())
    }

    fn purge_to(&self, position: LogPosition) -> Result<(), LogError> {
        // The position is written first: after a crash, the entries up to it stay hidden and are removed later.
        self.save(MetaKey::Purged, &record::encode_position(position))?;
        let mut extent = self.extent.write();
        *extent = extent.after_purge(position);
        Ok(())
    }

    fn purge_step(&self) -> Result<bool, LogError> {
        let Some((from, to)) = self.extent.read().purge_step() else {
            return Ok(false);
        };
        self.remove(entry_key(from, 0)..entry_key(to, 0), false)?;
        let stored_from = self.first_stored_index()?;
        let mut extent = self.extent.write();
        // The next step begins at the first entry that is still stored, which skips indexes that the log never had.
        extent.stored_from = stored_from.unwrap_or(u64::MAX).max(to).min(extent.first());
        Ok(extent.purge_step().is_some())
    }

    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Record>, LogError> {
        // Locked during the read, for a consistent result. Truncations wait for it, appends do not.
        let extent = self.extent.read();
        let wanted = extent.clamp(start, end);
        let mut batch = BatchBuilder::new(wanted.start, bytes_max);
        for record in self.read_entries(entry_key(wanted.start, 0)..entry_key(wanted.end, 0)) {
            if !batch.push(record?)? {
                break;
            }
        }
        Ok(batch.finish())
    }

    fn last_index(&self) -> Option<u64> {
        self.extent.read().last
    }

    fn purged(&self) -> Option<LogPosition> {
        self.extent.read().purged
    }

    fn sync(&self) -> Result<(), LogError> {
        check_free_space(&self.directory)?;
        // These values are read before the flush, which does not cover later writes.
        let truncations = self.end_mark.truncations();
        let end = self.extent.read().end();
        let vote = self.vote_mark.unmarked();
        self.database
            .flush()
            .map_err(|error| sled_error("write the log", error))?;
        self.file.sync_data().map_err(engine_error("sync the log"))?;
        if has_blobs(&self.directory).map_err(engine_error("list the directory of the log"))? {
            return Err(damaged(
                "the log".into(),
                "sled moved a part of it to blobs/, which it never syncs",
            ));
        }
        if let Some(end) = end {
            self.end_mark.synced(end, truncations);
        }
        if let Some(vote) = vote {
            self.vote_mark.synced(vote)?;
        }
        Ok(())
    }
}

impl Drop for SledLog {
    /// Updates the end mark, so that the next start notices even the loss of the last entry.
    fn drop(&mut self) {
        let end = self.extent.read().end();
        let is_synced = self.database.flush().is_ok() && self.file.sync_data().is_ok();
        if is_synced && let Some(end) = end {
            self.end_mark.closed(end);
        }
    }
}

fn check_free_space(path: &Path) -> Result<(), LogError> {
    let free_bytes = disk::free_bytes(path).map_err(engine_error("determine the free space"))?;
    if free_bytes < DISK_RESERVE_BYTES {
        return Err(LogError::DiskFull {
            free_bytes,
            needed_bytes: DISK_RESERVE_BYTES,
        });
    }
    Ok(())
}

fn has_blobs(directory: &Path) -> io::Result<bool> {
    match fs::read_dir(directory.join("blobs")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        entries => Ok(entries?.next().is_some()),
    }
}

fn sled_error(operation: &'static str, error: sled::Error) -> LogError {
    match error {
        sled::Error::Io(source) => engine_error(operation)(source),
        sled::Error::Corruption { .. } => damaged("the log".into(), "sled reports corruption"),
        other => engine_error(operation)(io::Error::other(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_batches_never_split_an_entry() {
        // Entry 3 has the largest possible number of parts.
        let parts = |index| if index == 3 { 65 } else { 2 };
        let mut keys: Vec<_> = (0..10)
            .flat_map(|index| (0..parts(index)).map(move |part| entry_key(index, part)))
            .collect();
        for _ in 0..2 {
            for about in [1, 7, 10, 1000] {
                let batches: Vec<_> = batches_of_whole_entries(&keys, about).collect();
                assert_eq!(batches.concat(), keys);
                for pair in batches.windows(2) {
                    let (last, next) = (pair[0].last().unwrap(), pair[1].first().unwrap());
                    assert_ne!(last[..8], next[..8], "an entry is in two batches of about {about}");
                }
                assert!(batches.iter().all(|batch| batch.len() < about + 65));
            }
            keys.reverse();
        }
    }

    #[test]
    fn long_log_does_not_stay_in_memory() {
        const MIB: usize = 1024 * 1024;
        let (folder, bytes) = (tempfile::tempdir().unwrap(), bytes::Bytes::from(vec![7; MIB / 2]));
        let log = SledLog::open(folder.path()).unwrap();
        for index in 0..320 {
            let bytes = bytes.clone();
            log.append(&[Record { index, bytes }]).unwrap();
        }
        drop(log);
        // Opening reads all 160 MiB on this thread.
        let peak = allocation_counter::measure(|| drop(SledLog::open(folder.path()).unwrap())).bytes_max as usize;
        assert!(peak < 100 * MIB, "{} MiB", peak / MIB);
    }

    #[test]
    fn opens_once_the_previous_user_has_released_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let previous = SledLog::open(folder.path()).unwrap();
        std::thread::scope(|scope| {
            let opening = scope.spawn(|| SledLog::open(folder.path()));
            std::thread::sleep(std::time::Duration::from_millis(100));
            drop(previous);
            opening.join().unwrap().unwrap();
        });
    }

    #[test]
    fn opens_with_settings_that_lack_their_checksum() {
        let folder = tempfile::tempdir().unwrap();
        let settings = format!("segment_size: {SEGMENT_BYTES}\nuse_compression: false\nversion: 0.34\n");
        std::fs::write(folder.path().join("conf"), settings).unwrap();
        SledLog::open(folder.path()).unwrap();
    }
}
