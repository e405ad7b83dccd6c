//! Has other members confirm the leader's own new addresses. The leader cannot confirm them itself, because it reaches
//! itself even at `localhost`.

use crate::cluster::dialing::{self, Unreached};
use crate::cluster::leader::LIVE_WITHIN;
use pilothouse_domain::membership_change::Step;
use pilothouse_domain::state::LogPosition;
use pilothouse_ops::join_all;
use pilothouse_raft::{ChangeError, Node};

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
