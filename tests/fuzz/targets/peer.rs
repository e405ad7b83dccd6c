//! Messages between controllers, and the log entries in them. No Raft node runs here.

use std::fmt::Debug;

use tonic::Status;

use super::oracle::{MIB, Outcome, within};
use super::transport::receive;
use pilothouse_proto::elements::Schema;
use pilothouse_proto::{peer, relay};
use pilothouse_raft::network::{PEER_MESSAGE_BYTES_MAX, reencode};

const ALLOCATED_BYTES_MAX: usize = 64 * MIB;

pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    match kind % 16 {
        1 => round_trip(bytes, reencode::append_response),
        2 => round_trip(bytes, reencode::vote),
        3 => round_trip(bytes, reencode::vote_response),
        4 => round_trip(bytes, reencode::transfer),
        5 => round_trip(bytes, reencode::transfer_response),
        7 => round_trip(bytes, reencode::identify_response),
        // Only a running node checks the fields of these.
        9 => round_trip::<peer::SnapshotPieceRequest>(bytes, Ok),
        10 => round_trip::<relay::RelayRegisterMany>(bytes, Ok),
        11 => round_trip::<relay::SessionsResponse>(bytes, Ok),
        12 => round_trip::<relay::EndorseRequest>(bytes, Ok),
        _ => round_trip(bytes, reencode::append),
    }
}

/// What a controller accepts and sends on, the next one accepts unchanged.
fn round_trip<M>(bytes: &[u8], reencode: fn(M) -> Result<M, Status>) -> Outcome
where
    M: prost::Message + Schema + Default + Debug + PartialEq + 'static,
{
    let pass = |bytes: &[u8]| receive(bytes, PEER_MESSAGE_BYTES_MAX).and_then(|message| Ok(reencode(message)?));
    let sent = within(ALLOCATED_BYTES_MAX, || pass(bytes))?;
    assert_eq!(pass(&sent.encode_to_vec()), Ok(sent));
    Ok(())
}
