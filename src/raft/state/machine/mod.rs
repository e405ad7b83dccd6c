//! The Raft state machine. It keeps [`ClusterState`] in memory, changes it only by committed entries, and writes and
//! installs its snapshots.
//!
//! The controller list for routers is derived here: when a committed membership or the cluster's identity (its id and
//! epoch) is applied, and when a snapshot is restored or installed. A list is published once its entry is durable on
//! this controller's disk. If a membership gives no valid list, the error is reported and the previous list stays
//! published.

mod applied;
mod snapshot_builder;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt as _};
use openraft::alias::{SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::RwLock;
use pilothouse_domain::command::Command;
use pilothouse_domain::membership::Membership;
use tokio::sync::{broadcast, watch};

pub use self::applied::{AppliedState, ListDefect};
pub use self::snapshot_builder::SnapshotBuilder;
use super::digest::StateHasher;
use super::snapshot::{self, Meta};
use crate::codec;
use crate::log::store::{Durable, LogStore};
use crate::types::{Entry, LogId, TypeConfig};
use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::registry::RouterJournal;
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_domain::state_change::{Changed, StateChange, member_changes};
use pilothouse_ops::Latency;
use pilothouse_storage::{Directory, IoMode, OnFatal, SnapshotFile, SnapshotFiles};

/// How many registrations a subscriber may lag behind: several full log entries.
const REGISTRATIONS_BUFFERED_MAX: usize = 4_096;
/// Longest time for which entries are applied before other tasks get their turn.
const APPLY_TURN: Duration = Duration::from_millis(2);
/// Interval between attempts to write a snapshot while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
    #[error(
        "log entries after index {} are missing: the log begins after index {purged}, the newest valid snapshot ends \
         before that; restore the snapshot, or remove this controller from the cluster and add it again with an empty \
         data directory",
        covered.map_or_else(|| "nothing".to_owned(), |index| index.to_string())
    )]
    Gap { covered: Option<u64>, purged: u64 },
}

/// The result of applying one entry.
struct AppliedEntry {
    outcome: Outcome,
    /// Whether the entry has changed the membership or the cluster's identity, from which the list is derived.
    list_may_change: bool,
}

#[derive(Debug)]
pub struct StateMachine {
    applied: Arc<AppliedState>,
    snapshots: SnapshotFiles,
    /// Which part of the log is on this controller's disk.
    durable: watch::Receiver<Durable>,
    disk_full_retry_interval: Duration,
    io_mode: IoMode,
    /// Receives the errors that must end the process.
    on_fatal: OnFatal,
}

impl StateMachine {
    /// Restores the state from the newest snapshot of a data directory. Raft then applies the rest of the log.
    pub fn open(directory: &Directory, log: &LogStore) -> Result<Self, RestoreError> {
        let machine = Self::restore(
            directory.snapshots(),
            log.durable(),
            directory.io_mode(),
            directory.on_fatal(),
        )?;
        let covered = machine.applied.read(|state| state.applied);
        match directory.log().purged() {
            Some(purged) if covered < Some(purged) => Err(RestoreError::Gap {
                covered: covered.map(|covered| covered.index),
                purged: purged.index,
            }),
            _ => Ok(machine),
        }
    }

    /// Restores the state from the newest of these snapshots.
    pub fn restore(
        snapshots: SnapshotFiles,
        durable: watch::Receiver<Durable>,
        io_mode: IoMode,
        on_fatal: OnFatal,
    ) -> Result<Self, RestoreError> {
        let mut snapshot = None;
        let mut state = ClusterState::default();
        if let Some(file) = snapshots.newest() {
            let meta = snapshot::meta(&file)?;
            state = snapshot::read(&file)?;
            snapshot = Some((meta, file));
        }
        let journal = RouterJournal::starting_after(state.applied_index());
        let applied = Arc::new(AppliedState {
            router_changes: watch::Sender::new(journal.newest()),
            journal: RwLock::new(journal),
            state: RwLock::new(state),
            lists: watch::Sender::new(Arc::new(ListState::Unknown)),
            defects: watch::Sender::new(None),
            access_changes: watch::Sender::new(0),
            registrations: broadcast::Sender::new(REGISTRATIONS_BUFFERED_MAX),
            forgotten: broadcast::Sender::new(REGISTRATIONS_BUFFERED_MAX),
            changes: watch::Sender::default(),
            removed_at_once: AtomicUsize::new(0),
            snapshot: RwLock::new(snapshot),
            hasher: StateHasher::default(),
            skipped_snapshots: AtomicU64::new(0),
            latency: Latency::default(),
        });
        applied.publish_list();
        Ok(Self {
            applied,
            snapshots,
            durable,
            disk_full_retry_interval: DISK_FULL_RETRY_INTERVAL,
            io_mode,
            on_fatal,
        })
    }

    pub fn applied(&self) -> Arc<AppliedState> {
        Arc::clone(&self.applied)
    }

    fn apply_entry(&self, entry: Entry) -> AppliedEntry {
        let position = codec::position(&entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {
                self.applied.modify(|state| state.apply_blank(position));
                AppliedEntry {
                    outcome: Outcome::Done,
                    list_may_change: false,
                }
            }
            EntryPayload::Membership(membership) => {
                self.apply_membership(position, codec::membership_from_raft(&membership));
                AppliedEntry {
                    outcome: Outcome::Done,
                    list_may_change: true,
                }
            }
            EntryPayload::Normal(command) => self.apply_command(position, &command),
        }
    }

    fn apply_membership(&self, position: LogPosition, next: Membership) {
        let changes = self.applied.modify(|state| {
            let current = state.membership.as_ref().map(|applied| &applied.membership);
            let removed = current.map_or(0, |current| current.removed_by(&next));
            self.applied.removed_at_once.store(removed, Ordering::Relaxed);
            let changes = current.map_or_else(Vec::new, |current| member_changes(current, &next, position.index));
            state.apply_membership(position, next);
            changes
        });
        self.applied.keep_changes(changes);
        self.applied.notify_access_change();
    }

    fn apply_command(&self, position: LogPosition, command: &Command) -> AppliedEntry {
        let mut state = self.applied.state.write();
        let identity_before = state.identity;
        let level_before = state.level;
        self.applied.notify_forgotten(&command.change, &state);
        let bans_before = state.banned.len();
        let outcome = state.apply(position, command);
        let lifted_ban = state.banned.len() < bans_before;
        let mut journal = self.applied.journal.write();
        journal.record(position.index, &command.change, &outcome, lifted_ban);
        drop(journal);
        self.applied.notify_registrations(&command.change, &outcome);
        let list_may_change = state.identity != identity_before;
        let level = state.level;
        drop(state);
        self.applied.notify_router_changes();

        // A new feature level is recorded as a change, except for the first level of a new cluster.
        if let Some(new_level) = level
            && level_before.is_some()
            && level != level_before
        {
            let what = Changed::Level(new_level);
            self.applied.keep_changes(vec![StateChange {
                index: position.index,
                what,
            }]);
        }
        match command.change {
            Change::Ban(_) | Change::Allow(_) | Change::BanAdmin { .. } | Change::RedeemToken(_) => {
                self.applied.notify_access_change();
            }
            // An announcement, which says what a member's build supports, also makes each controller hash its state. No
            // entry is applied concurrently, so the hash is that of the state right after the announcement.
            Change::Announce(_) => self
                .applied
                .hasher
                .hash(self.io_mode, self.applied.copy(), self.applied.position()),
            _ => {}
        }
        AppliedEntry {
            outcome,
            list_may_change,
        }
    }

    /// Waits until all entries up to this index are on this controller's own disk. Raft may commit an entry that only
    /// the other disks have, but this controller must not forget a list that it has published. While the disk is full
    /// this takes long; if the disk hangs, the flusher ends the process.
    async fn until_durable(&mut self, index: u64) -> Result<(), io::Error> {
        let durable = self.durable.wait_for(|durable| durable.below > index).await;
        durable
            .map(drop)
            .map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed"))
    }
}

/// Runs blocking work as `io_mode` says.
async fn run_blocking<T: Send + 'static>(
    io_mode: IoMode,
    work: impl FnOnce() -> Result<T, snapshot::Error> + Send + 'static,
) -> Result<Result<T, snapshot::Error>, io::Error> {
    match io_mode {
        IoMode::Inline => Ok(work()),
        IoMode::Threads => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
    }
}

/// Reads a received snapshot, checks that it ends at `expected`, and makes it the newest of `snapshots`.
fn read_and_install(
    snapshots: &SnapshotFiles,
    file: &SnapshotFile,
    expected: Option<LogPosition>,
) -> Result<(ClusterState, SnapshotFile), snapshot::Error> {
    let state = snapshot::read(file)?;
    if state.applied != expected {
        return Err(snapshot::Error::Inconsistent {
            path: file.path().to_path_buf(),
            stated: expected,
            contained: state.applied,
        });
    }
    Ok((state, snapshots.install(file)?))
}

/// Reports a snapshot that cannot be written, read or decoded, which ends the process. Returns the error for openraft.
fn report_fatal(on_fatal: &OnFatal, error: snapshot::Error) -> io::Error {
    if !matches!(error, snapshot::Error::NothingApplied) {
        on_fatal.raise(&error);
    }
    error.into()
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembershipOf<TypeConfig>), io::Error> {
        let (applied, membership) = self
            .applied
            .read(|state| (state.applied, snapshot::stored_membership(state)));
        let membership = membership.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok((applied.map(codec::log_id_at), membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut turn = Instant::now();
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let index = entry.log_id.index;
            let began = Instant::now();
            let AppliedEntry {
                outcome,
                list_may_change,
            } = self.apply_entry(entry);
            self.applied.latency.record(began.elapsed());
            if list_may_change {
                self.until_durable(index).await?;
                self.applied.publish_list();
            }
            if let Some(responder) = responder {
                responder.send(outcome);
            }
            // A long backlog must not keep heartbeats waiting.
            if turn.elapsed() > APPLY_TURN {
                tokio::task::yield_now().await;
                turn = Instant::now();
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        // With `false`, this builder fails on a full disk instead of waiting for space.
        SnapshotBuilder::new(self, false)
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        // With `force`, openraft needs the snapshot now, so a full disk is an error. Otherwise the builder waits for
        // disk space.
        Some(SnapshotBuilder::new(self, !force))
    }

    async fn install_snapshot(&mut self, meta: &Meta, file: SnapshotFile) -> Result<(), io::Error> {
        let snapshots = self.snapshots.clone();
        let expected = meta.last_log_id.as_ref().map(codec::position);
        let installed = run_blocking(self.io_mode, move || read_and_install(&snapshots, &file, expected)).await?;
        let (state, file) = installed.map_err(|error| report_fatal(&self.on_fatal, error))?;
        let earlier = self.applied.modify(|current| {
            *self.applied.journal.write() = RouterJournal::starting_after(state.applied_index());
            std::mem::replace(current, state)
        });
        self.applied.notify_router_changes();
        self.applied.removed_at_once.store(0, Ordering::Relaxed);
        self.applied.notify_access_change();
        // `None` tells subscribers that any registration may have been replaced.
        let _ = self.applied.registrations.send(None);
        self.applied.keep_snapshot(meta.clone(), file);
        self.applied.publish_list();
        // Dropping a million records takes a moment. So it happens after the lock is released, and on another thread.
        let dropped = run_blocking(self.io_mode, move || {
            drop(earlier);
            Ok(())
        });
        dropped.await?.map_err(io::Error::from)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        let newest = self.applied.newest_snapshot();
        Ok(newest.map(|(meta, snapshot)| SnapshotOf::<TypeConfig, _> { meta, snapshot }))
    }
}

#[cfg(test)]
pub(crate) mod tests;
