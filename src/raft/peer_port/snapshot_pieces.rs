//! Receives a snapshot in pieces, and keeps a partial one so that its transfer can be resumed.
//!
//! The leader sends each piece in a call of its own. A response says how many bytes have arrived, which is the offset
//! of the next piece. A request without data only asks for that number, and the last request has `install` set. A
//! response with a vote tells the leader that the transfer is over.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::snapshot_install::install;
use crate::log::threads::off_worker;
use crate::network::convert;
use crate::network::convert::MalformedMessage;
use crate::network::internal;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::types::Vote;
use pilothouse_proto::peer::{SnapshotPieceRequest, SnapshotPieceResponse};
use pilothouse_storage::snapshots::snapshot_file::CHUNK_BYTES_MAX;
use pilothouse_storage::{SnapshotFiles, SnapshotReceiver};

/// A partial snapshot is removed this long after its last piece.
const PARTIAL_KEPT_FOR: Duration = Duration::from_secs(600);
/// How often a partial snapshot is checked for its age.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The snapshot that is being received, if any.
pub(crate) type IncomingSnapshot = Arc<Mutex<Option<PartialSnapshot>>>;

#[derive(Debug)]
pub(crate) struct PartialSnapshot {
    /// The checksum of the whole snapshot, which identifies the transfer.
    sha256: Vec<u8>,
    /// Term of the leader that sends it.
    term: u64,
    last_piece: Instant,
    receiver: SnapshotReceiver,
}

#[derive(Debug)]
enum ReceiveProgress {
    /// Size of the received part.
    Partial(u64),
    /// The snapshot is complete and must be installed.
    Complete(SnapshotReceiver),
}

/// Handles a request: appends a piece, or installs the complete snapshot.
pub(crate) async fn receive(
    node: &Node,
    raft: &RaftHandle,
    incoming: &IncomingSnapshot,
    vote: Vote,
    piece: SnapshotPieceRequest,
) -> Result<SnapshotPieceResponse, Status> {
    let last = piece
        .last
        .as_ref()
        .ok_or(MalformedMessage::Missing("last entry"))?
        .index;
    let total = piece.total;
    if node.read(|state| state.applied.is_some_and(|applied| applied.index >= last)) {
        // Either the response to the installation was lost, or the log arrived first. The vote comes from the log,
        // because this response confirms the leader, and the metrics may lack a vote that was just granted.
        let own = node.inner.log.vote().unwrap_or(vote);
        return Ok(SnapshotPieceResponse {
            received: total,
            vote: Some(convert::vote(&own)),
        });
    }
    let mut incoming = Arc::clone(incoming).lock_owned().await;
    let files = node.inner.directory.snapshots();
    let term = vote.leader_id.term;
    // This task completes even if the caller is cancelled, so that nothing received is lost.
    let appending = tokio::task::spawn_blocking(move || (append(&mut incoming, &files, term, &piece), incoming));
    let (progress, incoming) = appending.await.map_err(internal)?;
    match progress? {
        ReceiveProgress::Partial(received) => Ok(SnapshotPieceResponse { received, vote: None }),
        ReceiveProgress::Complete(receiver) => {
            // This task completes even if the connection is lost. The leader then asks again, waits for the lock, and
            // finds the snapshot installed.
            let install = install(node.clone(), raft.clone(), vote, receiver);
            let installing = node.runtime().spawn(async move {
                let _incoming = incoming;
                install.await
            });
            let response = installing.await.map_err(internal)??;
            Ok(SnapshotPieceResponse {
                received: total,
                vote: Some(convert::vote(&response.vote)),
            })
        }
    }
}

#[allow(clippy::result_large_err, reason = "tonic's error type")]
fn append(
    incoming: &mut Option<PartialSnapshot>,
    files: &SnapshotFiles,
    term: u64,
    piece: &SnapshotPieceRequest,
) -> Result<ReceiveProgress, Status> {
    if incoming.as_ref().is_some_and(|partial| partial.term > term) {
        return Err(Status::aborted("a newer leader sends a snapshot to this controller"));
    }
    // A partial file of another snapshot is removed before a new one is created.
    let receiver = match incoming.take().filter(|partial| partial.sha256 == piece.sha256) {
        Some(partial) => partial.receiver,
        None => files.receive().map_err(internal)?,
    };
    let received = receiver.received_bytes();
    if piece.install && received == piece.total {
        return Ok(ReceiveProgress::Complete(receiver));
    }
    let partial = incoming.insert(PartialSnapshot {
        sha256: piece.sha256.clone(),
        term,
        last_piece: Instant::now(),
        receiver,
    });
    // A request without data, a repeated piece and a piece after a gap write nothing. The response tells the leader
    // where to continue.
    if piece.data.is_empty() || piece.offset != received {
        return Ok(ReceiveProgress::Partial(received));
    }
    check(piece)?;
    if let Err(error) = partial.receiver.append(&piece.data) {
        *incoming = None;
        return Err(internal(error));
    }
    Ok(ReceiveProgress::Partial(partial.receiver.received_bytes()))
}

#[allow(clippy::result_large_err, reason = "tonic's error type")]
fn check(piece: &SnapshotPieceRequest) -> Result<(), Status> {
    if piece.data.len() > CHUNK_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "a piece has more than {CHUNK_BYTES_MAX} bytes"
        )));
    }
    if piece.offset.saturating_add(piece.data.len() as u64) > piece.total {
        return Err(Status::invalid_argument(
            "a piece reaches beyond the end of its snapshot",
        ));
    }
    if crc32c::crc32c(&piece.data) != piece.crc32c {
        return Err(Status::data_loss(format!(
            "the checksum of the piece at {} does not match",
            piece.offset
        )));
    }
    Ok(())
}

/// Removes a partial snapshot that no leader sends any more. Runs until the node stops.
pub(crate) async fn remove_abandoned(incoming: IncomingSnapshot) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut incoming = incoming.lock().await;
        if incoming
            .as_ref()
            .is_some_and(|partial| partial.last_piece.elapsed() >= PARTIAL_KEPT_FOR)
        {
            // Dropping the receiver deletes its file, which may block.
            off_worker(|| *incoming = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn piece(snapshot: u8, offset: u64, data: &[u8]) -> SnapshotPieceRequest {
        SnapshotPieceRequest {
            sha256: vec![snapshot; 32],
            total: 6,
            offset,
            data: data.to_vec(),
            crc32c: crc32c::crc32c(data),
            ..SnapshotPieceRequest::default()
        }
    }

    fn partial(progress: Result<ReceiveProgress, Status>) -> u64 {
        match progress.unwrap() {
            ReceiveProgress::Partial(received) => received,
            ReceiveProgress::Complete(_) => panic!("it is not complete"),
        }
    }

    #[test]
    fn an_interrupted_transfer_is_resumed_unless_the_snapshot_changes() {
        let directory = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(directory.path()).unwrap();
        let mut incoming = None;
        let mut append = |term, piece| append(&mut incoming, &files, term, &piece);
        assert_eq!(partial(append(2, piece(1, 0, b"abc"))), 3);
        assert_eq!(partial(append(2, piece(1, 0, b""))), 3, "a question");
        assert_eq!(
            partial(append(2, piece(1, 0, b"abc"))),
            3,
            "repeated because its response was lost"
        );
        assert_eq!(partial(append(2, piece(1, 5, b"f"))), 3, "a gap");
        assert_eq!(
            partial(append(3, piece(1, 3, b"def"))),
            6,
            "the next leader has the same snapshot"
        );
        assert_eq!(
            append(2, piece(2, 0, b"abc")).unwrap_err().code(),
            Code::Aborted,
            "a deposed leader"
        );
        let install = SnapshotPieceRequest {
            install: true,
            ..piece(1, 6, b"")
        };
        assert!(matches!(append(3, install.clone()), Ok(ReceiveProgress::Complete(_))));
        assert_eq!(partial(append(3, install)), 0, "it is installed once");
        assert_eq!(partial(append(3, piece(2, 0, b"ab"))), 2);
        assert_eq!(
            partial(append(3, piece(3, 0, b""))),
            0,
            "another snapshot replaces a partial one"
        );
        assert_eq!(
            std::fs::read_dir(directory.path()).unwrap().count(),
            1,
            "only the newest partial file is kept"
        );
    }

    #[test]
    fn rejects_damaged_and_oversized_pieces() {
        let directory = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(directory.path()).unwrap();
        let mut incoming = None;
        let large = vec![0; CHUNK_BYTES_MAX + 1];
        for (piece, code) in [
            (
                SnapshotPieceRequest {
                    crc32c: 1,
                    ..piece(1, 0, b"abc")
                },
                Code::DataLoss,
            ),
            (piece(1, 0, b"abcdefg"), Code::InvalidArgument),
            (
                SnapshotPieceRequest {
                    total: u64::MAX,
                    ..piece(1, 0, &large)
                },
                Code::ResourceExhausted,
            ),
        ] {
            assert_eq!(append(&mut incoming, &files, 1, &piece).unwrap_err().code(), code);
            assert_eq!(incoming.as_ref().unwrap().receiver.received_bytes(), 0);
        }
    }
}
