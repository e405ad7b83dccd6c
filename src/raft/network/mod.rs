//! The sending side of the peer protocol (`proto/peer.proto`), and the conversion of its messages.

use std::error::Error;

use tonic::Status;
use tonic::transport::Channel;

use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;

pub(crate) mod append;
mod backoff_gate;
pub(crate) mod client;
mod commit_delay;
pub(crate) mod convert;
pub(crate) mod discovery;
pub mod founders;
pub(crate) mod peer_channel;
pub mod peer_record;
pub mod reencode;
mod snapshot_pieces;
mod snapshot_refusals;
mod window;

pub use crate::peer_port::service;
pub use crate::peers::dial;

pub const PEER_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A client of the peer protocol, with the size limits of its messages.
fn client_with_limits(channel: Channel) -> RaftPeerClient<Channel> {
    RaftPeerClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

/// The message of a status, followed by the causes given by the transport.
fn reason(status: &Status) -> String {
    let mut reason = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        let text = error.to_string();
        if !reason.contains(&text) {
            reason = format!("{reason}: {text}");
        }
        cause = error.source();
    }
    reason
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
