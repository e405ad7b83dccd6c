//! The log on sled 0.34, with workarounds for problems that we met:
//!
//! - `flush` does not fsync on Linux: [`Log::sync`] also calls `fdatasync` on the database file.
//! - A crash while sled writes its recovery snapshot leaves a file that makes the database unopenable: it is removed
//!   before opening.
//! - sled moves pages larger than a quarter of a segment to `blobs/`, which it never syncs: entries are split into
//!   parts, the segment size is chosen for them, and each sync checks that `blobs/` is empty.
//! - sled silently drops a damaged part of its file and everything after it: `log_end_mark` and `vote_mark` detect lost
//!   entries and votes.
//! - The cache defaults to 1 GiB, and only the background flusher collects garbage: both are configured.
//! - The cache checks its size only after many accesses, so large pages stay by the gigabyte: large entries make
//!   additional accesses.
//! - sled's lock can outlive the database, and sled does not wait for a lock: opening first waits in `file_lock`.
//!
//! Opening reads everything once and checks header, checksums, and that no entry is missing.

mod file_lock;
pub(crate) mod log_end_mark;
pub(crate) mod vote_mark;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use parking_lot::RwLock;

use self::log_end_mark::LogEndMark;
use self::vote_mark::VoteMark;
use super::extent::{BatchBuilder, Extent};
use super::memory_log::check_sizes;
use super::record::{self, damaged};
use super::{Log, MetaKey, Record};
use crate::error::LogError;
use crate::error::engine;
use crate::files::disk;
use crate::files::free_space::DISK_RESERVE_BYTES;
use crate::files::stored_vote::StoredVote;
use pilothouse_domain::state::LogPosition;

/// Size of sled's page cache. Small, because recent entries are read from memory, and older ones once and in order.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// Bytes of an entry for each additional access to its pages. Each of the cache's 256 shards evicts pages at its 64th
/// access, so it then holds about two pages.
const BYTES_PER_ACCESS: usize = 2 * 1024;
/// Interval at which sled's background thread writes and collects garbage. Must never be disabled.
const FLUSH_EVERY_MS: u64 = 500;
/// sled moves a page larger than a quarter of a segment (512 KiB) to a file that it never syncs. A page has up to 17
/// parts of [`record::PART_BYTES_MAX`] (272 KiB) before it is split.
const SEGMENT_BYTES: usize = 2 * 1024 * 1024;

/// The trees. The numbers are their names on disk: add new ones, never change old ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum KeySpace {
    /// [`MetaKey`] -> value.
    Meta = 1,
    /// Index and part -> part of an entry.
    Log = 2,
}

pub struct SledLog {
    directory: PathBuf,
    database: sled::Db,
    meta: sled::Tree,
    entries: sled::Tree,
    /// The database file again, because sled offers no way to sync it.
    file: File,
    extent: RwLock<Extent>,
    end_mark: LogEndMark,
    vote_mark: VoteMark,
}

impl std::fmt::Debug for SledLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SledLog")
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

/// sled writes its settings and then their checksum. After a crash in between, it has to write both again.
fn remove_unfinished_settings(path: &Path) -> std::io::Result<()> {
    let is_unfinished = std::fs::read(path).is_ok_and(|text| text.ends_with(b"version: 0.34\n"));
    if is_unfinished {
        std::fs::remove_file(path)
    } else {
        Ok(())
    }
}

impl SledLog {
    /// Opens or creates the log in `directory`, and checks all of it. Leaves a damaged or incomplete log unchanged.
    pub fn open(directory: &Path) -> Result<Self, LogError> {
        check_free_space(directory.parent().unwrap_or(directory))?;
        file_lock::wait_for_release(&directory.join("db"), file_lock::RELEASE_TIMEOUT)
            .map_err(engine("open the log"))?;
        remove_unfinished_recovery(directory).map_err(engine("clear an unfinished recovery of the log"))?;
        let settings = directory.join("conf");
        remove_unfinished_settings(&settings).map_err(engine("clear the unfinished settings of the log"))?;
        let database = sled::Config::new()
            .path(directory)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(FLUSH_EVERY_MS))
            .segment_size(SEGMENT_BYTES)
            .open()
            .map_err(|error| broken("open the log", error))?;
        // sled never syncs this file, and does not open without the end of it.
        File::open(&settings)
            .and_then(|file| file.sync_all())
            .map_err(engine("sync the settings of the log"))?;
        let open_tree = |space: KeySpace| {
            database
                .open_tree([space as u8])
                .map_err(|error| broken("open a key space of the log", error))
        };
        let (meta, entries) = (open_tree(KeySpace::Meta)?, open_tree(KeySpace::Log)?);
        let file = File::open(directory.join("db")).map_err(engine("open the file of the log"))?;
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
        let extent = log.inspect()?;
        log.end_mark.check(extent.end())?;
        let vote = log.load(MetaKey::Vote)?;
        log.vote_mark
            .check(vote.map(|vote| StoredVote::decode(&vote)).transpose()?)?;
        *log.extent.write() = extent;
        // Also updates a vote mark that is behind.
        log.sync()?;
        disk::sync_parent(directory).map_err(engine("sync the directory of the log"))?;
        Ok(log)
    }

    /// Reads the whole log, checks it, and returns its extent.
    fn inspect(&self) -> Result<Extent, LogError> {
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
        extent.stored_from = self.first_stored()?.unwrap_or(0).min(extent.first());
        for (expected, record) in (extent.first()..).zip(self.read(key(extent.first(), 0)..)) {
            let found = record?.index;
            if found != expected {
                return Err(LogError::Gap { expected, found });
            }
            extent.last = Some(found);
        }
        Ok(extent)
    }

    fn first_stored(&self) -> Result<Option<u64>, LogError> {
        let first = self.entries.first().map_err(|error| broken("read the log", error))?;
        first
            .map(|(found, _)| parse_key(&found).map(|(index, _)| index))
            .transpose()
    }

    /// Reads the entries in a range of keys: joins their parts and checks them.
    fn read(
        &self,
        keys: impl std::ops::RangeBounds<[u8; KEY_BYTES]>,
    ) -> impl Iterator<Item = Result<Record, LogError>> {
        let mut parts = self.entries.range(keys).peekable();
        std::iter::from_fn(move || {
            let (index, mut joined) = match parts.next()?.map_err(|error| broken("read the log", error)) {
                Ok((found, part)) => match parse_key(&found) {
                    Ok((index, 0)) => (index, BytesMut::from(&part[..])),
                    Ok((index, _)) => {
                        return Some(Err(damaged(format!("log entry {index}"), "its first part is missing")));
                    }
                    Err(error) => return Some(Err(error)),
                },
                Err(error) => return Some(Err(error)),
            };
            let next_part = |next: &sled::Result<(sled::IVec, sled::IVec)>| match next {
                Ok((found, _)) => parse_key(found).is_ok_and(|(of, _)| of == index),
                Err(_) => true,
            };
            while let Some(next) = parts.next_if(next_part) {
                match next {
                    Ok((_, part)) => joined.extend_from_slice(&part),
                    Err(error) => return Some(Err(broken("read the log", error))),
                }
            }
            self.let_cache_evict(index, joined.len());
            Some(record::decode_entry(index, joined.freeze()).map(|bytes| Record { index, bytes }))
        })
    }

    /// Accesses the pages of an entry that was just read or written, in proportion to its size.
    fn let_cache_evict(&self, index: u64, bytes: usize) {
        for offset in (BYTES_PER_ACCESS..bytes).step_by(BYTES_PER_ACCESS) {
            // Only the access matters. The next read or write reports a failure.
            let _ = self.entries.get(key(index, (offset / record::PART_BYTES_MAX) as u16));
        }
    }

    /// Removes a range of entries in batches of whole entries. The end of the log is removed backwards, so that a crash
    /// leaves no gap.
    fn remove(&self, keys: impl std::ops::RangeBounds<[u8; KEY_BYTES]>, backwards: bool) -> Result<(), LogError> {
        let keys = self.entries.range(keys).keys();
        let found = if backwards {
            keys.rev().collect::<sled::Result<Vec<_>>>()
        } else {
            keys.collect()
        };
        let found = found.map_err(|error| broken("read the log", error))?;
        for keys in whole_entries(&found, REMOVED_PER_BATCH) {
            let mut batch = sled::Batch::default();
            keys.iter().for_each(|key| batch.remove(key));
            self.entries
                .apply_batch(batch)
                .map_err(|error| broken("remove entries from the log", error))?;
        }
        Ok(())
    }
}

/// Fewest keys in a batch of removals. Small, because a batch blocks all other access to the database.
const REMOVED_PER_BATCH: usize = 256;

/// Splits keys, in either order, into batches of at least `about` keys without splitting an entry.
fn whole_entries<K: AsRef<[u8]>>(keys: &[K], about: usize) -> impl Iterator<Item = &[K]> {
    let mut rest = keys;
    std::iter::from_fn(move || {
        let index = |key: &K| key.as_ref().first_chunk::<8>().copied();
        let least = about.min(rest.len());
        let same = rest[least..]
            .iter()
            .take_while(|key| least > 0 && index(key) == index(&rest[least - 1]))
            .count();
        let (piece, after) = rest.split_at(least + same);
        rest = after;
        (!piece.is_empty()).then_some(piece)
    })
}

impl Log for SledLog {
    fn load(&self, key: MetaKey) -> Result<Option<Vec<u8>>, LogError> {
        let value = self
            .meta
            .get([key.byte()])
            .map_err(|error| broken("read the log", error))?;
        value.map(|value| record::decode_meta(key, &value)).transpose()
    }

    fn save(&self, key: MetaKey, value: &[u8]) -> Result<(), LogError> {
        let vote = (key == MetaKey::Vote).then(|| StoredVote::decode(value)).transpose()?;
        let value = record::encode_meta(key, value);
        self.meta
            .insert([key.byte()], value)
            .map_err(|error| broken("write to the log", error))?;
        vote.into_iter().for_each(|vote| self.vote_mark.saved(vote));
        Ok(())
    }

    fn append(&self, records: &[Record]) -> Result<(), LogError> {
        check_sizes(records)?;
        let extent = self.extent.read().after_append(records)?;
        let mut batch = sled::Batch::default();
        for Record { index, bytes } in records {
            for (part, content) in record::parts(&record::encode_entry(*index, bytes)) {
                batch.insert(&key(*index, part), content);
            }
        }
        self.entries
            .apply_batch(batch)
            .map_err(|error| broken("append to the log", error))?;
        for Record { index, bytes } in records {
            self.let_cache_evict(*index, bytes.len());
        }
        // Updates only what an append changes: a purge step may have changed the rest meanwhile.
        let mut current = self.extent.write();
        (current.begin, current.last) = (extent.begin, extent.last);
        Ok(())
    }

    fn truncate_after(&self, index: Option<u64>) -> Result<(), LogError> {
        // Locked during the removal, so that no reader gets a mixture of old and new entries.
        let mut extent = self.extent.write();
        let next = extent.after_truncation(index);
        self.end_mark.lower(next.end())?;
        let removed_from = next.last.map_or(next.first(), |last| last.saturating_add(1));
        self.remove(key(removed_from, 0).., true)?;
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
        self.remove(key(from, 0)..key(to, 0), false)?;
        let stored_from = self.first_stored()?;
        let mut extent = self.extent.write();
        extent.stored_from = stored_from.unwrap_or(u64::MAX).max(to).min(extent.first());
        Ok(extent.purge_step().is_some())
    }

    fn range(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Record>, LogError> {
        // Locked during the read, for a consistent result. Truncations wait for it, appends do not.
        let extent = self.extent.read();
        let wanted = extent.clamp(start, end);
        let mut batch = BatchBuilder::new(wanted.start, bytes_max);
        for record in self.read(key(wanted.start, 0)..key(wanted.end, 0)) {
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
        // Read before the flush, which does not cover later writes.
        let (truncations, end, vote) = (
            self.end_mark.truncations(),
            self.extent.read().end(),
            self.vote_mark.unmarked(),
        );
        self.database.flush().map_err(|error| broken("write the log", error))?;
        self.file.sync_data().map_err(engine("sync the log"))?;
        match has_blobs(&self.directory) {
            Ok(false) => {
                end.into_iter().for_each(|end| self.end_mark.synced(end, truncations));
                vote.map_or(Ok(()), |vote| self.vote_mark.synced(vote))
            }
            Ok(true) => Err(damaged(
                "the log".into(),
                "sled moved a part of it to blobs/, which it never syncs",
            )),
            Err(error) => Err(engine("list the directory of the log")(error)),
        }
    }
}

impl Drop for SledLog {
    /// Updates the end mark, so that the next start notices even the loss of the last entry.
    fn drop(&mut self) {
        let end = self.extent.read().end();
        if self.database.flush().is_ok() && self.file.sync_data().is_ok() {
            end.into_iter().for_each(|end| self.end_mark.closed(end));
        }
    }
}

const KEY_BYTES: usize = 8 + 2;

/// Index and part, both big-endian, so that keys sort in log order.
fn key(index: u64, part: u16) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&part.to_be_bytes());
    key
}

fn parse_key(key: &[u8]) -> Result<(u64, u16), LogError> {
    let parsed = key
        .split_first_chunk()
        .and_then(|(index, part)| Some((u64::from_be_bytes(*index), u16::from_be_bytes(part.try_into().ok()?))));
    parsed.ok_or_else(|| damaged("the log".into(), "it has a key that is not an index"))
}

fn check_free_space(path: &Path) -> Result<(), LogError> {
    let free_bytes = disk::free_bytes(path).map_err(engine("determine the free space"))?;
    if free_bytes < DISK_RESERVE_BYTES {
        return Err(LogError::DiskFull {
            free_bytes,
            needed_bytes: DISK_RESERVE_BYTES,
        });
    }
    Ok(())
}

/// Removes `snap.*.generating`, which a crash leaves behind and sled takes for corruption. A complete recovery snapshot
/// still exists: sled removes the old one only after it renamed the new one.
fn remove_unfinished_recovery(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            tracing::warn!(file = %path.display(), "removing an incomplete recovery file of the log, left by a crash");
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn has_blobs(directory: &Path) -> io::Result<bool> {
    match fs::read_dir(directory.join("blobs")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        entries => Ok(entries?.next().is_some()),
    }
}

fn broken(operation: &'static str, error: sled::Error) -> LogError {
    match error {
        sled::Error::Io(source) => engine(operation)(source),
        sled::Error::Corruption { .. } => damaged("the log".into(), "sled reports corruption"),
        other => engine(operation)(io::Error::other(other)),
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
            .flat_map(|index| (0..parts(index)).map(move |part| key(index, part)))
            .collect();
        for _ in 0..2 {
            for about in [1, 7, 10, 1000] {
                let batches: Vec<_> = whole_entries(&keys, about).collect();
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
