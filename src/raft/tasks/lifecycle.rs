//! Starts Raft with the tasks beside it, and stops them.

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::Instant;

use super::identify_members::MemberChecks;
use super::{election, handover, leader_loop, log_retention, lost_storage};
use crate::errors::StartError;
use crate::network::client::Network;
use crate::network::peer_channel::LocalState;
use crate::network::peer_channel::{ChannelContext, ChannelPool};
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::node::status::{RaftRole, Status};
use pilothouse_domain::ids::ControllerId;
use pilothouse_storage::Assignment;

/// Shortest interval between two status updates, unless role, leader or membership change.
const STATUS_INTERVAL: Duration = Duration::from_millis(10);
/// How long a shutdown waits for Raft's tasks. The log is closed afterwards, within the time limit that both share.
pub const RAFT_STOP_MS_MAX: u64 = 1_500;

impl Node {
    /// Writes the assignment (cluster, epoch and this controller's id) to disk, and starts Raft. A repeated call
    /// changes nothing.
    ///
    /// The work runs in a separate task that continues if the caller is cancelled. Otherwise a directory could have an
    /// identity but no running Raft until the next start.
    pub(crate) async fn assign(&self, assignment: Assignment) -> Result<(), String> {
        let node = self.clone();
        let assigning = self.runtime().spawn(async move {
            let directory = node.inner.directory.clone();
            let assigned = node
                .runtime()
                .spawn_blocking(move || directory.assign(assignment))
                .await;
            assigned
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())?;
            node.start_raft().await.map_err(|error| error.to_string())
        });
        assigning.await.map_err(|error| error.to_string())?
    }

    /// Starts Raft on its runtime, unless it runs already or the node has shut down. The controller must have an id:
    /// without one, this drops the log and the state machine, and Raft cannot start later.
    pub(crate) async fn start_raft(&self) -> Result<(), StartError> {
        let inner = &self.inner;
        // `parts` holds the log and the state machine until the first call takes them. The lock is held until this
        // function returns, so that a concurrent start or shutdown waits.
        let mut parts = inner.parts.lock().await;
        let (Some((log, machine)), Some(id)) = (parts.take(), self.me().id) else {
            return Ok(());
        };
        let config = Arc::new(inner.settings.raft(id).validate().map_err(StartError::storage)?);
        let local = LocalState {
            applied: Arc::clone(&inner.applied),
            log: log.clone(),
            peers: Arc::clone(&inner.peers),
        };
        let context = ChannelContext {
            advertised: inner.settings.peer.clone(),
            timing: inner.settings.timing(),
            links: Arc::clone(&inner.links),
            clocks: Arc::clone(&inner.clocks),
        };
        let pool = Arc::new(ChannelPool::new(self.me(), inner.seams.clone(), local, context));
        let network = Network::new(Arc::clone(&pool));
        let start = async move { Raft::new(id.get(), config, network, log, machine).await };
        let started = self.runtime().spawn(start).await.map_err(|error| error.to_string());
        let raft = match started.and_then(|raft| raft.map_err(|error| error.to_string())) {
            Ok(raft) => raft,
            Err(reason) => {
                // Raft took the log with it: this process cannot retry, and must not continue without Raft.
                self.fail(format!("it did not start: {reason}"));
                return Err(StartError::storage(reason));
            }
        };
        let _ = inner.raft.set((raft.clone(), Arc::clone(&pool)));
        self.spawn_tasks(id, raft, pool);
        Ok(())
    }

    /// Starts the tasks that run beside Raft. A task gets the whole node only if it acts for the node, by publishing
    /// its status, proposing, standing for election, or transferring its leadership.
    fn spawn_tasks(&self, id: ControllerId, raft: RaftHandle, pool: Arc<ChannelPool>) {
        let inner = &self.inner;
        let applied = Arc::clone(&inner.applied);
        let retention = log_retention::run(
            id,
            raft.clone(),
            inner.directory.clone(),
            inner.log.clone(),
            Arc::clone(&inner.links),
            inner.status.subscribe(),
        );
        self.spawn("status", watch_status(self.clone(), raft.clone()));
        self.spawn("log retention", retention);
        self.spawn("leader loop", leader_loop::run(self.clone(), raft.clone()));
        self.spawn("election", election::run(self.clone(), raft.clone()));
        self.spawn("lost storage", lost_storage::run(self.clone(), raft.clone()));
        self.spawn("handover", handover::run(self.clone(), raft));
        let checks = MemberChecks {
            id,
            cluster: self.me().cluster.map(|(cluster, _)| cluster),
            links: Arc::clone(&inner.links),
            peers: Arc::clone(&inner.peers),
            applied,
            pool,
        };
        self.spawn("peer checks", checks.run());
    }

    /// Writes a snapshot if the state is small and has changed. If the log is damaged later, the state can be salvaged
    /// from that snapshot. The caller sets the deadline.
    pub async fn snapshot_if_small(&self) {
        let applied = self.read(|state| state.applied.map(|at| at.index));
        if let Ok(raft) = self.running()
            && log_retention::wants_snapshot(&self.inner.directory, applied)
            && Box::pin(raft.trigger().snapshot()).await.is_ok()
        {
            self.await_status(|now| now.snapshot.map(|at| at.index) >= applied)
                .await;
        }
    }

    /// Stops all tasks without waiting for them, like a crash. Acknowledged writes are on disk. The tasks keep the node
    /// alive, so a caller that drops it without [`Node::shutdown`] must call this.
    pub fn abort(&self) {
        self.inner.stop.cancel();
        if let Ok(raft) = self.running() {
            // If the runtime ends first, it drops this task.
            drop(self.runtime().spawn(async move { drop(raft.shutdown().await) }));
        }
    }

    /// Stops Raft and closes the log in order.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        // Waits for a start of Raft that is in progress.
        let parts = self.inner.parts.lock().await.take();
        drop(parts);
        if let Ok(raft) = self.running() {
            let ended = tokio::time::timeout(Duration::from_millis(RAFT_STOP_MS_MAX), raft.shutdown()).await;
            if ended.is_err() {
                tracing::warn!("Raft's tasks did not end within {RAFT_STOP_MS_MAX} ms");
            }
        }
        tracing::info!("stopping: Raft stopped");
        let directory = self.inner.directory.clone();
        match self.runtime().spawn_blocking(move || directory.close()).await {
            Ok(Ok(())) => tracing::info!("stopping: the log is flushed"),
            Ok(Err(_)) if self.lost_file().is_some() => tracing::error!("stopping: the log's files are lost"),
            Ok(Err(error)) => {
                tracing::error!(%error, "cannot close the log in order; nothing that was acknowledged is lost")
            }
            Err(error) => tracing::error!(%error, "cannot close the log in order"),
        }
        self.inner
            .status
            .send_modify(|status| Arc::make_mut(status).role = RaftRole::Stopped);
    }
}

/// Publishes the status, and reports when Raft stops although the node does not.
async fn watch_status(node: Node, raft: RaftHandle) {
    let inner = &node.inner;
    let mut metrics = raft.metrics();
    let mut leadership = raft.server_metrics();
    drop(raft);
    loop {
        let (status, ended) = {
            let now = metrics.borrow_and_update();
            (
                Status::new(&now, &inner.contact, &inner.links),
                now.running_state.as_ref().err().map(ToString::to_string),
            )
        };
        let term = status.term;
        let next = Instant::now() + STATUS_INTERVAL;
        inner.status.send_replace(Arc::new(status));
        inner
            .term
            .send_if_modified(|known| std::mem::replace(known, term) != term);
        if let Some(reason) = ended {
            return report_stop(&node, reason);
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() {
                return report_stop(&node, "Raft's core task panicked".to_owned());
            },
            () = inner.contact.next() => {}
        }
        // This pause limits the updates to one per `STATUS_INTERVAL`, and ends early if the role, the leader or the
        // membership changes. It comes only after a change, so that the timer does not wake an idle controller.
        let _ = tokio::time::timeout_at(next, leadership.changed()).await;
    }
}

/// Raft has stopped. That ends the process, unless the node is stopping anyway, or has lost its data directory.
fn report_stop(node: &Node, reason: String) {
    if node.lost_file().is_some() {
        node.inner.status.send_modify(|status| Arc::make_mut(status).withdraw());
    } else if !node.inner.stop.is_cancelled() {
        node.fail(reason);
    }
}
