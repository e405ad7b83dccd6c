//! Calls a candidate back before it gets a vote or a pre-vote. [`crate::peers::claim`] says why, and judges the replies.
//!
//! Responses always come from a member's address, and a restarted leader never resumes its term. So a copy can count
//! only by winning an election. Appends are not guarded, because a follower that cannot dial its leader must follow it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::network::discovery::{self, NoRecord};
use crate::network::peer_channel::ChannelKind;
use crate::network::peer_record::PeerRecord;
use crate::node::Node;
use crate::peers::claim::{self, Claim, ClaimDecision, Reply, Responder};
use crate::peers::identity::{self, ParsedHeader, PeerRejected, Sender};
use crate::peers::links::Move;
use pilothouse_domain::controller_list::ENDPOINTS_PER_CONTROLLER_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::starts::Start;
use pilothouse_proto::peer::VoteRequest;

/// Longest wait for the usual connection to the member.
const CONNECTED_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for a new connection and its response. Both waits together are shorter than a candidate's patience.
const DIALED_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The sender of a request for a vote.
pub(super) struct VoteCandidate {
    sender: Sender,
    claim: Claim,
    advertised: Vec<Endpoint>,
}

impl VoteCandidate {
    /// Returns `None` for a build that does not count its starts.
    pub(super) fn of(request: &VoteRequest) -> Result<Option<Self>, PeerRejected> {
        let header = request.header.as_ref();
        let Some(lineage) = identity::start_of(header.and_then(|header| header.sender.as_ref()))? else {
            return Ok(None);
        };
        let addresses = request.advertised.iter().take(ENDPOINTS_PER_CONTROLLER_MAX);
        let advertised: Result<_, _> = addresses.map(|address| address.parse()).collect();
        Ok(Some(Self {
            sender: ParsedHeader::new(header)?.sender,
            claim: Claim {
                lineage,
                vote_requests: request.vote_requests,
            },
            advertised: advertised.map_err(|_| PeerRejected::Incomplete { what: "address" })?,
        }))
    }
}

/// A call that has not reached its candidate.
struct FailedCall {
    start: Start,
    ended: Instant,
    rejection: PeerRejected,
}

/// The right to call one member, with the last call that has failed.
type Turn = Arc<tokio::sync::Mutex<Option<FailedCall>>>;

/// Makes one call to each member at a time.
#[derive(Default)]
pub(super) struct CallBacks(Mutex<BTreeMap<ControllerId, Turn>>);

impl CallBacks {
    /// Checks that a candidate is no copy. A start that is already valid costs no call.
    pub(super) async fn confirm(&self, node: &Node, candidate: &VoteCandidate) -> Result<(), PeerRejected> {
        let id = candidate.sender.id;
        let start = candidate.claim.lineage.start;
        node.inner.peers.note_claim(id, candidate.claim.clone());
        if !needs_call(node, candidate)? {
            return Ok(());
        }
        let arrived = Instant::now();
        let turn = self.turn_of(id);
        let mut last_failure = turn.lock().await;
        // A candidate asks faster than a silent address times out, so the requests that have waited share one outcome.
        if !needs_call(node, candidate)? {
            return Ok(());
        }
        if let Some(failed) = &*last_failure
            && failed.start == start
            && failed.ended >= arrived
        {
            return Err(failed.rejection.clone());
        }
        let outcome = call(node, candidate).await;
        *last_failure = outcome.clone().err().map(|rejection| FailedCall {
            start,
            ended: Instant::now(),
            rejection,
        });
        outcome
    }

    fn turn_of(&self, id: ControllerId) -> Turn {
        let mut turns = self.0.lock();
        // A turn that no request holds has nothing to share.
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(id).or_default())
    }
}

fn needs_call(node: &Node, candidate: &VoteCandidate) -> Result<bool, PeerRejected> {
    let id = candidate.sender.id;
    let announced = node.read(|state| state.started(id));
    node.inner
        .peers
        .needs_call_back(id, &candidate.claim.lineage, announced, Instant::now())
}

async fn call(node: &Node, candidate: &VoteCandidate) -> Result<(), PeerRejected> {
    let id = candidate.sender.id;
    let lineage = &candidate.claim.lineage;
    // This voter may have been off while the member was added.
    let member = node.inner.applied.member(id);
    let listed = member.as_ref().map(|member| member.peer.clone()).unwrap_or_default();
    let mut further = candidate.advertised.clone();
    // While there is a leader, a member that has moved can wait for `set-address`, and an edited copy gains nothing.
    further.retain(|address| !listed.contains(address) && node.live_leader().is_none());
    let mut found_at = None;
    let verdict = match ask_connected(node, candidate, member.as_ref()).await {
        reply @ (Reply::Candidate | Reply::Rival) => claim::judge(&[reply], &[]),
        Reply::Hangs | Reply::Nothing => {
            let asking = join(dial_all(node, candidate, &listed), dial_all(node, candidate, &further));
            let (at_listed, at_further) = asking.await;
            let answered = further
                .iter()
                .zip(&at_further)
                .filter(|(_, reply)| **reply == Reply::Candidate);
            found_at = Some(Vec::from_iter(answered.map(|(address, _)| address.clone())));
            claim::judge(&at_listed, &at_further)
        }
    };
    match verdict {
        ClaimDecision::Confirmed => {
            let announced = node.read(|state| state.started(id));
            node.inner
                .peers
                .check_answer(id, Some(lineage), announced, Instant::now())?;
            if let Some((pool, found_at)) = node.pool().zip(found_at) {
                pool.follow_move(id, Move { listed, found_at });
            }
            Ok(())
        }
        ClaimDecision::Rival => Err(PeerRejected::SecondProcess { id }),
        ClaimDecision::Unconfirmed => {
            let tried = Vec::from_iter(listed.iter().chain(&further).map(ToString::to_string)).join(", ");
            Err(PeerRejected::Unconfirmed { id, tried })
        }
    }
}

/// Asks over the usual connection, which still leads to the original after a copy has taken over its name in DNS.
async fn ask_connected(node: &Node, candidate: &VoteCandidate, member: Option<&Member>) -> Reply {
    let Some((pool, member)) = node.pool().zip(member) else {
        return Reply::Nothing;
    };
    match pool.identify(member, ChannelKind::Relay, CONNECTED_TIMEOUT).await {
        Some(record) => examine(node, candidate, &record),
        None => Reply::Nothing,
    }
}

async fn dial_all(node: &Node, candidate: &VoteCandidate, addresses: &[Endpoint]) -> Vec<Reply> {
    join_all(addresses.iter().map(|address| dial(node, candidate, address))).await
}

async fn dial(node: &Node, candidate: &VoteCandidate, address: &Endpoint) -> Reply {
    let asking = discovery::probe(node.dialer(), candidate.sender.id, address);
    match timeout(DIALED_TIMEOUT, asking).await {
        Ok(Ok(record)) => examine(node, candidate, &record),
        Ok(Err(NoRecord::Hangs)) => Reply::Hangs,
        Ok(Err(NoRecord::Absent)) | Err(_) => Reply::Nothing,
    }
}

/// Finds out who has answered, and has the tracker remember a copy that this proves.
fn examine(node: &Node, candidate: &VoteCandidate, record: &PeerRecord) -> Reply {
    let Sender { id, incarnation, .. } = candidate.sender;
    let is_this_member = record.id == Some(id) && record.incarnation == incarnation;
    let Some(answer) = record.claim().filter(|_| is_this_member) else {
        return Reply::Nothing;
    };
    match node.inner.peers.compare(id, &candidate.claim, &answer, Instant::now()) {
        Responder::Candidate => Reply::Candidate,
        Responder::EarlierStart | Responder::SameStart | Responder::OtherStart => Reply::Rival,
    }
}
