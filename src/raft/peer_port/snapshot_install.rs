//! Verifies and installs a snapshot that has arrived completely.

use openraft::raft::SnapshotResponse;
use tonic::Status;

use crate::codec;
use crate::log::bounds;
use crate::network::convert::MalformedMessage;
use crate::network::internal;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::state::snapshot;
use crate::state::snapshot::RaftSnapshot;
use crate::types::{TypeConfig, Vote};
use pilothouse_domain::state::LogPosition;
use pilothouse_storage::SnapshotReceiver;

/// Verifies a completely received snapshot, and installs it. `vote` is that of the sender. If the current leader has
/// sent a snapshot that only a newer build can read, this also reports a fatal error, which ends the process.
pub(crate) async fn install(
    node: Node,
    raft: RaftHandle,
    vote: Vote,
    receiver: SnapshotReceiver,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    let opened = tokio::task::spawn_blocking(move || open(receiver))
        .await
        .map_err(internal)?;
    let snapshot = opened.map_err(|error| {
        if error.needs_newer_build() {
            node.report_outdated(&vote, error.to_string());
        }
        internal(error)
    })?;
    let position = snapshot.snapshot.position();
    if position.term > vote.leader_id.term {
        return Err(Status::invalid_argument(
            "the snapshot is newer than the term of its leader",
        ));
    }
    check_snapshot(&node, &raft, position).await?;
    tracing::info!(index = position.index, "received a snapshot");
    raft.install_full_snapshot(vote, snapshot)
        .await
        .map_err(|fatal| Status::unavailable(fatal.to_string()))
}

/// Rejects a snapshot whose term or index is implausibly high, or that contradicts what is committed here. openraft
/// would end the process for such a contradiction.
async fn check_snapshot(node: &Node, raft: &RaftHandle, snapshot: LogPosition) -> Result<(), Status> {
    let committed = raft
        .with_raft_state(|state| state.local_committed().map(codec::position))
        .await;
    let committed = committed.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
    let bounds = node.inner.log.bounds();
    bounds.check_position(snapshot).map_err(MalformedMessage::from)?;
    bounds::check_snapshot(snapshot, committed).map_err(MalformedMessage::from)?;
    Ok(())
}

fn open(receiver: SnapshotReceiver) -> Result<RaftSnapshot, snapshot::Error> {
    let file = receiver.finish()?;
    let meta = snapshot::meta(&file)?;
    Ok(RaftSnapshot { meta, snapshot: file })
}
