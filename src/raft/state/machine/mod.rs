//! The Raft state machine: [`ClusterState`] in memory, changed only by committed entries, and its snapshots.
//!
//! Controller lists are derived here and nowhere else, when a committed membership or the cluster's identity is
//! applied. A list is published once its entry is durable on this controller's disk. If a membership gives no valid
//! list, the error is reported and the previous list stays published.

mod snapshot_builder;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt as _};
use openraft::alias::{SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::RwLock;
use tokio::sync::{broadcast, watch};

pub use self::snapshot_builder::SnapshotBuilder;
use super::digest::StateHasher;
use super::snapshot::{self, Meta};
use crate::codec;
use crate::log::store::{Durable, LogStore};
use crate::log::threads::off_worker;
use crate::types::{Entry, LogId, TypeConfig};
use pilothouse_domain::command::{Change, Outcome, RegistrationEffect};
use pilothouse_domain::controller_list::{Defect, ListState};
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_domain::state_change::{CHANGES_KEPT_MAX, Changed, StateChange, member_changes};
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

/// An applied membership from which no valid controller list could be derived. Nothing was published for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListDefect {
    /// Last applied entry at that moment.
    pub position: Option<LogPosition>,
    pub defect: Defect,
}

/// The applied state, and notifications of its changes.
#[derive(Debug)]
pub struct AppliedState {
    state: RwLock<ClusterState>,
    pub(crate) lists: watch::Sender<Arc<ListState>>,
    pub(crate) defects: watch::Sender<Option<ListDefect>>,
    pub(crate) access_changes: watch::Sender<u64>,
    /// The id of each router whose registration was replaced; `None` after a snapshot.
    pub(crate) registrations: broadcast::Sender<Option<RouterId>>,
    /// The id of each router whose registration was deleted.
    pub(crate) forgotten: broadcast::Sender<RouterId>,
    /// The newest changes of members and feature level, in order: at most [`CHANGES_KEPT_MAX`].
    pub(crate) changes: watch::Sender<VecDeque<StateChange>>,
    /// How many members the newest membership entry removed; 0 after a snapshot, which does not show single entries.
    removed_at_once: AtomicUsize,
    snapshot: RwLock<Option<(Meta, SnapshotFile)>>,
    pub(crate) hasher: StateHasher,
    pub(crate) skipped_snapshots: AtomicU64,
    pub(crate) latency: Latency,
}

impl AppliedState {
    /// Reads the applied state. `f` must be quick: the state machine waits for it.
    pub fn read<T>(&self, f: impl FnOnce(&ClusterState) -> T) -> T {
        f(&self.state.read())
    }

    /// A copy that shares the records of routers. Bans and tokens are copied, which can take tens of milliseconds.
    fn copy(&self) -> ClusterState {
        off_worker(|| self.read(ClusterState::clone))
    }

    /// Returns a function that tells which entry was applied last.
    fn position(self: &Arc<Self>) -> impl Fn() -> Option<LogPosition> + use<> {
        let applied = self.clone();
        move || applied.read(|state| state.applied)
    }

    pub(crate) fn member(&self, id: ControllerId) -> Option<Member> {
        self.read(|state| state.membership.as_ref()?.membership.member(id).cloned())
    }

    pub(crate) fn voters(&self) -> BTreeSet<ControllerId> {
        let voters = self.read(|state| Some(state.membership.as_ref()?.membership.voters()));
        voters.unwrap_or_default()
    }

    fn notify_registrations(&self, change: &Change, outcome: &Outcome) {
        let (Change::Register(routers), Outcome::Registered(outcomes)) = (change, outcome) else {
            return;
        };
        for (registration, outcome) in routers.iter().zip(outcomes) {
            if *outcome == Ok(RegistrationEffect::Updated) {
                // There may be no subscriber.
                let _ = self.registrations.send(Some(registration.router.clone()));
            }
        }
    }

    fn notify_forgotten(&self, change: &Change, before: &ClusterState) {
        if let Change::Forget(router) = change
            && before.routers.contains(router)
        {
            // There may be no subscriber.
            let _ = self.forgotten.send(router.clone());
        }
    }

    fn notify_access_change(&self) {
        self.access_changes.send_modify(|changes| *changes += 1);
    }

    fn keep_changes(&self, new: Vec<StateChange>) {
        if !new.is_empty() {
            self.changes.send_modify(|changes| {
                changes.extend(new);
                let excess = changes.len().saturating_sub(CHANGES_KEPT_MAX);
                changes.drain(..excess);
            });
        }
    }

    fn change<T>(&self, f: impl FnOnce(&mut ClusterState) -> T) -> T {
        f(&mut self.state.write())
    }

    /// Derives the list and publishes it. An invalid or unknown list leaves the previous one in place.
    fn publish(&self) {
        let (position, derived) = self.read(|state| (state.applied, state.list()));
        let removed = self.removed_at_once.load(Ordering::Relaxed);
        match derived.and_then(|list| {
            if removed > 1 {
                Err(Defect::RetiresSeveral { count: removed })
            } else {
                Ok(list)
            }
        }) {
            Ok(known @ ListState::Known(_)) => {
                self.lists.send_if_modified(|published| {
                    let changed = **published != known;
                    if changed {
                        *published = Arc::new(known);
                    }
                    changed
                });
            }
            Ok(ListState::Unknown) => {}
            Err(defect) => {
                tracing::error!(
                    reason = defect.code(), error = %defect,
                    "the applied membership gives no valid controller list: the previous list stays published; \
                     correct it with `pilothouse cluster set-address` or `remove`"
                );
                self.defects.send_replace(Some(ListDefect { position, defect }));
            }
        }
    }

    fn newest_snapshot(&self) -> Option<(Meta, SnapshotFile)> {
        self.snapshot.read().clone()
    }

    fn keep_snapshot(&self, meta: Meta, file: SnapshotFile) {
        let mut newest = self.snapshot.write();
        if newest
            .as_ref()
            .is_none_or(|(_, newest)| newest.position() <= file.position())
        {
            *newest = Some((meta, file));
        }
    }
}

#[derive(Debug)]
pub struct StateMachine {
    applied: Arc<AppliedState>,
    snapshots: SnapshotFiles,
    durable: watch::Receiver<Durable>,
    disk_full_retry_interval: Duration,
    io_mode: IoMode,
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
        let newest = match snapshots.newest() {
            Some(file) => Some((snapshot::meta(&file)?, snapshot::read(&file)?, file)),
            None => None,
        };
        let (snapshot, state) = match newest {
            Some((meta, state, file)) => (Some((meta, file)), state),
            None => (None, ClusterState::default()),
        };
        let applied = Arc::new(AppliedState {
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
        applied.publish();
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

    /// Applies one entry. Returns its outcome, and whether the controller list may have changed.
    fn apply_entry(&self, entry: Entry) -> (Outcome, bool) {
        let position = codec::position(&entry.log_id);
        let (changes_access, announces) = match &entry.payload {
            EntryPayload::Blank => (false, false),
            EntryPayload::Membership(_) => (true, false),
            EntryPayload::Normal(command) => {
                let changes_access = matches!(
                    command.change,
                    Change::Ban(_) | Change::Allow(_) | Change::BanAdmin { .. } | Change::RedeemToken(_)
                );
                (changes_access, matches!(command.change, Change::Announce(_)))
            }
        };
        let (applied, changes) = self.applied.change(|state| match entry.payload {
            EntryPayload::Blank => {
                state.apply_blank(position);
                ((Outcome::Done, false), Vec::new())
            }
            EntryPayload::Membership(membership) => {
                let next = codec::membership_from_raft(&membership);
                let now = state.membership.as_ref().map(|now| &now.membership);
                let removed = now.map_or(0, |now| now.removed_by(&next));
                self.applied.removed_at_once.store(removed, Ordering::Relaxed);
                let changes = now.map_or_else(Vec::new, |now| member_changes(now, &next, position.index));
                state.apply_membership(position, next);
                ((Outcome::Done, true), changes)
            }
            EntryPayload::Normal(command) => {
                let (identity, level) = (state.identity, state.level);
                self.applied.notify_forgotten(&command.change, state);
                let outcome = state.apply(position, &command);
                self.applied.notify_registrations(&command.change, &outcome);
                let raised = state
                    .level
                    .filter(|_| level.is_some() && state.level != level)
                    .map(Changed::Level);
                let changes = raised
                    .map(|what| StateChange {
                        index: position.index,
                        what,
                    })
                    .into_iter()
                    .collect();
                ((outcome, state.identity != identity), changes)
            }
        });
        self.applied.keep_changes(changes);
        if changes_access {
            self.applied.notify_access_change();
        }
        if announces {
            // No entry is applied concurrently, so this is the state right after the announcement.
            self.applied
                .hasher
                .hash(self.io_mode, self.applied.copy(), self.applied.position());
        }
        applied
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

/// Reports a snapshot that cannot be written, read or decoded, which ends the process.
fn raised(on_fatal: &OnFatal, error: snapshot::Error) -> io::Error {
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
            let (outcome, list_may_change) = self.apply_entry(entry);
            self.applied.latency.record(began.elapsed());
            if list_may_change {
                self.until_durable(index).await?;
                self.applied.publish();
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
        SnapshotBuilder::new(self, false)
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        // With `force`, openraft waits for the snapshot; otherwise it can wait for disk space.
        Some(SnapshotBuilder::new(self, !force))
    }

    async fn install_snapshot(&mut self, meta: &Meta, file: SnapshotFile) -> Result<(), io::Error> {
        let (snapshots, expected) = (self.snapshots.clone(), meta.last_log_id.as_ref().map(codec::position));
        let install = move || {
            let state = snapshot::read(&file)?;
            if state.applied != expected {
                let path = file.path().to_path_buf();
                return Err(snapshot::Error::Inconsistent {
                    path,
                    stated: expected,
                    contained: state.applied,
                });
            }
            Ok((state, snapshots.install(&file)?))
        };
        let installed = run_blocking(self.io_mode, install).await?;
        let (state, file) = installed.map_err(|error| raised(&self.on_fatal, error))?;
        let earlier = self.applied.change(|current| std::mem::replace(current, state));
        self.applied.removed_at_once.store(0, Ordering::Relaxed);
        self.applied.notify_access_change();
        let _ = self.applied.registrations.send(None);
        self.applied.keep_snapshot(meta.clone(), file);
        self.applied.publish();
        // Dropping a million records takes a moment: not while the state is locked, nor on a thread of Raft's runtime.
        let dropped = move || {
            drop(earlier);
            Ok(())
        };
        run_blocking(self.io_mode, dropped).await?.map_err(io::Error::from)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        let newest = self.applied.newest_snapshot();
        Ok(newest.map(|(meta, snapshot)| SnapshotOf::<TypeConfig, _> { meta, snapshot }))
    }
}

#[cfg(test)]
pub(crate) mod tests;
