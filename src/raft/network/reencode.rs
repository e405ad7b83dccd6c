//! Parses peer messages with the functions that a node uses, and encodes the result again. `tests/fuzz` calls these
//! functions. They do not know the members, so they check only the form of a header.
#![allow(clippy::result_large_err, reason = "tonic's error type")]

use openraft::raft::TransferLeaderRequest;
use tonic::Status;

use super::convert;
use super::peer_record::PeerRecord;
use crate::log::bounds::TermAndIndexBounds;
use crate::peers::identity::{ParsedHeader, start_of};
use crate::types::Vote;
use pilothouse_proto::peer::{self, Header, Party};

pub fn append(message: peer::AppendRequest) -> Result<peer::AppendRequest, Status> {
    let header = header(message.header.as_ref())?;
    let request = convert::parse_append(&message, &bounds())?;
    let parts = convert::append(&request, &header, message.leader_time_ms, usize::MAX);
    let joined = parts.into_iter().reduce(|mut first, next| {
        first.entries.extend(next.entries);
        first
    });
    Ok(joined.expect("a request becomes at least one message"))
}

pub fn append_response(message: peer::AppendResponse) -> Result<peer::AppendResponse, Status> {
    Ok(convert::append_result(
        &convert::parse_append_result(&message, &bounds())?,
        None,
    ))
}

pub fn vote(message: peer::VoteRequest) -> Result<peer::VoteRequest, Status> {
    let header = header(message.header.as_ref())?;
    let mut request = convert::parse_vote_request(&message, None, &bounds())?;
    // The wire has only a flag here, so any vote will do.
    request.leadership_transfer_from = message.leadership_transfer.then_some(request.vote);
    Ok(convert::vote_request(&request, header))
}

pub fn vote_response(message: peer::VoteResponse) -> Result<peer::VoteResponse, Status> {
    Ok(convert::vote_response(
        &convert::parse_vote_response(&message, &bounds())?,
        Party::default(),
    ))
}

pub fn transfer(message: peer::TransferLeaderRequest) -> Result<peer::TransferLeaderRequest, Status> {
    let header = header(message.header.as_ref())?;
    Ok(convert::transfer(
        &convert::parse_transfer(&message, &bounds())?,
        header,
    ))
}

pub fn transfer_response(message: peer::TransferLeaderResponse) -> Result<peer::TransferLeaderResponse, Status> {
    // The request only supplies the expected values in an error, which are not encoded again. So any request will do.
    let request = TransferLeaderRequest::new(Vote::new(1, 1), 2, None);
    let response = convert::parse_transfer_response(&message, &request, &bounds())?;
    Ok(convert::transfer_response(&response, Party::default()))
}

pub fn identify_response(message: peer::IdentifyResponse) -> Result<peer::IdentifyResponse, Status> {
    Ok(PeerRecord::from_wire(message)
        .map_err(Status::invalid_argument)?
        .to_wire())
}

fn header(header: Option<&Header>) -> Result<Header, Status> {
    ParsedHeader::new(header)?;
    let header = header.cloned().unwrap_or_default();
    start_of(header.sender.as_ref())?;
    Ok(header)
}

/// The limits of a new controller, which are the widest.
fn bounds() -> TermAndIndexBounds {
    TermAndIndexBounds::new(0, None)
}
