//! Sends a snapshot as a stream of chunks, to builds before 0.3. Each chunk and the whole snapshot have a checksum. An
//! interrupted transfer starts again. Newer builds use `snapshot_pieces` with each other.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::convert::{self};
use super::peer_channel::PeerChannel;
use crate::types::{TypeConfig, Vote};
use pilothouse_proto::peer::SnapshotChunk;
use pilothouse_storage::SnapshotFile;

/// Longest time between two chunks, on both sides.
pub(crate) const CHUNK_MS_MAX: u64 = 10_000;
/// Longest time from the last chunk to the response: the receiver verifies and installs the snapshot.
pub(crate) const INSTALL_MS_MAX: u64 = 300_000;

/// Sends a snapshot and waits until it is installed.
pub(crate) async fn send(
    channel: &PeerChannel,
    vote: &Vote,
    file: &SnapshotFile,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    let (chunks, queue) = mpsc::channel(1);
    let mut client = channel.client();
    let feed = feed(channel, vote, file, chunks);
    let call = client.snapshot(ReceiverStream::new(queue));
    tokio::pin!(feed, call);
    let answer = tokio::select! {
        biased;
        answer = &mut call => answer,
        fed = &mut feed => {
            fed?;
            tokio::time::timeout(Duration::from_millis(INSTALL_MS_MAX), call)
                .await
                .map_err(|_| Status::deadline_exceeded(format!("no answer within {INSTALL_MS_MAX} ms")))?
        }
    };
    let answer = answer?.into_inner();
    channel.check_answer(answer.from.as_ref())?;
    Ok(convert::parse_snapshot_response(&answer, &channel.bounds())?)
}

/// Reads the file, and puts its chunks into the queue of the call.
async fn feed(
    channel: &PeerChannel,
    vote: &Vote,
    file: &SnapshotFile,
    chunks: mpsc::Sender<SnapshotChunk>,
) -> Result<(), Status> {
    let mut offset = 0;
    let mut sha256 = Sha256::new();
    loop {
        let data = read(file, offset).await?;
        sha256.update(&data);
        let length = data.len() as u64;
        let first = offset == 0;
        let last = offset + length >= file.length_bytes();
        let chunk = SnapshotChunk {
            header: first.then(|| channel.header()),
            vote: first.then(|| convert::vote(vote)),
            offset,
            crc32c: crc32c::crc32c(&data),
            data: data.into(),
            last,
            sha256: if last {
                sha256.clone().finalize().to_vec()
            } else {
                Vec::new()
            },
        };
        match chunks.send_timeout(chunk, Duration::from_millis(CHUNK_MS_MAX)).await {
            Ok(()) if last => return Ok(()),
            Ok(()) => offset += length,
            Err(mpsc::error::SendTimeoutError::Timeout(_)) => {
                return Err(Status::deadline_exceeded(format!(
                    "a chunk was not accepted within {CHUNK_MS_MAX} ms"
                )));
            }
            // The call has ended, and returns the reason.
            Err(mpsc::error::SendTimeoutError::Closed(_)) => return std::future::pending().await,
        }
    }
}

pub(crate) async fn read(file: &SnapshotFile, offset: u64) -> Result<Bytes, Status> {
    let file = file.clone();
    blocking(move || file.read_chunk(offset)).await
}

/// Runs `work` on a blocking thread, and turns its error into an internal status.
pub(crate) async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, Status>
where
    T: Send + 'static,
    E: std::fmt::Display + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(internal),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
