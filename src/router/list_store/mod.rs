//! The data directory: what a router remembers across restarts. It holds a usable list after a crash at any moment.
//!
//! A `Generation` is one saved list.
//!
//! | file | what |
//! |---|---|
//! | `lock` | locked by the router that uses the directory, before it reads anything |
//! | `list.current` | the newest saved list, with its services' kinds, and the last addresses of services that it lacks |
//! | `list.previous` | the list before it |
//! | `floor` | the router's cluster, its best list's version and rank, and retired controllers; outlives the lists |
//! | `reserve` | controllers held since the last contact with a member of the newest list |
//! | `registration` | boot id and sequence number of the last registration |
//! | `addresses` | the last good addresses of host names, for a start without nameservers |
//! | `primaries` | the services that have a primary, with its address and term, for a start without controllers |
//! | `starts` | the number of the router's last start, which its home has too |
//! | `copied-from`, `copied-to` | after a change of `data_dir`, the path of the first directory, and of its latest copy |
//!
//! Each file but `lock` is replaced atomically: write a temporary file, fsync it, rename it, fsync the directory. An
//! unusable file never stops the router. It is *set aside*, which means renamed to
//! `*.rejected-<milliseconds since 1970>`. An unusable `addresses` or `primaries` is overwritten instead.
//!
//! Terms: floor, retired in `guide/concepts.md`; rank in `domain/list/endorsement.rs`.

mod addresses;
mod copy;
mod disk;
mod frame;
mod inspect;
mod primaries;
mod quarantine;
mod record;
mod replace;
mod starts;
mod trust;

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::fcntl::OFlag;

pub use addresses::SavedAddresses;
pub use copy::{copy_state, is_copy_of, was_copied_to};
pub use disk::{Disk, HostDisk};
pub use frame::FileDefect;
pub use inspect::{FileState, FileView, Inspection, SavedListView, inspect};
pub(crate) use primaries::SavedPrimaries;
pub use primaries::{HOME_PRIMARIES, Home};
pub use record::{Generation, RESERVE_MAX, RegistrationId, ReserveController, Trust};
pub use replace::SaveError;
pub use starts::{DataAge, DataOrigin, HOME_STARTS, count_start, count_takeover, data_age};
pub use trust::trust_if_new;
pub use trust::{FloorPolicy, TrustChange, TrustError, trust};

use quarantine::Quarantine;
use record::SavedRecord;

use pilothouse_domain::acceptance::{Cosigned, Floor, HeldList};
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::endorsement::Rank;
use pilothouse_ops::host::files;

/// Name of the lock file in the data directory. It names the process that holds it.
pub const LOCK: &str = "lock";
const CURRENT: &str = "list.current";
const PREVIOUS: &str = "list.previous";
const FLOOR: &str = "floor";
const RESERVE: &str = "reserve";
const REGISTRATION: &str = "registration";
const ADDRESSES: &str = "addresses";
/// The files that `load` reads. `addresses` and `primaries` are read by their own modules.
const FILES: [&str; 5] = [CURRENT, PREVIOUS, FLOOR, RESERVE, REGISTRATION];
/// Suffix of a file that is being written.
const TEMPORARY: &str = ".tmp";

/// Whether a directory has the file of a list, even a damaged one.
pub fn has_list(dir: &Path) -> bool {
    dir.join(CURRENT).exists() || dir.join(PREVIOUS).exists()
}

/// Why a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory does not exist and cannot be created.
    #[error("cannot create the data directory {}: check the path and its permissions", path.display())]
    Create {
        /// The directory that cannot be created.
        path: PathBuf,
        /// The error of the operating system.
        #[source]
        source: io::Error,
    },
    /// The directory is not writable.
    #[error(
        "cannot write to the data directory {}: give the router's user write access, or choose another `data_dir`",
        path.display()
    )]
    ReadOnly {
        /// The directory that is not writable.
        path: PathBuf,
        /// The error of the operating system.
        #[source]
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "the data directory {} is in use by another process{}: stop that router first, or give this one an `id` and \
         a `data_dir` of its own",
        path.display(), holder.as_ref().map_or_else(String::new, |pid| format!(" ({pid})"))
    )]
    Locked {
        /// The directory that is locked.
        path: PathBuf,
        /// The process that holds the lock, as in `process 123`, if the lock file names it.
        holder: Option<String>,
    },
}

/// An unusable file that was renamed.
#[derive(Debug)]
pub struct QuarantinedFile {
    /// Its original path.
    pub path: PathBuf,
    /// Its new path; `None` if it could not be renamed.
    pub kept_as: Option<PathBuf>,
    /// Why it is unusable.
    pub why: FileDefect,
}

/// The content of a data directory when it was opened.
#[derive(Debug, Default)]
pub struct SavedState {
    /// The newest saved list.
    pub current: Option<Generation>,
    /// The list before it.
    pub previous: Option<Generation>,
    /// The router's cluster, its floor and the retired controllers.
    pub trust: Trust,
    /// Former controllers to fall back to; the newest last.
    pub reserve: Vec<ReserveController>,
    /// Boot id and sequence number of the last registration.
    pub registration: Option<RegistrationId>,
    /// Files that were unusable.
    pub set_aside: Vec<QuarantinedFile>,
    /// Why nothing can be saved; `None` if the directory is locked and writable.
    pub read_only: Option<SaveError>,
}

/// A data directory. It is written only while it is locked. Dropping it releases the lock.
#[derive(Debug)]
pub struct ListStore {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    lock: Option<File>,
}

impl ListStore {
    /// Locks the directory and reads its content.
    ///
    /// # Errors
    /// [`OpenError`] if it cannot be locked or written. Unusable files are no error.
    pub fn open(dir: &Path, disk: Arc<dyn Disk>) -> Result<(Self, SavedState), OpenError> {
        let store = Self {
            dir: dir.into(),
            disk,
            lock: Some(lock(dir)?),
        };
        store.remove_temporaries();
        let loaded = store.load();
        Ok((store, loaded))
    }

    /// Like [`Self::open`], but a directory that is not writable is opened read-only.
    ///
    /// # Errors
    /// [`OpenError::Locked`] if another process uses the directory.
    pub fn open_or_read(dir: &Path, disk: Arc<dyn Disk>) -> Result<(Self, SavedState), OpenError> {
        match Self::open(dir, Arc::clone(&disk)) {
            Err(why @ (OpenError::Create { .. } | OpenError::ReadOnly { .. })) => {
                let store = Self {
                    dir: dir.into(),
                    disk,
                    lock: None,
                };
                let loaded = SavedState {
                    read_only: Some(why.into()),
                    ..store.load()
                };
                Ok((store, loaded))
            }
            opened => opened,
        }
    }

    /// Tries to lock a directory that was opened read-only, and reads it again, since another process may have changed
    /// it. Returns `None` if it is locked already.
    ///
    /// # Errors
    /// [`SaveError`] if it still cannot be locked.
    pub fn lock_again(&mut self) -> Result<Option<SavedState>, SaveError> {
        if self.lock.is_some() {
            return Ok(None);
        }
        self.lock = Some(lock(&self.dir)?);
        self.remove_temporaries();
        Ok(Some(self.load()))
    }

    /// Whether the directory is locked, so that it can be written.
    pub const fn is_locked(&self) -> bool {
        self.lock.is_some()
    }

    /// Path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Finds a file that was saved with this list but is unusable now. Returns its path, and what is wrong with it.
    pub(crate) fn find_damage(&self, held: &HeldList) -> Option<(PathBuf, String)> {
        let is_held = |saved: &Generation| saved.held.digest == held.digest;
        // After a start from the previous list, that file has the list in use.
        if let Some(damage) = self.damage(CURRENT, is_held)
            && self.damage(PREVIOUS, is_held).is_some()
        {
            return Some(damage);
        }
        self.damage(FLOOR, |_: &Trust| true)
    }

    fn damage<R: SavedRecord>(&self, file: &str, is_expected: impl Fn(&R) -> bool) -> Option<(PathBuf, String)> {
        let path = self.dir.join(file);
        let reason = match read_record(&*self.disk, &path) {
            Ok(Some(record)) if is_expected(&record) => return None,
            Ok(Some(_)) => "it was replaced".to_owned(),
            Ok(None) => "it was missing".to_owned(),
            Err(defect) => defect.to_string(),
        };
        Some((path, reason))
    }

    /// Reads the saved lists and the floor. Files that are unusable, or belong to another cluster, are set aside.
    fn load(&self) -> SavedState {
        let mut set_aside = Vec::new();
        let trust = self.read::<Trust>(FLOOR, &mut set_aside, |_| Ok(()));
        let mut cluster = trust.as_ref().and_then(|trust| trust.cluster);
        let mut current = self.read(CURRENT, &mut set_aside, |list| same_cluster(cluster, list));
        cluster = cluster.or(current
            .as_ref()
            .map(|list: &Generation| list.held.list.identity().cluster));
        let mut previous = self.read(PREVIOUS, &mut set_aside, |list| same_cluster(cluster, list));
        self.correct_kinds([(CURRENT, &mut current), (PREVIOUS, &mut previous)]);
        let reserve = self.read(RESERVE, &mut set_aside, |_| Ok(())).unwrap_or_default();
        let registration = self.read(REGISTRATION, &mut set_aside, |_| Ok(()));
        // The previous list is dropped if a later list has overruled it, because it may be a false one.
        let floor = trust.as_ref().and_then(|trust| trust.floor);
        let floor = current.as_ref().map(|current| current.held.floor()).or(floor);
        let previous = previous.filter(|previous| !floor.is_some_and(|floor| was_overruled(&previous.held, &floor)));
        let trust = trust_of(trust, current.as_ref(), previous.as_ref());
        SavedState {
            current,
            previous,
            trust,
            reserve,
            registration,
            set_aside,
            read_only: None,
        }
    }

    /// Reads a file. Returns `None` if it does not exist or is unusable; an unusable file is set aside.
    fn read<R: SavedRecord>(
        &self,
        file: &str,
        set_aside: &mut Vec<QuarantinedFile>,
        check: impl FnOnce(&R) -> Result<(), FileDefect>,
    ) -> Option<R> {
        let record = match read_record::<R>(&*self.disk, &self.dir.join(file)) {
            Ok(Some(record)) => check(&record).map(|()| Some(record)),
            missing_or_unusable => missing_or_unusable,
        };
        match record {
            Ok(record) => record,
            Err(why) => {
                set_aside.push(self.set_aside(file, why));
                None
            }
        }
    }

    fn set_aside(&self, file: &str, why: FileDefect) -> QuarantinedFile {
        let path = self.dir.join(file);
        let kept_as = if self.is_locked() {
            self.quarantine(file, Quarantine::Rejected).ok()
        } else {
            None
        };
        QuarantinedFile { path, kept_as, why }
    }

    /// Renames a file and removes surplus files that were set aside before.
    fn quarantine(&self, file: &str, reason: Quarantine) -> io::Result<PathBuf> {
        let names = self.disk.names(&self.dir)?;
        let to = self.dir.join(reason.name(file, self.disk.now_ms(), &names));
        self.disk.rename(&self.dir.join(file), &to)?;
        // The file has its new name, even if removing others fails.
        if let Err(error) = self.prune(file, reason) {
            tracing::warn!(%error, file, "could not remove older files that were set aside; will retry the next time");
        }
        Ok(to)
    }

    fn prune(&self, file: &str, reason: Quarantine) -> io::Result<()> {
        for name in reason.superfluous(file, &self.disk.names(&self.dir)?) {
            self.disk.remove(&self.dir.join(name))?;
        }
        self.disk.sync_dir(&self.dir)
    }

    /// Removes temporary files that a crash may have left.
    fn remove_temporaries(&self) {
        for file in FILES {
            let _ = self.disk.remove(&self.dir.join(format!("{file}{TEMPORARY}")));
        }
    }
}

/// The newest usable list in a directory, without its lock.
pub(crate) fn newest(dir: &Path) -> Option<Generation> {
    let read = |file| read_record(&HostDisk, &dir.join(file)).ok().flatten();
    read(CURRENT).or_else(|| read(PREVIOUS))
}

/// Reads a file; `None` if it does not exist.
fn read_record<R: SavedRecord>(disk: &dyn Disk, path: &Path) -> Result<Option<R>, FileDefect> {
    match disk.read(path, frame::FILE_BYTES_MAX) {
        Ok(bytes) => R::open(&bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FileDefect::Unreadable(error)),
    }
}

fn same_cluster(trusted: Option<pilothouse_domain::ids::ClusterId>, generation: &Generation) -> Result<(), FileDefect> {
    let found = generation.held.list.identity().cluster;
    match trusted {
        Some(trusted) if trusted != found => Err(FileDefect::ForeignCluster { trusted, found }),
        _ => Ok(()),
    }
}

/// Whether a sole voter had signed `held` alone, and a list with a lower version has replaced it since. `floor`
/// describes that later list. A list that two controllers signed can do that, because the sole voter may have lied.
fn was_overruled(held: &HeldList, floor: &Floor) -> bool {
    let is_alone = held.rank == Rank::Majority && !held.is_cosigned();
    is_alone
        && floor.rank == Rank::Majority
        && floor.version < held.list.version()
        && floor.sole_voter != held.list.sole_voter()
}

/// Combines the saved floor with the saved lists. The result describes the best list in any of the files, so that
/// losing one file does not lower the floor.
fn trust_of(saved: Option<Trust>, current: Option<&Generation>, previous: Option<&Generation>) -> Trust {
    let mut trust = saved.unwrap_or_default();
    // In the order of their adoption, because the newest list decides which controllers are retired.
    for generation in previous.into_iter().chain(current) {
        trust.raise(generation);
    }
    trust
}

impl Trust {
    /// Raises the floor to an adopted list, unless it is higher already. Members of the newest list
    /// are no longer retired, since a restore to an earlier state brings them back. Controllers that the list itself
    /// retires are taken over at once only if two controllers signed it; otherwise see [`Trust::retire`].
    pub fn raise(&mut self, generation: &Generation) {
        let list = &generation.held.list;
        self.cluster = Some(list.identity().cluster);
        let floor = generation.held.floor();
        // A list that two controllers signed replaces a floor that a sole voter has raised alone, even with a lower
        // version.
        if let (Some(last), Some(ours)) = (&self.cosigned, &self.floor)
            && last.overrules(ours, &generation.held)
        {
            self.floor = None;
        }
        // A place orders floors by rank first, and then by version.
        if self.floor.is_some_and(|ours| ours.place() > floor.place()) {
            return;
        }
        if self.floor.is_none_or(|ours| ours.place() < floor.place()) {
            self.floor = Some(floor);
        }
        self.cosigned = Cosigned::after(self.cosigned.take(), &generation.held);
        self.retired.retain(|retired| list.get(*retired).is_none());
        if generation.held.is_cosigned() {
            self.retire(list);
        }
    }

    /// Takes over the retired controllers of a list. For an unsigned list, call it only after a second listed
    /// controller has responded: a malicious controller could make up a list that retires all others, and isolate the
    /// router. Returns whether anything changed.
    pub fn retire(&mut self, list: &ControllerList) -> bool {
        let before = self.retired.len();
        self.retired.extend(list.retired());
        self.retired.len() > before
    }
}

fn lock(dir: &Path) -> Result<File, OpenError> {
    files::make_private(dir).map_err(|source| OpenError::Create {
        path: dir.into(),
        source,
    })?;
    let path = dir.join(LOCK);
    let mut options = File::options();
    options.read(true).custom_flags(OFlag::O_NONBLOCK.bits());
    let file = match options
        .clone()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
    {
        Ok(file) => file,
        Err(source) => {
            // Even with a read-only lock file, detect that another process holds the lock.
            if let Ok(file) = options.open(&path) {
                acquire(&file, dir)?;
            }
            return Err(OpenError::ReadOnly {
                path: dir.into(),
                source,
            });
        }
    };
    acquire(&file, dir)?;
    files::inherit_owner(&file, &path);
    files::write_lock_holder(&file);
    Ok(file)
}

fn acquire(file: &File, dir: &Path) -> Result<(), OpenError> {
    let path = dir.into();
    files::lock(file).map_err(|error| match error {
        TryLockError::Error(source) => OpenError::ReadOnly { path, source },
        TryLockError::WouldBlock => OpenError::Locked {
            path,
            holder: files::lock_holder(&dir.join(LOCK)),
        },
    })
}

#[cfg(test)]
mod tests;
