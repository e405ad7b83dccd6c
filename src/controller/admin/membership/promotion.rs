//! Promotes invited learners, but only if the cluster then survives at least the failures that it survived before. This
//! runs on the leader.
//!
//! An *invited learner* has joined with an invitation that asks for its promotion. It may be promoted if it is not
//! drained, has enough free disk space, and can connect to the live voters and they to it. A promotion leaves an odd
//! number of voters: one learner is added to an even number of voters, and two together to an odd number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::MembershipChanges;
use crate::cluster::decisions::revoke_token;
use crate::cluster::dialing::{self, Unreached};
use crate::cluster::leader::{LIVE_WITHIN, Leader, Origin};
use crate::cluster::maintenance::{membership, tolerance};
use crate::events::audit::{Action, outcome};
use pilothouse_domain::disk_space;
use pilothouse_domain::ids::{ControllerId, TokenId};
use pilothouse_domain::invitation::promoted;
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change::Request;
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_proto::admin::ChangePlan;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::change::RequestedChange;
use pilothouse_rpc::errors::AdminError;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long the voters must stay the same before a promotion, so that it does not come between the steps of an operator.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
/// The pause after a learner was found unfit. It is longer because each check opens connections between all members.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Why a learner that has caught up is not promoted.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("it is drained")]
    Drained,
    #[error("its disk has only {0} MiB free")]
    NoRoom(u64),
    #[error(transparent)]
    Unreached(#[from] Unreached),
}

/// Runs until the controller stops.
pub(super) async fn promote_invited_learners(changes: &MembershipChanges, events: &Events) {
    let node = changes.leader.node();
    // These are the voters as last seen, and since when they are unchanged.
    let mut voters = BTreeSet::new();
    let mut since = Instant::now();
    // These are the learners that the last round found unfit. Each has the condition `PromotionWaits`.
    let mut waiting = BTreeMap::new();
    loop {
        tokio::time::sleep(if waiting.is_empty() { CHECK_EVERY } else { AGAIN_AFTER }).await;
        let before = std::mem::take(&mut waiting);
        if node.status().leads() && !node.read(|state| state.invitations.is_empty()) {
            let present = node.read(membership).voters();
            if present != voters {
                voters = present;
                since = Instant::now();
            } else if since.elapsed() >= SETTLED_AFTER {
                waiting = promote(changes, &voters).await;
            }
        }
        for id in before.keys().filter(|id| !waiting.contains_key(*id)) {
            events.resolve(Kind::PromotionWaits, &Subject::Controller(id.to_string()));
        }
        for (&controller, obstacle) in &waiting {
            let reason = obstacle.to_string();
            events.raise(Event::PromotionWaits { controller, reason });
        }
    }
}

/// Examines the invited learners that have caught up, and promotes one or two of the fit ones if that leaves an odd
/// number of voters. Returns the unfit ones.
async fn promote(changes: &MembershipChanges, voters: &BTreeSet<ControllerId>) -> BTreeMap<ControllerId, Obstacle> {
    let node = changes.leader.node();
    let raft = node.status();
    let members = node.read(membership);
    let mut learners = node.read(ClusterState::invited_learners);
    learners.retain(|id| raft.caught_up(LIVE_WITHIN).any(|near| near == *id));
    let mut fit = Vec::new();
    let mut unfit = BTreeMap::new();
    // Too few learners have caught up for an odd number of voters, so none is examined.
    if promoted(voters.len(), &learners).is_empty() {
        return unfit;
    }
    let live = raft.live(LIVE_WITHIN).filter(|id| voters.contains(id));
    // A learner is examined against the live voters, and against the fit learners that may be promoted with it.
    let mut fellows: Vec<_> = live.filter_map(|id| members.member(id)).collect();
    for learner in learners.iter().filter_map(|id| members.member(*id)) {
        match examine(node, learner, &fellows).await {
            Ok(()) => {
                fit.push(learner.id);
                fellows.push(learner);
            }
            Err(obstacle) => {
                unfit.insert(learner.id, obstacle);
            }
        }
    }
    if let Err(error) = promote_fit_learners(changes, fit).await {
        tracing::debug!(%error, "cannot promote an invited controller yet");
    }
    unfit
}

async fn promote_fit_learners(changes: &MembershipChanges, mut fit: Vec<ControllerId>) -> Result<(), AdminError> {
    let node = changes.leader.node();
    let turn = changes.turns.take_own()?;
    // An operator may have drained or demoted a learner while it was examined.
    node.read(|state| fit.retain(|id| state.promotion_of(*id).is_some() && !state.drained.contains(id)));
    let request = match *promoted(node.read(membership).voters().len(), &fit) {
        [learner] => Request::Promote(learner),
        [first, second] => Request::PromoteAll(first, [second].into()),
        _ => return Ok(()),
    };
    changes.change_in_turn(&turn, request.clone()).await?;
    drop(turn);
    record(changes, &RequestedChange::Change(request), &Ok(())).await;
    Ok(())
}

/// Enters a change that an invitation has caused into the audit trail.
pub(super) async fn record(changes: &MembershipChanges, change: &RequestedChange, made: &Result<(), AdminError>) {
    let origin = Origin::here("an invitation");
    changes.audit.record(&origin, Action::of(change), outcome(made)).await;
}

/// Checks that a learner would be of use in an election with any of these voters, and in a write.
async fn examine(node: &Node, learner: &Member, fellows: &[&Member]) -> Result<(), Obstacle> {
    if node.read(|state| state.drained.contains(&learner.id)) {
        return Err(Obstacle::Drained);
    }
    let pairs = fellows
        .iter()
        .flat_map(|fellow| [(*fellow, learner), (learner, *fellow)]);
    try_join_all(pairs.map(async |(from, to)| dialing::check(node, from.id, to.id, &[&to.peer]).await)).await?;
    for at in &learner.peer {
        if let Ok(record) = node.identify(at, Some(learner.id)).await {
            // `false` says that no shortage was found before, so the limit for a new shortage applies.
            let shortage = disk_space::shortage(false, record.free_bytes.map(|free| (learner.id, free)));
            return match shortage {
                Some(short) => Err(Obstacle::NoRoom(short.free_mib)),
                None => Ok(()),
            };
        }
    }
    Err(Unreached::Unknown(learner.id).into())
}

fn pending_invitation(leader: &Leader, id: ControllerId) -> Option<TokenId> {
    leader.node().read(|state| state.promotion_of(id))
}

/// What `cluster demote` does to a learner that waits for its promotion; `None` for any other member.
pub(super) fn plan_to_cancel(leader: &Leader, id: ControllerId) -> Option<ChangePlan> {
    pending_invitation(leader, id)?;
    let unchanged = tolerance(leader.node(), &leader.node().read(membership), &leader.present());
    Some(ChangePlan {
        steps: vec![format!("ending the wait of controller {id} for its promotion")],
        warning: String::new(),
        failure_tolerance_before: unchanged,
        failure_tolerance_after: unchanged,
    })
}

/// Ends a learner's wait for its promotion by revoking its invitation. Returns whether the learner was waiting.
pub(super) async fn cancel(leader: &Leader, id: ControllerId) -> Result<bool, AdminError> {
    match pending_invitation(leader, id) {
        Some(invitation) => revoke_token(leader, invitation).await.map(|_| true),
        None => Ok(false),
    }
}
