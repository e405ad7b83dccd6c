//! The applied state, which the state machine shares with its readers. The controller list is derived and published
//! here, and subscribers are notified of each change.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::RwLock;
use tokio::sync::{broadcast, watch};

use super::super::digest::StateHasher;
use super::super::snapshot::Meta;
use crate::log::threads::off_worker;
use pilothouse_domain::command::{Change, Outcome, RegistrationEffect};
use pilothouse_domain::controller_list::{Defect, ListState};
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::registry::RouterJournal;
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_domain::state_change::{CHANGES_KEPT_MAX, StateChange};
use pilothouse_ops::Latency;
use pilothouse_storage::SnapshotFile;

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
    pub(super) state: RwLock<ClusterState>,
    /// It changes only while `state` is locked for writing, so that a reader of both sees one moment.
    pub(super) journal: RwLock<RouterJournal>,
    /// [`RouterJournal::newest`].
    pub(crate) router_changes: watch::Sender<u64>,
    pub(crate) lists: watch::Sender<Arc<ListState>>,
    /// The last applied membership that gave no valid list. A later valid list does not clear it.
    pub(crate) defects: watch::Sender<Option<ListDefect>>,
    /// Rises with each entry or snapshot that may have changed which clients have access.
    pub(crate) access_changes: watch::Sender<u64>,
    /// The id of each router whose registration was replaced; `None` after a snapshot.
    pub(crate) registrations: broadcast::Sender<Option<RouterId>>,
    /// The id of each router whose registration was deleted.
    pub(crate) forgotten: broadcast::Sender<RouterId>,
    /// The newest changes of members and feature level, in order: at most [`CHANGES_KEPT_MAX`].
    pub(crate) changes: watch::Sender<VecDeque<StateChange>>,
    /// How many members the newest membership entry removed; 0 after a snapshot, which does not show single entries.
    pub(super) removed_at_once: AtomicUsize,
    /// The newest snapshot; `None` before the first.
    pub(super) snapshot: RwLock<Option<(Meta, SnapshotFile)>>,
    pub(crate) hasher: StateHasher,
    /// How many attempts to write a snapshot have failed for lack of disk space or file descriptors.
    pub(crate) skipped_snapshots: AtomicU64,
    /// Time that the state machine needs for one entry.
    pub(crate) latency: Latency,
}

impl AppliedState {
    /// Reads the applied state. `f` must be quick: the state machine waits for it.
    pub fn read<T>(&self, f: impl FnOnce(&ClusterState) -> T) -> T {
        f(&self.state.read())
    }

    pub(crate) fn read_with_journal<T>(&self, f: impl FnOnce(&ClusterState, &RouterJournal) -> T) -> T {
        self.read(|state| f(state, &self.journal.read()))
    }

    pub(super) fn notify_router_changes(&self) {
        let newest = self.journal.read().newest();
        self.router_changes
            .send_if_modified(|known| std::mem::replace(known, newest) != newest);
    }

    /// A copy that shares the records of routers. Bans and tokens are copied, which can take tens of milliseconds.
    pub(super) fn copy(&self) -> ClusterState {
        off_worker(|| self.read(ClusterState::clone))
    }

    /// Returns a function that gives the position of the last applied entry.
    pub(super) fn position(self: &Arc<Self>) -> impl Fn() -> Option<LogPosition> + use<> {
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

    /// Notifies subscribers of each router whose earlier registration this change has replaced.
    pub(super) fn notify_registrations(&self, change: &Change, outcome: &Outcome) {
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

    /// Notifies subscribers if this change deletes a router's registration. `before` is the state before the change.
    pub(super) fn notify_forgotten(&self, change: &Change, before: &ClusterState) {
        if let Change::Forget(router) = change
            && before.routers.contains(router)
        {
            // There may be no subscriber.
            let _ = self.forgotten.send(router.clone());
        }
    }

    pub(super) fn notify_access_change(&self) {
        self.access_changes.send_modify(|changes| *changes += 1);
    }

    pub(super) fn keep_changes(&self, new: Vec<StateChange>) {
        if !new.is_empty() {
            self.changes.send_modify(|changes| {
                changes.extend(new);
                let excess = changes.len().saturating_sub(CHANGES_KEPT_MAX);
                changes.drain(..excess);
            });
        }
    }

    pub(super) fn modify<T>(&self, f: impl FnOnce(&mut ClusterState) -> T) -> T {
        f(&mut self.state.write())
    }

    /// Derives the list and publishes it. An invalid or unknown list leaves the previous one in place.
    pub(super) fn publish_list(&self) {
        let (position, mut derived) = self.read(|state| (state.applied, state.list()));
        // An operator's request removes at most one controller. So an entry that removes several counts as a defect,
        // even if its list is valid.
        let removed = self.removed_at_once.load(Ordering::Relaxed);
        if removed > 1 && derived.is_ok() {
            derived = Err(Defect::RetiresSeveral { count: removed });
        }
        match derived {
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

    pub(super) fn newest_snapshot(&self) -> Option<(Meta, SnapshotFile)> {
        self.snapshot.read().clone()
    }

    /// Makes this the newest snapshot, unless a later one is known already.
    pub(super) fn keep_snapshot(&self, meta: Meta, file: SnapshotFile) {
        let mut newest = self.snapshot.write();
        if newest
            .as_ref()
            .is_none_or(|(_, newest)| newest.position() <= file.position())
        {
            *newest = Some((meta, file));
        }
    }
}
