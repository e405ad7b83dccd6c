//! Sends the applied state as a snapshot file to operators, who keep it elsewhere.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::cluster::leader::Leader;
use crate::transport::tasks::Tasks;
use pilothouse_proto::admin::{SaveSnapshotRequest, SnapshotPiece};
use pilothouse_rpc::errors::AdminError;

mod copies;
mod scheduled;

pub(crate) use scheduled::follow;

use copies::{Copies, RESUME_WITHIN, Reader};

/// Longest wait until this controller has applied what the leader had applied when asked.
const CURRENT_WITHIN: Duration = Duration::from_secs(10);
/// Shortest time between two pieces of 1 MiB. A state of a million routers takes half a minute, and writes hardly slow
/// down meanwhile.
const PIECE_EVERY: Duration = Duration::from_millis(250);
/// Pieces of 1 MiB that are buffered for a slow client.
const PIECES_MAX: usize = 2;

/// The pieces of a snapshot that an operator saves.
type Pieces = mpsc::Receiver<Result<SnapshotPiece, AdminError>>;

/// Sends snapshots to operators. Clones share the copies.
#[derive(Clone)]
pub(crate) struct Snapshots {
    leader: Leader,
    copies: Arc<Copies>,
    tasks: Tasks,
}

impl Snapshots {
    pub(crate) fn new(leader: Leader, tasks: Tasks) -> Self {
        Self {
            leader,
            copies: Arc::default(),
            tasks,
        }
    }

    /// Sends a snapshot of the state that the whole cluster has agreed on, or with `stale` of the state that is applied
    /// here. If the request names a copy, the snapshot continues from its offset.
    pub(crate) async fn send(&self, request: SaveSnapshotRequest) -> Result<Pieces, AdminError> {
        if self.leader.node().me().cluster.is_none() {
            return Err(AdminError::NotMember);
        }
        let reader = if request.copy.is_empty() {
            self.copy(request.stale).await?
        } else {
            self.copies.resume(&request.copy)?
        };
        let (to, pieces) = mpsc::channel(PIECES_MAX);
        let copies = self.copies.clone();
        self.tasks.follow("snapshot for an operator", async move {
            send(&reader, request.offset, to).await;
            // The copy is kept after the last piece, too: that piece may be lost with the connection, and the client
            // returns for it.
            copies.rest(&reader);
            tokio::time::sleep(RESUME_WITHIN).await;
            copies.remove(&reader);
        });
        Ok(pieces)
    }

    async fn copy(&self, stale: bool) -> Result<Reader, AdminError> {
        let place = self.copies.reserve()?;
        if !stale {
            self.leader.catch_up(CURRENT_WITHIN).await?;
        }
        Ok(self
            .copies
            .begin(place, self.leader.node().copy_of_state().await.map_err(failed)?))
    }
}

/// Sends everything from an offset on, unless the client disconnects.
async fn send(reader: &Reader, offset: u64, to: mpsc::Sender<Result<SnapshotPiece, AdminError>>) {
    let (mut sent, total_bytes) = (offset, reader.copy.length_bytes());
    let mut turn = tokio::time::interval(PIECE_EVERY);
    turn.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while sent < total_bytes {
        turn.tick().await;
        let piece = reader.copy.read(sent).await.map_err(failed);
        let piece = piece.map(|content| SnapshotPiece {
            content: content.to_vec(),
            total_bytes,
            copy: reader.name.to_vec(),
        });
        sent += piece.as_ref().map_or(total_bytes, |piece| piece.content.len() as u64);
        if to.send(piece).await.is_err() {
            return;
        }
    }
}

fn failed(why: impl std::fmt::Display) -> AdminError {
    AdminError::StepFailed {
        step: "the snapshot".to_owned(),
        reason: why.to_string(),
    }
}
