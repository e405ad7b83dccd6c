//! Hashes of the applied state, which reveal replicas that have diverged.
//!
//! Every controller hashes its state when it applies an announcement. All builds can read that entry, so the hashes
//! belong to the same log positions even while versions are mixed. A controller keeps each such *state hash* with its
//! log position. Hashing runs beside the state machine, on a copy that shares its records.
//!
//! Terms: announcement in `domain/replicated/state/builds.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use crate::codec::encode_snapshot;
use crate::log::pace;
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_domain::state_digest::{Checkpoints, HashAtIndex, StateHash};
use pilothouse_storage::IoMode;

/// The version of the hashed bytes, which are the records of a snapshot. It must change whenever their encoding
/// changes. Hashes of different schemes are not compared.
pub const STATE_HASH_SCHEME: u32 = 1;
/// The most states that are hashed at the same time. Of the announcements beyond this limit, only the newest gets a
/// hash.
const HASHING_MAX: usize = 2;

pub fn hash(state: &ClusterState) -> StateHash {
    hash_in_steps(state, || ())
}

fn hash_in_steps(state: &ClusterState, mut after_step: impl FnMut()) -> StateHash {
    let mut hash = Sha256::new();
    for record in encode_snapshot(state) {
        hash.update(record);
        after_step();
    }
    StateHash {
        scheme: STATE_HASH_SCHEME,
        sha256: hash.finalize().into(),
    }
}

/// Hashes states in the background, and keeps the newest hashes.
#[derive(Debug, Clone, Default)]
pub(crate) struct StateHasher(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    checkpoints: watch::Sender<Checkpoints>,
    /// The number of permits that are taken. Each job that hashes holds one.
    running: AtomicUsize,
    /// The newest state that found no free permit. A controller that catches up applies many announcements at once, and
    /// the leader may no longer have the hashes of the older ones.
    waiting: Mutex<Option<ClusterState>>,
}

impl Shared {
    /// Hashes `state`, and publishes the checkpoint. `applied` returns the state machine's current position.
    fn keep_hash(&self, state: &ClusterState, applied: impl Fn() -> Option<LogPosition>) {
        let Some(position) = state.applied else { return };
        // The hash pauses while the result of `writes` keeps changing. While all permits are taken, that result stays
        // `None`, so the hash runs without pauses. The next announcement then gets a permit sooner.
        let writes = || (self.running.load(Ordering::Relaxed) < HASHING_MAX).then(&applied);
        let checkpoint = HashAtIndex {
            position,
            hash: hash_in_steps(state, pace::pause_while_busy(writes, pace::HASH_PACED_MAX)),
        };
        self.checkpoints.send_modify(|kept| kept.keep(checkpoint));
    }
}

impl StateHasher {
    pub(crate) fn checkpoints(&self) -> watch::Receiver<Checkpoints> {
        self.0.checkpoints.subscribe()
    }

    /// Hashes `state`, and pauses while `applied` advances. If [`HASHING_MAX`] states are being hashed already, the state
    /// waits, and replaces the state that was waiting before.
    pub(crate) fn hash(
        &self,
        io_mode: IoMode,
        mut state: ClusterState,
        applied: impl Fn() -> Option<LogPosition> + Send + 'static,
    ) {
        let mut waiting = self.0.waiting.lock();
        let Some(permit) = self.try_take_permit() else {
            *waiting = Some(state);
            return;
        };
        *waiting = None;
        drop(waiting);
        let shared = self.0.clone();
        let job = move || {
            loop {
                shared.keep_hash(&state, &applied);
                let mut waiting = shared.waiting.lock();
                let Some(next) = waiting.take() else {
                    // The permit is returned under the lock, so that no state waits for a job that has ended.
                    drop(permit);
                    return;
                };
                drop(waiting);
                state = next;
            }
        };
        match io_mode {
            IoMode::Inline => job(),
            // The job is not awaited. After a failure the hash is missing, which operators can see.
            IoMode::Threads => drop(tokio::task::spawn_blocking(job)),
        }
    }

    /// Takes a permit; `None` if all are taken. The surplus `Permit` is then dropped, which corrects the count.
    fn try_take_permit(&self) -> Option<Permit> {
        let running = self.0.running.fetch_add(1, Ordering::Relaxed);
        let permit = Permit(self.0.clone());
        (running < HASHING_MAX).then_some(permit)
    }
}

struct Permit(Arc<Shared>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(index: u64) -> ClusterState {
        ClusterState {
            applied: Some(LogPosition { term: 1, index }),
            ..ClusterState::default()
        }
    }

    #[test]
    fn a_hash_is_kept_with_its_log_position() {
        let hasher = StateHasher::default();
        hasher.hash(IoMode::Inline, state(7), || None);
        hasher.hash(IoMode::Inline, state(9), || None);
        let kept: Vec<_> = hasher.checkpoints().borrow().since(None).copied().collect();
        assert_eq!(kept.iter().map(|kept| kept.position.index).collect::<Vec<_>>(), [7, 9]);
        assert_eq!(kept[0].hash, hash(&state(7)));
        assert_ne!(kept[0].hash, kept[1].hash, "the position is part of the state");
    }

    #[test]
    fn a_long_hash_watches_the_applied_entries() {
        let (hasher, looks, mut large) = (StateHasher::default(), Arc::new(AtomicUsize::new(0)), state(7));
        large
            .banned
            .extend((0..50_000).map(|number| format!("edge-{number}").parse().unwrap()));
        let counted = looks.clone();
        let applied = move || {
            counted.fetch_add(1, Ordering::Relaxed);
            None
        };
        hasher.hash(IoMode::Inline, large, applied);
        assert!(looks.load(Ordering::Relaxed) > 1);
    }

    #[test]
    fn a_hash_with_the_last_permit_ignores_the_applied_entries() {
        let hasher = StateHasher::default();
        let _others: Vec<_> = (1..HASHING_MAX).map(|_| hasher.try_take_permit().unwrap()).collect();
        hasher.hash(IoMode::Inline, state(7), || unreachable!("it would pause for them"));
        assert_eq!(hasher.checkpoints().borrow().since(None).count(), 1);
    }

    #[test]
    fn at_most_two_states_are_hashed_concurrently() {
        let hasher = StateHasher::default();
        let permits: Vec<_> = (0..HASHING_MAX).map(|_| hasher.try_take_permit().unwrap()).collect();
        hasher.hash(IoMode::Inline, state(6), || None);
        assert_eq!(hasher.checkpoints().borrow().since(None).count(), 0);
        drop(permits);
        hasher.hash(IoMode::Inline, state(7), || None);
        assert_eq!(hasher.checkpoints().borrow().since(None).count(), 1);
    }

    #[test]
    fn the_newest_state_of_a_burst_is_hashed() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let _entered = runtime.enter();
        // The only thread is busy during the burst, and then runs its jobs in order.
        let (release, released) = tokio::sync::oneshot::channel();
        runtime.spawn_blocking(move || released.blocking_recv());
        let hasher = StateHasher::default();
        for index in 1..=5 {
            hasher.hash(IoMode::Threads, state(index), || None);
        }
        release.send(()).unwrap();
        runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();

        let checkpoints = hasher.checkpoints().borrow().clone();
        let indexes: Vec<_> = checkpoints.since(None).map(|kept| kept.position.index).collect();
        assert_eq!(indexes, [1, 2, 5]);
    }
}
