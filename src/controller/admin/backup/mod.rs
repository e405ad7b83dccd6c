//! Sends the applied state as a snapshot file to operators, who keep it elsewhere.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::balancing::checker::Checker;
use crate::cluster::leader::Leader;
use crate::transport::tasks::Tasks;
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::admin::{SaveSnapshotRequest, SnapshotPiece};
use pilothouse_proto::store;
use pilothouse_raft::Node;
use pilothouse_rpc::errors::AdminError;

mod copies;
pub(crate) mod files;
mod retention;
mod scheduled;
mod sending;
mod writing;

pub(crate) use scheduled::save_on_schedule;

use copies::{Copies, RESUME_WITHIN, Reader};

/// The longest wait until this controller has applied everything that the leader had applied at the time of the
/// request.
const CURRENT_WITHIN: Duration = Duration::from_secs(10);
/// The pause before a piece of 1 MiB while the cluster is writing. At this pace, a state of a million routers takes half
/// a minute, and writes hardly slow down meanwhile.
const PAUSE: Duration = Duration::from_millis(250);
/// A pause is due once the log has grown by this many entries since the last pause began. So occasional writes cost
/// little time, and an idle cluster sends at full speed.
const ENTRIES_PER_PAUSE: u64 = 10;
/// Pieces of 1 MiB that are buffered for a slow client.
const PIECES_MAX: usize = 2;

/// The pieces of a snapshot that an operator saves.
type Pieces = mpsc::Receiver<Result<SnapshotPiece, AdminError>>;

/// Sends snapshots to operators. Its clones share the temporary copies of the state.
#[derive(Clone)]
pub(crate) struct Snapshots {
    leader: Leader,
    checker: Arc<Checker>,
    copies: Arc<Copies>,
    tasks: Tasks,
}

impl Snapshots {
    pub(crate) fn new(leader: Leader, checker: Arc<Checker>, tasks: Tasks) -> Self {
        Self {
            leader,
            checker,
            copies: Arc::default(),
            tasks,
        }
    }

    /// Sends a snapshot of the state that the whole cluster has agreed on. With `stale`, it sends the state that is
    /// applied here. If the request names an earlier copy, the snapshot continues from the request's offset.
    pub(crate) async fn send(&self, request: SaveSnapshotRequest) -> Result<Pieces, AdminError> {
        if self.leader.node().me().cluster.is_none() {
            return Err(AdminError::NotMember);
        }
        let pace = Pace(self.leader.node().read(ClusterState::applied_index));
        let reader = if request.copy.is_empty() {
            self.copy_state(request.stale).await?
        } else {
            self.copies.resume(&request.copy)?
        };
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        let copies = self.copies.clone();
        let node = self.leader.node().clone();
        self.tasks.spawn_until_stop("snapshot for an operator", async move {
            send_pieces(&node, pace, &reader, request.offset, sender).await;
            // The copy is kept even after the last piece, because that piece may be lost with the connection. The
            // client then returns for it.
            copies.mark_idle(&reader);
            tokio::time::sleep(RESUME_WITHIN).await;
            copies.remove(&reader);
        });
        Ok(pieces)
    }

    async fn copy_state(&self, stale: bool) -> Result<Reader, AdminError> {
        let place = self.copies.reserve()?;
        if !stale {
            self.leader.catch_up(CURRENT_WITHIN).await?;
        }
        let copy = self.leader.node().copy_of_state(self.kinds()).await;
        let copy = copy.map_err(snapshot_failed)?;
        Ok(self.copies.begin(place, copy))
    }

    /// Which services have a primary. The log does not have that for a service from a file.
    fn kinds(&self) -> store::Primaries {
        self.checker.kinds_for_backup(self.leader.node())
    }
}

/// The applied index at the last pause, or else at the request.
struct Pace(u64);

impl Pace {
    const fn take_pause(&mut self, applied: u64) -> bool {
        let is_due = applied >= self.0 + ENTRIES_PER_PAUSE;
        if is_due {
            self.0 = applied;
        }
        is_due
    }
}

/// Sends the copy from `offset` on. It stops early if the client disconnects, or if the copy cannot be read.
async fn send_pieces(
    node: &Node,
    mut pace: Pace,
    reader: &Reader,
    mut offset: u64,
    sender: mpsc::Sender<Result<SnapshotPiece, AdminError>>,
) {
    let total_bytes = reader.copy.length_bytes();
    while offset < total_bytes {
        if pace.take_pause(node.read(ClusterState::applied_index)) {
            tokio::time::sleep(PAUSE).await;
        }
        let content = match reader.copy.read(offset).await {
            Ok(content) => content,
            Err(error) => {
                // The client may be gone.
                let _ = sender.send(Err(snapshot_failed(error))).await;
                return;
            }
        };
        offset += content.len() as u64;
        let piece = SnapshotPiece {
            content: content.to_vec(),
            total_bytes,
            copy: reader.name.to_vec(),
        };
        drop(content);
        if sender.send(Ok(piece)).await.is_err() {
            return;
        }
    }
}

fn snapshot_failed(why: impl std::fmt::Display) -> AdminError {
    AdminError::StepFailed {
        step: "the snapshot".to_owned(),
        reason: why.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_once_for_every_ten_entries_and_never_in_an_idle_cluster() {
        let mut pace = Pace(100);
        let pauses = [100, 100, 109, 110, 119, 500, 900, 900].map(|applied| pace.take_pause(applied));
        assert_eq!(pauses, [false, false, false, true, false, true, true, false]);
    }
}
