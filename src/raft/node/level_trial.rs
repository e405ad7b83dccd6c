//! What a node does before the feature level is raised. It asks for the builds of the members, compares hashes of the
//! state at one log position, and tries whether this build can write and read the state at the new level.
//!
//! A controller takes a state hash when it applies an announcement.
//!
//! Terms: feature level in `guide/concepts.md`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};

use super::{NOT_YET, Node};
use crate::errors::ProposeError;
use crate::network::discovery;
use crate::state::snapshot;
use crate::state::snapshot::LevelRoundTrip;
use pilothouse_domain::command::Change;
use pilothouse_domain::feature::{Announcement, FeatureLevel};
use pilothouse_domain::membership::Member;
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_domain::state_digest::{Checkpoints, HashAtIndex};

/// The longest wait for a hash after its announcement. A million routers take about a second, without the pauses for
/// writes.
pub const STATE_HASH_TIMEOUT: Duration = Duration::from_secs(10).saturating_add(crate::log::pace::HASH_PACED_MAX);

impl Node {
    /// The announcement of this controller's build; `None` while the controller has no id.
    pub fn announcement(&self) -> Option<Announcement> {
        self.me().id.map(|me| self.record().announcement(me))
    }

    /// Asks a member for its build. `None` if it does not respond, or another controller does.
    pub async fn build_of(&self, member: &Member) -> Option<Announcement> {
        let record = discovery::identify_any(self.dialer(), member.id, &member.peer)
            .await
            .ok()?;
        let same = record.incarnation == member.incarnation && record.id == Some(member.id);
        same.then(|| record.announcement(member.id))
    }

    /// The newest hashes of the applied state.
    pub fn checkpoints(&self) -> watch::Receiver<Checkpoints> {
        self.inner.applied.hasher.checkpoints()
    }

    /// As leader, has all controllers hash their state at the same log position, by announcing this controller's build
    /// again. Returns the position.
    pub async fn take_checkpoint(&self) -> Result<LogPosition, ProposeError> {
        let id = self.me().id.ok_or(ProposeError::NotRunning { reason: NOT_YET })?;
        let own = self.record().announcement_at(id, self.read(|state| state.level));
        Ok(self.propose(Change::Announce(own)).await?.0)
    }

    /// Waits for this controller's hash at a log position; `None` after [`STATE_HASH_TIMEOUT`].
    pub async fn checkpoint_at(&self, position: LogPosition) -> Option<HashAtIndex> {
        let mut checkpoints = self.checkpoints();
        let taken = checkpoints.wait_for(|kept| kept.at(position).is_some());
        let taken = tokio::time::timeout(STATE_HASH_TIMEOUT, taken).await.ok()?.ok()?;
        taken.at(position).copied()
    }

    /// Writes a copy of the applied state at a feature level, and reads it back. Fails if this controller could not
    /// continue at that level, or if the trial is not possible now: the disk has no space for the copy, or another one
    /// is running.
    pub async fn try_level(&self, level: FeatureLevel) -> Result<LevelRoundTrip, snapshot::Error> {
        let files = self.inner.directory.snapshots();
        run_trial(
            &self.inner.trials,
            || self.read(ClusterState::clone),
            move |state| snapshot::try_level(&files, &state, level),
        )
        .await
    }
}

/// Runs a trial with a copy of the state. Fails if there is no free permit.
async fn run_trial<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    state: impl FnOnce() -> ClusterState,
    trial: impl FnOnce(ClusterState) -> Result<T, snapshot::Error> + Send + 'static,
) -> Result<T, snapshot::Error> {
    let permit = Arc::clone(permits)
        .try_acquire_owned()
        .map_err(|_| snapshot::Error::Busy)?;
    let state = state();
    let trial = tokio::task::spawn_blocking(move || {
        // Held by the blocking task, which continues if the caller is cancelled.
        let _permit = permit;
        trial(state)
    });
    trial
        .await
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;
    use crate::node::inner::TRIALS_MAX;

    #[tokio::test]
    async fn a_trial_keeps_its_permit_when_the_caller_is_cancelled() {
        let permits = Arc::new(Semaphore::new(TRIALS_MAX));
        let ((begin, begins), (end, ends)) = (sync_channel::<()>(0), sync_channel::<()>(0));
        let trial = move |_| Ok(begin.send(()).is_ok() && ends.recv().is_ok());
        let waiting = run_trial(&permits, ClusterState::default, trial);
        {
            let mut waiting = std::pin::pin!(waiting);
            assert!(futures::poll!(&mut waiting).is_pending());
        }
        begins.recv().unwrap();
        let busy = run_trial(&permits, || unreachable!("the state is not even copied"), |_| Ok(()))
            .await
            .unwrap_err();
        assert!(matches!(busy, snapshot::Error::Busy), "{busy}");
        end.send(()).unwrap();
        let free = tokio::time::timeout(Duration::from_secs(10), permits.acquire())
            .await
            .unwrap()
            .unwrap();
        drop(free);
        run_trial(&permits, ClusterState::default, |_| Ok(())).await.unwrap();
    }
}
