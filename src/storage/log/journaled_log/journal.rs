//! The write-ahead journal. It has two files, which are used in turn. A *journal group* is the writes of one sync, and
//! takes one write and one `fdatasync`. The store gets the writes of a file when the journal switches to the other
//! file.
//!
//! A file grows by zeros, which are synced before they are used. An ordinary sync then changes no metadata, which would
//! be most of its cost. Groups are numbered without gaps. A reused file still has old groups behind the new ones, and
//! their lower numbers identify them.
//!
//! A separate mark file records once a second which group was last acknowledged, so that the next start detects a lost
//! end.
//!
//! After a crash the last group may be incomplete. It was never acknowledged, and is ignored. Any other missing group
//! was acknowledged, because a group is written only after the previous group was synced. The log is then rejected.
//!
//! Terms: store in `storage/directory/format.rs`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::journal_group::{self, Write};
use crate::error::LogError;
use crate::error::engine_error;
use crate::files::disk;
use crate::files::free_space::FreeSpace;
use crate::files::free_space::{DISK_RESERVE_BYTES, SNAPSHOT_LEAVES_BYTES};
use crate::log::record::damaged;

/// The size above which the journal switches to the other file. A file exceeds it only while the store cannot take the
/// writes of the other file. The store gets this much at once, also during a shutdown, which allows about a second for
/// it.
pub(crate) const JOURNAL_BYTES_MAX: u64 = 8 * 1024 * 1024;
const _: () = assert!(DISK_RESERVE_BYTES + JOURNAL_BYTES_MAX + GROWTH_BYTES < SNAPSHOT_LEAVES_BYTES);
/// Files grow in steps of this size.
const GROWTH_BYTES: u64 = 1024 * 1024;
pub(crate) const FILES: [&str; 2] = ["journal-0", "journal-1"];
/// This file contains the number of the last group that is known to be acknowledged. It is never ahead of the journal.
const MARK_FILE: &str = "journal-reaches";
const MARK_TITLE: &str = "pilothouse journal reaches";

#[derive(Debug)]
pub(crate) struct Journal {
    directory: PathBuf,
    free_space: FreeSpace,
    file_bytes_max: u64,
    /// The random number in the header of each group of this directory. Groups with another key are ignored.
    key: u64,
    files: [JournalFile; 2],
    /// Index of the file that is written.
    active: usize,
    /// Number of the last group.
    last: u64,
    /// Whether the journal switched files and has not written a group since.
    switched: bool,
    /// Number in the mark file, or in the update that is on its way there; `None` if there is no mark yet.
    marked: Option<u64>,
    /// For how many seconds the oldest group has waited to be sent to the store. It is `None` if no group waits.
    pub(super) unstored_s: Option<u32>,
}

#[derive(Debug)]
struct JournalFile {
    file: File,
    /// The length of the file, including the zeros at its end.
    allocated: u64,
    /// The offset at which the next group is written.
    used: u64,
    /// The step by which the file grows.
    growth_bytes: u64,
}

/// The writes that the store lacks, by group.
pub(crate) type UnstoredWrites = Vec<Vec<Write>>;

impl Journal {
    pub(crate) fn exists(directory: &Path) -> bool {
        FILES.iter().any(|name| directory.join(name).exists())
    }

    /// Fails unless both files exist, which they do from the first start on.
    pub(crate) fn check_complete(directory: &Path) -> Result<(), LogError> {
        match FILES.iter().find(|name| !directory.join(name).exists()) {
            Some(name) => Err(damaged("the journal of the log".into(), &format!("{name} is missing"))),
            None => Ok(()),
        }
    }

    /// The writes after the group `last_stored`, up to the first group that is missing or damaged.
    pub(crate) fn valid_prefix(directory: &Path, key: u64, last_stored: u64) -> Vec<Write> {
        let contents = FILES.map(|name| fs::read(directory.join(name)).unwrap_or_default());
        let groups: BTreeMap<_, _> = contents
            .iter()
            .flat_map(|file| journal_group::find(key, file))
            .collect();
        let mut writes = Vec::new();
        for number in last_stored + 1.. {
            let Some(encoded) = groups.get(&number) else { break };
            let Ok(group) = journal_group::decode(number, encoded) else {
                break;
            };
            writes.extend(group);
        }
        writes
    }

    /// Opens the journal in `directory`. `last_stored` is the last group that is completely in the store. The caller
    /// must put the returned writes into the store before it writes to the journal, because the journal starts again at
    /// the beginning of its first file.
    pub(crate) fn open(
        directory: &Path,
        key: u64,
        last_stored: u64,
        free_space: FreeSpace,
        file_bytes_max: u64,
    ) -> Result<(Self, UnstoredWrites), LogError> {
        let mut groups = BTreeMap::new();
        // This becomes the highest group number whose header is on the disk, even if the group is incomplete.
        let mut begun = 0;
        for name in FILES {
            let content = match fs::read(directory.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                content => content.map_err(engine_error("read the journal"))?,
            };
            begun = begun.max(journal_group::last_begun(key, &content));
            for (number, writes) in journal_group::find(key, &content) {
                if number > last_stored {
                    groups.insert(number, journal_group::decode(number, writes)?);
                }
            }
        }
        for (expected, found) in (last_stored + 1..).zip(groups.keys()) {
            if *found != expected {
                return Err(damaged(
                    "the journal of the log".into(),
                    &format!("group {expected} is missing"),
                ));
            }
        }
        let last = last_stored + groups.len() as u64;
        let marked = read_mark(directory)?;
        if marked.is_some_and(|marked| marked > last) {
            return Err(damaged(
                "the journal of the log".into(),
                &format!("group {} is missing", last + 1),
            ));
        }
        if begun > last {
            tracing::warn!(
                group = begun,
                "the last write to the journal is incomplete or damaged, and is dropped; after a power cut it was not \
                 acknowledged, otherwise it may have been: check the disk"
            );
        }
        let growth_bytes = GROWTH_BYTES.min(file_bytes_max);
        let files = [
            JournalFile::open(&directory.join(FILES[0]), growth_bytes)?,
            JournalFile::open(&directory.join(FILES[1]), growth_bytes)?,
        ];
        disk::sync_parent(&directory.join(FILES[0])).map_err(engine_error("sync the directory of the journal"))?;
        let directory = directory.to_path_buf();
        let journal = Self {
            directory,
            free_space,
            file_bytes_max,
            key,
            files,
            active: 0,
            last,
            switched: false,
            marked,
            unstored_s: None,
        };
        Ok((journal, groups.into_values().collect()))
    }

    pub(crate) const fn last_group(&self) -> u64 {
        self.last
    }

    /// Whether `bytes` more fit into the active file. An empty file takes a group of any size.
    pub(crate) const fn fits(&self, bytes: u64) -> bool {
        let used = self.files[self.active].used;
        used == 0 || used + bytes <= self.file_bytes_max
    }

    /// Switches to the other file, whose writes must all be in the store.
    pub(crate) fn switch_file(&mut self) -> Result<(), LogError> {
        let other = 1 - self.active;
        self.files[other].reset()?;
        self.active = other;
        self.switched = true;
        Ok(())
    }

    /// Whether the next group is the first since [`Journal::switch_file`].
    pub(crate) const fn has_switched(&self) -> bool {
        self.switched
    }

    /// Makes room for `bytes` in the active file. Fails without a change if less than `kept_free` would stay free.
    pub(crate) fn reserve(&mut self, bytes: u64, kept_free: u64) -> Result<(), LogError> {
        let file = &mut self.files[self.active];
        let Some(growth) = file.growth(bytes) else {
            return Ok(());
        };
        let free_bytes = self
            .free_space
            .free_bytes(&self.directory)
            .map_err(engine_error("determine the free space"))?;
        let needed_bytes = kept_free.saturating_add(growth);
        if free_bytes < needed_bytes {
            return Err(LogError::DiskFull {
                free_bytes,
                needed_bytes,
            });
        }
        match file.grow(growth) {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                Err(LogError::DiskFull {
                    free_bytes,
                    needed_bytes,
                })
            }
            grown => grown.map_err(engine_error("extend the journal")),
        }
    }

    /// Writes a group and syncs it. After an error the content of the disk is unknown. A call without writes leaves the
    /// files alone, but still counts as the first group after a switch.
    pub(crate) fn write(&mut self, writes: &[Write]) -> Result<(), LogError> {
        if self.switched {
            // The first group of a file goes to the store together with the groups before it, so no group waits.
            self.unstored_s = None;
        } else {
            self.unstored_s.get_or_insert(0);
        }
        self.switched = false;
        if writes.is_empty() {
            return Ok(());
        }
        let file = &mut self.files[self.active];
        let group = journal_group::encode(self.key, self.last + 1, writes, file.used);
        // Writes may have been added since space was reserved.
        if let Some(growth) = file.growth(group.len() as u64) {
            file.grow(growth).map_err(engine_error("extend the journal"))?;
        }
        file.file
            .write_all_at(&group, file.used)
            .map_err(engine_error("write the journal"))?;
        file.file.sync_data().map_err(engine_error("sync the journal"))?;
        file.used += group.len() as u64;
        self.last += 1;
        Ok(())
    }

    /// Returns the update that the mark file needs, if it is behind, and from then on treats the mark as current. The
    /// caller writes the update without holding any lock.
    pub(crate) fn take_mark_update(&mut self) -> Option<MarkUpdate> {
        if self.marked == Some(self.last) {
            return None;
        }
        self.marked = Some(self.last);
        Some(MarkUpdate {
            path: self.directory.join(MARK_FILE),
            last_group: self.last,
        })
    }

    /// Size of the groups that the store lacks. An idle store has all writes of the other file.
    pub(crate) const fn unstored_bytes(&self, store_is_idle: bool) -> u64 {
        let active = self.files[self.active].used;
        if store_is_idle && !self.switched {
            active
        } else {
            active + self.files[1 - self.active].used
        }
    }
}

/// The new content of the mark file.
pub(crate) struct MarkUpdate {
    path: PathBuf,
    last_group: u64,
}

impl MarkUpdate {
    /// A failure is harmless, because the mark may be behind the journal.
    pub(crate) fn write(self) {
        let content = format!("{MARK_TITLE} {}\n", self.last_group);
        if let Err(error) = disk::replace(&self.path, content.as_bytes()) {
            tracing::debug!(%error, "cannot update the end mark of the journal");
        }
    }
}

fn read_mark(directory: &Path) -> Result<Option<u64>, LogError> {
    let path = directory.join(MARK_FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(engine_error("read the end mark of the journal"))?,
    };
    let marked = text.strip_prefix(MARK_TITLE).and_then(|rest| rest.trim().parse().ok());
    marked
        .map(Some)
        .ok_or_else(|| damaged(path.display().to_string(), "it contains no group number"))
}

impl JournalFile {
    fn open(path: &Path, growth_bytes: u64) -> Result<Self, LogError> {
        let file = File::options().create(true).truncate(false).write(true).open(path);
        let file = file.map_err(engine_error("open the journal"))?;
        let allocated = file.metadata().map_err(engine_error("open the journal"))?.len();
        Ok(Self {
            file,
            allocated,
            used: 0,
            growth_bytes,
        })
    }

    /// Starts again at the beginning, and gives back space above the usual size.
    fn reset(&mut self) -> Result<(), LogError> {
        if self.allocated > JOURNAL_BYTES_MAX {
            self.file
                .set_len(JOURNAL_BYTES_MAX)
                .map_err(engine_error("shorten the journal"))?;
            self.allocated = JOURNAL_BYTES_MAX;
        }
        self.used = 0;
        Ok(())
    }

    /// How much the file must grow for `bytes` more; `None` if they fit.
    fn growth(&self, bytes: u64) -> Option<u64> {
        let missing = (self.used + bytes)
            .checked_sub(self.allocated)
            .filter(|missing| *missing > 0)?;
        Some(missing.next_multiple_of(self.growth_bytes))
    }

    fn grow(&mut self, growth: u64) -> std::io::Result<()> {
        let zeros = vec![0; usize::try_from(self.growth_bytes).unwrap_or(usize::MAX)];
        for step in 0..growth / self.growth_bytes {
            self.file
                .write_all_at(&zeros, self.allocated + step * self.growth_bytes)?;
        }
        self.file.sync_all()?;
        self.allocated += growth;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::MetaKey;

    const KEY: u64 = 7;

    fn write(number: u64) -> Vec<Write> {
        vec![Write::Save(MetaKey::Committed, number.to_be_bytes().to_vec())]
    }

    fn open(directory: &Path, stored: u64) -> Result<(Journal, UnstoredWrites), LogError> {
        Journal::open(directory, KEY, stored, FreeSpace::of_disk(), JOURNAL_BYTES_MAX)
    }

    /// A directory whose journal has groups 1 to 4 in the first file, 5 and 6 in the second.
    fn used() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let (mut journal, unstored) = open(folder.path(), 0).unwrap();
        assert!(unstored.is_empty());
        for number in 1..=6 {
            if number == 5 {
                journal.switch_file().unwrap();
            }
            journal.write(&write(number)).unwrap();
        }
        folder
    }

    /// Damages the group at this place in the file.
    fn damage(folder: &Path, name: &str, place: usize) {
        let path = folder.join(name);
        let mut content = fs::read(&path).unwrap();
        content[place * journal_group::BLOCK_BYTES + 30] ^= 1;
        fs::write(path, content).unwrap();
    }

    #[test]
    fn returns_the_groups_of_both_files_in_order() {
        let folder = used();
        assert_eq!(
            open(folder.path(), 0).unwrap().1,
            (1..=6).map(write).collect::<Vec<_>>()
        );
        assert_eq!(
            open(folder.path(), 4).unwrap().1,
            (5..=6).map(write).collect::<Vec<_>>()
        );
        let (mut journal, unstored) = open(folder.path(), 6).unwrap();
        assert!(unstored.is_empty());
        // The first file is reused; behind the new group are old ones.
        journal.write(&write(7)).unwrap();
        assert_eq!(open(folder.path(), 6).unwrap().1, [write(7)]);
    }

    #[test]
    fn ignores_an_incomplete_last_group() {
        let folder = used();
        damage(folder.path(), FILES[1], 1);
        assert_eq!(open(folder.path(), 0).unwrap().1.len(), 5);
    }

    #[test]
    fn rejects_a_journal_with_a_missing_group_before_the_last() {
        for (name, place, missing) in [(FILES[0], 0, 1), (FILES[0], 3, 4), (FILES[1], 0, 5)] {
            let folder = used();
            damage(folder.path(), name, place);
            let rejected = open(folder.path(), 0).unwrap_err().to_string();
            assert!(rejected.contains(&format!("group {missing} is missing")), "{rejected}");
        }
    }

    #[test]
    fn a_file_grows_only_while_the_disk_has_free_space() {
        let folder = tempfile::tempdir().unwrap();
        let free_space = FreeSpace::from_fn(|_| Ok(10 * GROWTH_BYTES));
        let (mut journal, _) = Journal::open(folder.path(), KEY, 0, free_space, JOURNAL_BYTES_MAX).unwrap();
        let full = journal.reserve(1, 10 * GROWTH_BYTES).unwrap_err();
        assert!(
            matches!(full, LogError::DiskFull { needed_bytes, .. } if needed_bytes == 11 * GROWTH_BYTES),
            "{full}"
        );
        journal.reserve(1, 9 * GROWTH_BYTES).unwrap();
        // Allocated space is usable however full the disk is.

        journal.reserve(GROWTH_BYTES, u64::MAX).unwrap();
        assert!(journal.reserve(GROWTH_BYTES + 1, u64::MAX).is_err());
        assert_eq!(fs::metadata(folder.path().join(FILES[0])).unwrap().len(), GROWTH_BYTES);
    }
}
