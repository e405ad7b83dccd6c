//! Finds out who answers at members' new addresses. Other members confirm the leader's own, because the leader reaches
//! itself even at `localhost`.

use crate::cluster::dialing::{self, Unreached};
use crate::cluster::leader::LIVE_WITHIN;
use crate::cluster::maintenance::membership;
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change::{Request, Step, swapped};
use pilothouse_domain::state::LogPosition;
use pilothouse_ops::join_all;
use pilothouse_raft::{ChangeError, Node};

/// Returns a swap if the request gives a member addresses of another member, and each of the two is found at the other's
/// addresses. Otherwise the request stays as it is, and an address that is taken is refused at once.
pub(super) async fn as_swap(node: &Node, request: &Request) -> Option<Request> {
    let Request::Readdress {
        id,
        peer,
        router,
        admin,
    } = request
    else {
        return None;
    };
    let pair = swapped(&node.read(membership), *id, [peer, router, admin])?;
    let found = join_all(pair.iter().map(|target| is_at_new_addresses(node, target))).await;
    (!found.contains(&false)).then(|| Request::SwapAddresses(Box::new(pair)))
}

/// Whether a member answers at each address that its record gains.
async fn is_at_new_addresses(node: &Node, target: &Member) -> bool {
    let members = node.read(membership);
    let known = Vec::from_iter(members.member(target.id).into_iter().flat_map(Member::endpoints));
    let gained = target.endpoints().filter(|at| !known.contains(at));
    let answers = join_all(gained.map(async |at| {
        if target.peer.contains(at) {
            node.answers_at(target, at).await
        } else {
            node.dial(at, target.id).await.is_ok()
        }
    }));
    !answers.await.contains(&false)
}

/// Executes any step of a plan. `last` is the position of the last membership entry, and the result is that position
/// after the step.
///
/// If the step confirms addresses of this controller, the other live members dial them too. The step fails if one of
/// them cannot connect and none can. It succeeds if no other member responds.
pub(super) async fn execute(node: &Node, step: &Step, last: LogPosition) -> Result<LogPosition, ChangeError> {
    let position = node.execute_step(step, last).await?;
    let raft = node.status();
    let Step::ConfirmAddresses { id, peer, services, .. } = step else {
        return Ok(position);
    };
    if raft.id != Some(*id) {
        return Ok(position);
    }
    // `services` are the addresses of the controller's router and admin ports. `dialing::check` needs one connection
    // for each group, so a group for each address makes it require all of them.
    let groups: Vec<_> = peer.iter().chain(services).map(std::slice::from_ref).collect();
    let others = raft.live(LIVE_WITHIN).filter(|other| other != id);
    let opinions = join_all(others.map(|other| dialing::check(node, other, *id, &groups))).await;
    let is_confirmed = opinions.iter().any(Result::is_ok);
    for opinion in opinions {
        if let Err(Unreached::Failed { from, at, reason, .. }) = opinion
            && !is_confirmed
        {
            let reason = format!("controller {from} cannot connect there: {reason}");
            return Err(ChangeError::Unconfirmed { id: *id, at, reason });
        }
    }
    Ok(position)
}
