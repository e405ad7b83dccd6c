//! The peer protocol: the messages that controllers exchange for Raft (`proto/peer.proto`).
//!
//! | module | content |
//! |---|---|
//! | [`dial`] | connects to a member: tries all its current addresses; tests replace it |
//! | `peer_channel` | one connection for each member and kind of traffic, with a backoff after failures |
//! | `convert` | openraft <-> messages |
//! | `bounds` | limits of the terms and indexes in messages |
//! | `client` | openraft's network interface |
//! | `append` | client side of log replication: one long-lived stream |
//! | `commit_delay` | lets the commit of registrations travel with the next entry |
//! | `match_search` | shortens a new leader's search for the end of a member's log |
//! | `snapshot_pieces` | resumable snapshot transfer, both sides |
//! | `snapshot_stream` | snapshot transfer for older builds, both sides |
//! | `service` | the server: a message reaches openraft only after [`super::identity`] has accepted its sender |
//! | `server` | the peer port with its limits |
//! | `discovery` | requests to controllers that need not be members: `Identify` and `Enlist` |
//! | `reencode` | the parsers without a node, for fuzzing |

use std::error::Error;

use tonic::Status;
use tonic::transport::Channel;

use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;

pub(crate) mod append;
pub(crate) mod bounds;
pub(crate) mod client;
mod commit_delay;
mod convert;
pub mod dial;
pub(crate) mod discovery;
mod match_search;
pub(crate) mod peer_channel;
#[doc(hidden)]
pub mod reencode;
mod server;
pub mod service;
mod snapshot_pieces;
mod snapshot_stream;

pub const PEER_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A client with the size limits of messages.
fn limited(channel: Channel) -> RaftPeerClient<Channel> {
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
