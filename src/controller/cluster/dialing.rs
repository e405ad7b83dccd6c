//! Finds out which members can open a connection to which others. Raft shows a leader only that its own connections
//! work. Elections and forwarded commands need the other directions too.
//!
//! To *dial* is to open a new connection as a test. The leader asks a member to dial with the relay call `Dial`, and
//! that member runs `answer`.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::Status;

use super::maintenance::membership;
use crate::transport::peers;
use pilothouse_domain::controller_list::ENDPOINTS_PER_CONTROLLER_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::join_all;
use pilothouse_proto::relay::{DialRequest, DialResponse};
use pilothouse_raft::Node;

/// Longest wait for one connection, with its name and its handshake.
const DIAL_WITHIN: Duration = Duration::from_secs(4);
/// Longest wait for the member that dials.
const ANSWER_WITHIN: Duration = Duration::from_secs(6);
/// The most addresses in one request, which are all addresses of one controller's three ports.
const ADDRESSES_MAX: usize = 3 * ENDPOINTS_PER_CONTROLLER_MAX;
const REASON_CHARS_MAX: usize = 200;
/// How often a leader has its followers dial it, and how soon again after they failed.
const ASK_EVERY: Duration = Duration::from_secs(5);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The reason for each address that accepts no connection.
type Failures = BTreeMap<String, String>;

/// Why a check did not pass. With `Unknown`, the member that should dial gave no result, so the connection may work.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreached {
    #[error("controller {from} cannot connect to controller {to} at {at}: {reason}")]
    Failed {
        from: ControllerId,
        to: ControllerId,
        at: Endpoint,
        reason: String,
    },
    #[error("controller {0} does not respond")]
    Unknown(ControllerId),
}

/// Answers the leader's request to dial some addresses of another controller.
pub(crate) async fn answer(node: &Node, request: &DialRequest) -> Result<DialResponse, Status> {
    let addresses: Result<Vec<Endpoint>, _> = request.addresses.iter().map(|at| at.parse()).collect();
    match (ControllerId::new(request.controller), addresses) {
        (Some(to), Ok(addresses)) if addresses.len() <= ADDRESSES_MAX => Ok(DialResponse {
            failures: dial(node, to, &addresses).await.into_iter().collect(),
        }),
        _ => Err(Status::invalid_argument("these are not the addresses of a controller")),
    }
}

async fn dial(node: &Node, to: ControllerId, addresses: &[Endpoint]) -> Failures {
    let mut failures = Failures::new();
    let results = join_all(
        addresses
            .iter()
            .map(|at| tokio::time::timeout(DIAL_WITHIN, node.dial(at, to))),
    )
    .await;
    for (at, result) in addresses.iter().zip(results) {
        let reason = match result {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response in time".to_owned(),
        };
        failures.insert(at.to_string(), reason);
    }
    failures
}

/// Checks that member `from` connects to member `to` on at least one address of each group. A group usually has the
/// addresses of one of `to`'s ports.
pub(crate) async fn check(
    node: &Node,
    from: ControllerId,
    to: ControllerId,
    groups: &[&[Endpoint]],
) -> Result<(), Unreached> {
    let addresses = groups.concat();
    let failures = if node.me().id == Some(from) {
        dial(node, to, &addresses).await
    } else {
        let request = DialRequest {
            header: None,
            controller: to.get(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        match peers::ask(node, from, request, ANSWER_WITHIN).await {
            Ok(answer) => answer.failures.into_iter().collect(),
            Err(_) => return Err(Unreached::Unknown(from)),
        }
    };
    let lost = groups
        .iter()
        .find(|group| group.iter().all(|at| failures.contains_key(&at.to_string())));
    let Some(at) = lost.and_then(|group| group.first()) else {
        return Ok(());
    };
    let reason = excerpt(&failures[&at.to_string()], REASON_CHARS_MAX);
    Err(Unreached::Failed {
        from,
        to,
        at: at.clone(),
        reason,
    })
}

/// Checks that the member `from` could forward requests to `to`, if `to` were the leader.
pub(crate) async fn check_as_leader(node: &Node, from: ControllerId, to: &Member) -> Result<(), Unreached> {
    check(node, from, to.id, &[&to.peer, &to.admin]).await
}

/// Runs until the controller stops, and calls `report` after each round. `Some` is the term in which this controller
/// leads although a majority of the voters cannot dial it, as after a change of its firewall. `None` says that this
/// round has not confirmed such a fault.
pub(crate) async fn watch_leader(node: &Node, report: impl Fn(Option<u64>)) {
    let mut suspected = None;
    loop {
        tokio::time::sleep(if suspected.is_some() {
            ASK_AGAIN_AFTER
        } else {
            ASK_EVERY
        })
        .await;
        let found = walled_in(node).await;
        // One round may have met a stall, so two rounds must agree.
        let is_confirmed = found.is_some() && found == suspected;
        if is_confirmed {
            report(found);
            suspected = None;
        } else {
            report(None);
            suspected = found;
        }
    }
}

/// Returns the term if this controller leads, and a majority of the voters cannot dial it.
async fn walled_in(node: &Node) -> Option<u64> {
    let raft = node.status();
    let members = node.read(membership);
    if !raft.leads() {
        return None;
    }
    let own = members.member(raft.id?)?;
    let voters = members.voters();
    let others = voters.iter().filter(|id| **id != own.id);
    let outcomes = join_all(others.map(|id| check_as_leader(node, *id, own))).await;
    let failed = outcomes
        .iter()
        .filter(|outcome| matches!(outcome, Err(Unreached::Failed { .. })));
    (2 * failed.count() > voters.len()).then_some(raft.term)
}
