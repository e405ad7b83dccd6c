//! Sends a snapshot in pieces, each of which gets a response. Pieces are small on a slow link, and an interrupted
//! transfer is resumed. The deadline applies to progress, and not to the whole transfer.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::convert::{self};
use super::internal;
use super::peer_channel::{ChannelPool, PeerChannel};
use crate::types::{TypeConfig, Vote};
use pilothouse_domain::retry::Backoff;
use pilothouse_domain::timing::millis;
use pilothouse_domain::window::Window;
use pilothouse_proto::peer::{SnapshotPieceRequest, SnapshotPieceResponse};
use pilothouse_proto::store::LogId;
use pilothouse_storage::SnapshotFile;

/// Timeout of one piece, which a working link transfers within a second.
const PIECE_MS_MAX: u64 = 15_000;
/// Timeout of the last request, for which the receiver verifies and installs the snapshot.
const INSTALL_MS_MAX: u64 = 300_000;
/// A transfer without progress is given up after this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a snapshot and waits until it is installed.
pub(super) async fn send(
    pool: &ChannelPool,
    channel: &PeerChannel,
    vote: &Vote,
    file: &SnapshotFile,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    // The member continues with the log behind the snapshot. If that were purged, it would need another snapshot.
    let _pin = pool.context.links.transfers.pin_log(file.position().index);
    let total = file.length_bytes();
    // The window is the size of the next piece. It adapts to the speed of the link.
    let mut window = Window::FIRST;
    // How many bytes the member has. This is unknown at the start, and after each failure.
    let mut received = None;
    let mut progressed_at = Instant::now();
    // Publishes the progress of the transfer, from the first response until it is dropped.
    let mut reporter = None;
    while progressed_at.elapsed() < STALL_TIMEOUT {
        let piece = next_piece(channel, vote, file, received, window).await?;
        let sent = Instant::now();
        let bytes = piece.data.len() as u64;
        // The member sends its vote once it has installed the snapshot.
        match request(channel, piece).await {
            Ok(SnapshotPieceResponse { vote: Some(vote), .. }) => {
                return Ok(SnapshotResponse::new(convert::parse_vote(
                    Some(&vote),
                    &channel.bounds(),
                )?));
            }
            Ok(SnapshotPieceResponse {
                received: member_bytes, ..
            }) => {
                channel.backoff.succeeded();
                if bytes > 0 {
                    window = window.after(bytes, millis(sent.elapsed()));
                }
                if received.is_none_or(|before| member_bytes > before) {
                    progressed_at = Instant::now();
                } else {
                    // The member did not accept what it had asked for: another leader may be sending it a snapshot.
                    tokio::time::sleep(Backoff::PEER.base).await;
                }
                reporter
                    .get_or_insert_with(|| {
                        pool.context
                            .links
                            .transfers
                            .begin(channel.member(), member_bytes, total)
                    })
                    .received(member_bytes);
                received = Some(member_bytes);
            }
            Err(status) if is_transient(&status) => {
                channel.backoff.failed(&super::reason(&status));
                // A failure counts as an endlessly slow response, which shrinks the window.
                window = window.after(bytes, u64::MAX);
                received = None;
                // This sleeps until the next attempt is due. The next round reports its outcome to the backoff.
                channel.backoff.wait().await.defer();
            }
            Err(status) => return Err(status),
        }
    }
    Err(Status::deadline_exceeded(format!(
        "the snapshot made no progress for {} s",
        STALL_TIMEOUT.as_secs()
    )))
}

/// Whether the link failed, as opposed to a rejection by the member.
pub(super) fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
    )
}

async fn request(channel: &PeerChannel, piece: SnapshotPieceRequest) -> Result<SnapshotPieceResponse, Status> {
    let timeout_ms = if piece.install { INSTALL_MS_MAX } else { PIECE_MS_MAX };
    let mut client = channel.client();
    let answer = tokio::time::timeout(Duration::from_millis(timeout_ms), client.snapshot_piece(piece)).await;
    match answer {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no answer to a piece of a snapshot within {timeout_ms} ms"
        ))),
    }
}

/// Creates the next request from `received`, the number of bytes that the member has. If that is `None`, the request
/// only asks for it. Otherwise the request carries the next piece, or after the last piece tells the member to install
/// the snapshot.
async fn next_piece(
    channel: &PeerChannel,
    vote: &Vote,
    file: &SnapshotFile,
    received: Option<u64>,
    window: Window,
) -> Result<SnapshotPieceRequest, Status> {
    let total = file.length_bytes();
    let offset = received.unwrap_or_default();
    let data = match received {
        Some(offset) if offset < total => {
            let size = usize::try_from(window.bytes()).unwrap_or(usize::MAX);
            let mut data = read(file, offset).await?;
            data.truncate(size);
            data
        }
        _ => Bytes::new(),
    };
    let position = file.position();
    Ok(SnapshotPieceRequest {
        header: Some(channel.header()),
        vote: Some(convert::vote(vote)),
        sha256: file.sha256().to_vec(),
        last: Some(LogId {
            term: position.term,
            index: position.index,
        }),
        total,
        offset,
        crc32c: crc32c::crc32c(&data),
        data: data.into(),
        install: received.is_some_and(|member_bytes| member_bytes >= total),
    })
}

async fn read(file: &SnapshotFile, offset: u64) -> Result<Bytes, Status> {
    let file = file.clone();
    let reading = tokio::task::spawn_blocking(move || file.read_chunk(offset));
    reading.await.map_err(internal)?.map_err(internal)
}
