//! Saves the keeper's state: with a timeout, with retries, and one write at a time. The keeper is the task that owns
//! the router's list. A failing or hanging disk does not keep a new list out of use, but each disk operation can delay
//! it by up to `SAVE_MAX`.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{HeldState, Keeper, chain, report_set_aside};
use crate::list_store::{ListStore, RegistrationId, SaveError};
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::events::{Event, Kind, Subject};

/// Delay before a failed save is repeated.
const SAVE_AGAIN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};
/// Timeout of a save. Several times what a busy disk needs, and less than sessions wait for a response.
pub(super) const SAVE_MAX: Duration = Duration::from_secs(5);

/// Where the list store is. Only one write can use it at a time.
pub(super) enum Saving {
    /// The keeper has it; no write is in progress.
    Idle(ListStore),
    /// A write that exceeded its timeout still has it, and returns it when it ends.
    Hung(PathBuf, JoinHandle<ListStore>),
    /// The write that the keeper is waiting for has it.
    Lent,
}

/// A failed save that is to be repeated.
pub(super) struct PendingSave {
    attempts: u32,
    pub(super) next: Instant,
    /// Whether the disk lags behind the state in memory. It is `false` only if the directory was opened read-only, and
    /// the keeper has adopted no list since.
    lags: bool,
}

impl PendingSave {
    /// Schedules the first attempt.
    pub(super) fn new(random: u32, lags: bool) -> Self {
        Self {
            attempts: 0,
            next: Instant::now() + retry::delay(SAVE_AGAIN, 0, random),
            lags,
        }
    }
}

impl Keeper {
    /// Saves the current state. A failure is reported and retried; the list stays in use.
    pub(super) async fn save(&mut self) {
        let saved = match self.lock_directory().await {
            Ok(()) => self.save_list().await,
            Err(error) => Err(error),
        };
        match saved {
            Ok(()) => {
                if self.unsaved.take().is_some_and(|unsaved| unsaved.lags) {
                    tracing::info!(version = %self.state.version_text(), "saved the list that was only in memory");
                }
                self.telemetry.events.resolve(Kind::NotSaved, &Subject::Itself);
            }
            Err(error) => self.failed_to_save(&error),
        }
        self.telemetry
            .saved(self.unsaved.as_ref().is_none_or(|unsaved| !unsaved.lags));
    }

    /// Saves the list again if a service has gained or lost its primary since.
    pub(super) async fn save_kinds(&mut self) {
        let with_primary = BTreeSet::from_iter(self.telemetry.verdicts.primaries.borrow().keys().cloned());
        let current = self.state.current.as_mut();
        let Some(current) = current.filter(|current| current.with_primary != with_primary) else {
            return;
        };
        current.with_primary = with_primary;
        if self.unsaved.is_none() {
            self.save().await;
        }
    }

    /// Saves the list again if its file or that of the floor was emptied, deleted or replaced: memory may have the only
    /// good copy. It does nothing while a save is due anyway.
    pub(super) async fn repair(&mut self) {
        let Some(held) = self.state.held.list.clone().filter(|_| self.unsaved.is_none()) else {
            return;
        };
        let Ok(Some((path, message))) = self.on_disk(move |store| Ok(store.find_damage(&held))).await else {
            return;
        };
        self.save().await;
        if self.unsaved.is_none() {
            let path = path.display().to_string();
            self.telemetry.events.raise(Event::FileRepaired { path, message });
        }
    }

    /// Retries to lock a directory that was opened read-only. Its content is then loaded as at a restart: the newer
    /// list wins.
    async fn lock_directory(&mut self) -> Result<(), SaveError> {
        if matches!(&self.saving, Saving::Idle(store) if store.is_locked()) {
            return Ok(());
        }
        let Some(loaded) = self.on_disk(ListStore::lock_again).await? else {
            return Ok(());
        };
        for file in &loaded.set_aside {
            report_set_aside(&self.telemetry, file);
        }
        let (state, _) = HeldState::from_loaded(loaded, self.state.seeds.clone()).resumed(Some(&self.state));
        self.state = state;
        tracing::info!(version = %self.state.version_text(), "the data directory is writable now");
        self.publish();
        Ok(())
    }

    async fn save_list(&mut self) -> Result<(), SaveError> {
        let Some(generation) = self.state.current.clone() else {
            return Ok(());
        };
        let trust = self.state.trust.clone();
        let reserve = self.state.reserve.clone();
        self.on_disk(move |store| store.save(&generation, &trust, &reserve))
            .await
    }

    fn failed_to_save(&mut self, error: &SaveError) {
        let attempts = self.unsaved.as_ref().map_or(0, |unsaved| unsaved.attempts + 1);
        let lags = self.unsaved.as_ref().is_none_or(|unsaved| unsaved.lags);
        if attempts == 0 {
            self.telemetry.events.raise(Event::NotSaved { message: chain(error) });
        } else {
            tracing::warn!(
                error = chain(error),
                attempts,
                "still cannot save the held list; will retry"
            );
        }
        let next = Instant::now() + retry::delay(SAVE_AGAIN, attempts, (self.random)());
        self.unsaved = Some(PendingSave { attempts, next, lags });
    }

    /// Saves the former controllers that the router falls back to. A failure is logged, and not retried.
    pub(super) async fn save_reserve(&mut self) {
        let reserve = self.state.reserve.clone();
        if let Err(error) = self.on_disk(move |store| store.save_reserve(&reserve)).await {
            tracing::warn!(
                error = chain(&error),
                "cannot save the reserve; after a restart it contains surplus controllers"
            );
        }
    }

    pub(super) async fn save_registration(&mut self, registered: RegistrationId) {
        if let Err(error) = self.on_disk(move |store| store.save_registration(registered)).await {
            tracing::warn!(
                error = chain(&error),
                "cannot save the registration number; the next start continues from an older one"
            );
        }
    }

    /// Runs a disk operation on a blocking thread. The keeper waits for it, which preserves the order, but only up to a
    /// timeout. A hanging operation continues in the background, and until it ends all others fail at once.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut ListStore) -> Result<T, SaveError> + Send + 'static,
    ) -> Result<T, SaveError> {
        let mut store = self.borrow_directory().await?;
        let dir = store.dir().to_path_buf();
        let (done, outcome) = tokio::sync::oneshot::channel();
        let mut writing = tokio::task::spawn_blocking(move || {
            // After a timeout nothing receives the result. The next attempt detects the state by itself.
            let _ = done.send(work(&mut store));
            store
        });
        match tokio::time::timeout(self.save_max, &mut writing).await {
            Ok(Ok(store)) => {
                self.saving = Saving::Idle(store);
                outcome.await.expect("a write that ended has sent its result")
            }
            Ok(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
            Err(_) => {
                self.saving = Saving::Hung(dir.clone(), writing);
                Err(hung(dir))
            }
        }
    }

    /// Takes the store for one operation. Fails while an earlier one still hangs.
    async fn borrow_directory(&mut self) -> Result<ListStore, SaveError> {
        match std::mem::replace(&mut self.saving, Saving::Lent) {
            Saving::Idle(store) => Ok(store),
            Saving::Hung(dir, writing) if !writing.is_finished() => {
                self.saving = Saving::Hung(dir.clone(), writing);
                Err(hung(dir))
            }
            Saving::Hung(_, writing) => writing
                .await
                .map_err(|panicked| std::panic::resume_unwind(panicked.into_panic())),
            Saving::Lent => unreachable!("the keeper waits for each write before it starts the next"),
        }
    }
}

fn hung(path: PathBuf) -> SaveError {
    SaveError {
        step: "complete a write in time in",
        path,
        source: io::ErrorKind::TimedOut.into(),
    }
}
