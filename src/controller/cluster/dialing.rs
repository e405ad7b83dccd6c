//! Who can open a connection to whom. Raft shows a leader only that its own connections work; elections and forwarded
//! commands need the other directions too.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::{Code, Status};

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
/// All addresses of one controller's three ports.
const ADDRESSES_MAX: usize = 3 * ENDPOINTS_PER_CONTROLLER_MAX;
const REASON_CHARS_MAX: usize = 200;
/// How often a leader has its followers dial it, and how soon again after they failed.
const ASK_EVERY: Duration = Duration::from_secs(5);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The reason for each address that accepts no connection.
type Failures = BTreeMap<String, String>;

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

/// Dials for the leader.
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
    let failure = async |at: &Endpoint| {
        let reason = match tokio::time::timeout(DIAL_WITHIN, node.dial(at, to)).await {
            Ok(dialed) => dialed.err()?.to_string(),
            Err(_) => "no response in time".to_owned(),
        };
        Some((at.to_string(), reason))
    };
    join_all(addresses.iter().map(failure))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Checks that member `from` connects to at least one address of each group. A build that cannot be asked passes.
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
            Err(status) if status.code() == Code::Unimplemented => Failures::new(),
            Err(_) => return Err(Unreached::Unknown(from)),
        }
    };
    let reason = |at: &Endpoint| failures.get(&at.to_string());
    let lost = groups.iter().find(|group| group.iter().all(|at| reason(at).is_some()));
    match lost.and_then(|group| group.first()) {
        Some(at) => Err(Unreached::Failed {
            from,
            to,
            at: at.clone(),
            reason: reason(at)
                .map(|reason| excerpt(reason, REASON_CHARS_MAX))
                .unwrap_or_default(),
        }),
        None => Ok(()),
    }
}

/// Checks that member `from` could forward to this one, if it led.
pub(crate) async fn check_as_leader(node: &Node, from: ControllerId, to: &Member) -> Result<(), Unreached> {
    check(node, from, to.id, &[&to.peer, &to.admin]).await
}

/// Runs until the controller stops. Reports the term in which this controller leads although a majority of the voters
/// cannot dial it, as after a change of its firewall.
pub(crate) async fn watch_leader(node: &Node, report: impl Fn(Option<u64>)) {
    let mut suspected = None;
    loop {
        tokio::time::sleep(suspected.map_or(ASK_EVERY, |_| ASK_AGAIN_AFTER)).await;
        let found = walled_in(node).await;
        // One round may have met a stall.
        let is_confirmed = found.is_some() && found == suspected;
        report(found.filter(|_| is_confirmed));
        suspected = found.filter(|_| !is_confirmed);
    }
}

async fn walled_in(node: &Node) -> Option<u64> {
    let (raft, members) = (node.status(), node.read(membership));
    let own = members.member(raft.id.filter(|_| raft.leads())?)?;
    let voters = members.voters();
    let others = voters.iter().filter(|id| **id != own.id);
    let outcomes = join_all(others.map(|id| check_as_leader(node, *id, own))).await;
    let failed = outcomes
        .iter()
        .filter(|one| matches!(one, Err(Unreached::Failed { .. })));
    (2 * failed.count() > voters.len()).then_some(raft.term)
}
