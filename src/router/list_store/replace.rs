//! Writes the data directory. Every file is replaced atomically, and the directory is usable after each step.
//!
//! The floor is saved as part of a `Trust`.
//!
//! Terms: floor, reserve in `guide/concepts.md`.

use std::io;
use std::path::{Path, PathBuf};

use super::quarantine::Quarantine;
use super::record::SavedRecord;
use super::{
    CURRENT, FLOOR, Generation, ListStore, OpenError, PREVIOUS, REGISTRATION, RESERVE, RegistrationId,
    ReserveController, TEMPORARY, Trust, read_record,
};

/// A failed step of saving. All earlier files are still intact.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step} {}", path.display())]
pub struct SaveError {
    /// The operation that failed, as in `replace`.
    pub step: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The error of the operating system.
    #[source]
    pub source: io::Error,
}

/// Describes why a directory that was opened read-only cannot be saved to.
impl From<OpenError> for SaveError {
    fn from(why: OpenError) -> Self {
        match why {
            OpenError::Create { path, source } => Self {
                step: "create the data directory",
                path,
                source,
            },
            OpenError::ReadOnly { path, source } => Self {
                step: "write to the data directory",
                path,
                source,
            },
            OpenError::Locked { path, holder } => {
                let holder = holder.unwrap_or_else(|| "another process".to_owned());
                let source = io::Error::new(io::ErrorKind::ResourceBusy, format!("{holder} uses the directory"));
                Self {
                    step: "lock the data directory",
                    path,
                    source,
                }
            }
        }
    }
}

fn failed<'a>(step: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> SaveError + 'a {
    move |source| SaveError {
        step,
        path: path.into(),
        source,
    }
}

impl ListStore {
    /// Saves an adopted list. Writes the reserve first, which names all controllers about to be replaced; then the
    /// list, while the replaced one becomes the previous one; and the floor last. It is safe to repeat after a failure.
    ///
    /// # Errors
    /// [`SaveError`], for example if the disk is full. Everything saved before is still readable.
    pub fn save(&self, list: &Generation, trust: &Trust, reserve: &[ReserveController]) -> Result<(), SaveError> {
        self.save_reserve(reserve)?;
        self.save_list(list)?;
        self.replace(FLOOR, &trust.seal())
    }

    /// Saves only the reserve. It writes nothing if the file already has this content.
    pub fn save_reserve(&self, reserve: &[ReserveController]) -> Result<(), SaveError> {
        let bytes = reserve.to_vec().seal();
        let path = self.dir.join(RESERVE);
        if self
            .disk
            .read(&path, bytes.len() as u64)
            .is_ok_and(|saved| saved == bytes)
        {
            return Ok(());
        }
        self.replace(RESERVE, &bytes)
    }

    /// Saves the boot id and the sequence number of the last registration.
    pub fn save_registration(&self, registered: RegistrationId) -> Result<(), SaveError> {
        self.replace(REGISTRATION, &registered.seal())
    }

    /// Replaces the floor, and keeps a copy of the `former` one if there is any. Returns the path of that copy.
    /// Everything that needs disk space is written first, so that the former floor is intact after an error.
    pub(super) fn switch_trust(&self, former: Option<&Trust>, next: &Trust) -> Result<Option<PathBuf>, SaveError> {
        let temporary = self.write_temporary(FLOOR, &next.seal())?;
        let switched = self.put_floor_in_place(former, &temporary);
        if switched.is_err() {
            let _ = self.disk.remove(&temporary);
        } else if let Err(error) = self.prune(FLOOR, Quarantine::Replaced) {
            // `prune` removes surplus copies, and also syncs the directory. The replacement is complete without that:
            // at worst, a power failure restores the former floor.
            tracing::warn!(%error, "could not sync the data directory after the floor was replaced");
        }
        switched
    }

    /// Writes a copy of the former floor, and then renames `temporary` to the floor. Returns the path of the copy.
    fn put_floor_in_place(&self, former: Option<&Trust>, temporary: &Path) -> Result<Option<PathBuf>, SaveError> {
        let copy = match former {
            Some(former) => Some(self.write_copy(FLOOR, &former.seal())?),
            None => None,
        };
        let path = self.dir.join(FLOOR);
        if let Err(error) = self.disk.rename(temporary, &path) {
            if let Some(copy) = copy {
                let _ = self.disk.remove(&copy);
            }
            return Err(failed("replace", &path)(error));
        }
        Ok(copy)
    }

    fn write_copy(&self, file: &str, bytes: &[u8]) -> Result<PathBuf, SaveError> {
        self.check_locked()?;
        let names = self.disk.names(&self.dir).map_err(failed("read", &self.dir))?;
        let copy = self
            .dir
            .join(Quarantine::Replaced.name(file, self.disk.now_ms(), &names));
        let written = self.disk.write_synced(&copy, bytes).map_err(failed("write", &copy));
        if written.is_err() {
            let _ = self.disk.remove(&copy);
        }
        written.map(|()| copy)
    }

    fn save_list(&self, list: &Generation) -> Result<(), SaveError> {
        // An unreadable list does not become the previous one.
        let replaced = read_record::<Generation>(&*self.disk, &self.dir.join(CURRENT))
            .ok()
            .flatten();
        if let Some(saved) = replaced.as_ref().filter(|saved| saved.held == list.held) {
            // A service can change its kind without a new list.
            if saved.with_primary != list.with_primary {
                self.replace(CURRENT, &list.seal())?;
            }
            return Ok(());
        }
        // Both files are complete before either is renamed, so that a full disk changes nothing.
        let current = self.write_temporary(CURRENT, &list.seal())?;
        if let Some(replaced) = replaced {
            let previous = self.write_temporary(PREVIOUS, &replaced.seal()).inspect_err(|_| {
                // It would take space that the next attempt needs.
                let _ = self.disk.remove(&current);
            })?;
            self.put_in_place(&previous, PREVIOUS)?;
        }
        self.put_in_place(&current, CURRENT)
    }

    fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), SaveError> {
        let temporary = self.write_temporary(file, bytes)?;
        self.put_in_place(&temporary, file)
    }

    /// Fails unless this process has the lock. Without it, another process may be using the directory.
    fn check_locked(&self) -> Result<(), SaveError> {
        if self.is_locked() {
            return Ok(());
        }
        Err(SaveError {
            step: "write to the data directory",
            path: self.dir.clone(),
            source: io::Error::other("this process has not locked it"),
        })
    }

    fn write_temporary(&self, file: &str, bytes: &[u8]) -> Result<PathBuf, SaveError> {
        self.check_locked()?;
        let path = self.dir.join(format!("{file}{TEMPORARY}"));
        let written = self.disk.write_synced(&path, bytes).map_err(failed("write", &path));
        if written.is_err() {
            // An incomplete file would take space that the next attempt needs.
            let _ = self.disk.remove(&path);
        }
        written.map(|()| path)
    }

    fn put_in_place(&self, temporary: &Path, file: &str) -> Result<(), SaveError> {
        let path = self.dir.join(file);
        self.disk.rename(temporary, &path).map_err(failed("replace", &path))?;
        self.disk
            .sync_dir(&self.dir)
            .map_err(failed("sync the directory of", &path))
    }
}
