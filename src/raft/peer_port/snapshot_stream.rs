//! Receives a snapshot as a stream of chunks, which is how builds before 0.3 send it. Newer builds send pieces, which
//! `snapshot_pieces` receives. Both modules pass the complete snapshot to `install`.

use crate::network::snapshot_stream::{CHUNK_MS_MAX, blocking, internal};
use std::convert::Infallible;
use std::time::Duration;

use openraft::raft::SnapshotResponse;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tonic::{Status, Streaming};

use crate::codec;
use crate::log::bounds;
use crate::network::convert::MalformedMessage;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::state::snapshot;
use crate::state::snapshot::RaftSnapshot;
use crate::types::{TypeConfig, Vote};
use pilothouse_domain::state::LogPosition;
use pilothouse_proto::peer::SnapshotChunk;
use pilothouse_storage::SnapshotReceiver;
use pilothouse_storage::snapshot_file::CHUNK_BYTES_MAX;

pub(crate) async fn next_chunk(chunks: &mut Streaming<SnapshotChunk>) -> Result<SnapshotChunk, Status> {
    match tokio::time::timeout(Duration::from_millis(CHUNK_MS_MAX), chunks.message()).await {
        Ok(Ok(Some(chunk))) => Ok(chunk),
        Ok(Ok(None)) => Err(Status::data_loss("the snapshot ended before its last chunk")),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded(format!("no chunk within {CHUNK_MS_MAX} ms"))),
    }
}

/// Receives, verifies and installs a snapshot. `newest` holds the number of the newest stream. A newer stream aborts
/// this one, because a lost connection can leave an old stream behind.
pub(crate) async fn receive(
    node: &Node,
    raft: &RaftHandle,
    newest: &watch::Sender<u64>,
    vote: Vote,
    first: SnapshotChunk,
    mut chunks: Streaming<SnapshotChunk>,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    let mut own_number = 0;
    newest.send_modify(|newest| {
        *newest += 1;
        own_number = *newest;
    });
    let superseded = async {
        let _ = newest.subscribe().wait_for(|newest| *newest != own_number).await;
    };
    let receive = async {
        let files = node.inner.directory.snapshots();
        let mut partial = PartialSnapshot::new(blocking(move || files.receive()).await?);
        let mut chunk = first;
        loop {
            let last = chunk.last;
            partial = partial.append(chunk).await?;
            if last {
                return Ok::<_, Status>(partial.receiver);
            }
            chunk = next_chunk(&mut chunks).await?;
        }
    };
    let receiver = tokio::select! {
        biased;
        () = superseded => return Err(Status::aborted("a newer transfer of a snapshot replaces this one")),
        received = receive => received?,
    };
    install(node.clone(), raft.clone(), vote, receiver).await
}

/// Verifies a completely received snapshot, and installs it. `vote` is that of the sender. If the current leader has
/// sent a snapshot that only a newer build can read, this also reports a fatal error, which ends the process.
pub(crate) async fn install(
    node: Node,
    raft: RaftHandle,
    vote: Vote,
    receiver: SnapshotReceiver,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    let opened = blocking(move || Ok::<_, Infallible>(open(receiver))).await?;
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

struct PartialSnapshot {
    receiver: SnapshotReceiver,
    sha256: Sha256,
}

impl PartialSnapshot {
    fn new(receiver: SnapshotReceiver) -> Self {
        Self {
            receiver,
            sha256: Sha256::new(),
        }
    }

    async fn append(mut self, chunk: SnapshotChunk) -> Result<Self, Status> {
        check(&chunk, self.receiver.received_bytes())?;
        self.sha256.update(&chunk.data);
        if chunk.last && chunk.sha256 != self.sha256.clone().finalize().to_vec() {
            return Err(Status::data_loss("the checksum of the snapshot does not match"));
        }
        blocking(move || self.receiver.append(&chunk.data).map(|()| self)).await
    }
}

#[allow(clippy::result_large_err, reason = "tonic's error type")]
fn check(chunk: &SnapshotChunk, expected: u64) -> Result<(), Status> {
    if chunk.data.len() > CHUNK_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "a chunk has more than {CHUNK_BYTES_MAX} bytes"
        )));
    }
    if chunk.offset != expected {
        let found = chunk.offset;
        return Err(Status::data_loss(format!(
            "a chunk begins at {found}, expected {expected}"
        )));
    }
    if crc32c::crc32c(&chunk.data) != chunk.crc32c {
        return Err(Status::data_loss(format!(
            "the checksum of the chunk at {expected} does not match"
        )));
    }
    Ok(())
}
