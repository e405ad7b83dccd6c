//! Adds the controllers that have used an invitation, and promotes them. Runs on the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{MembershipChanges, newcomer, services};
use crate::cluster::leader::{LIVE_WITHIN, Origin};
use crate::cluster::maintenance::membership;
use crate::events::audit::{Action, outcome};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::invitation::{Invitation, promoted};
use pilothouse_domain::membership_change::{CAUGHT_UP_LAG_ENTRIES_MAX, Request};
use pilothouse_domain::state::ClusterState;
use pilothouse_rpc::convert::change::RequestedChange;
use pilothouse_rpc::errors::AdminError;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long the voters must stay the same before a promotion, so that it does not come between the steps of an operator.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
/// A failure to add a controller is reported once it has lasted this long. At first the controller is still starting.
const REPORTED_AFTER: Duration = Duration::from_secs(15);

/// Runs until the controller stops.
pub(crate) async fn follow(changes: MembershipChanges) {
    let node = changes.leader.node();
    let (mut voters, mut since) = (Default::default(), Instant::now());
    let mut report_at: BTreeMap<ControllerId, Option<Instant>> = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if node.read(|state| state.invitations.is_empty()) || !node.status().leads() {
            continue;
        }
        let now_ms = node.clock_ms();
        let used: Vec<_> = node.read(|state| {
            let open = state.open_invitations(now_ms).map(|(_, one)| one);
            open.filter(|one| one.used_by.is_some()).cloned().collect()
        });
        report_at.retain(|id, _| used.iter().any(|one| one.controller == *id));
        for invitation in &used {
            let (id, added) = (invitation.controller, add(&changes, invitation).await);
            let due = report_at.entry(id).or_insert(Some(Instant::now() + REPORTED_AFTER));
            if added.is_ok() || due.take_if(|at| *at <= Instant::now()).is_some() {
                let peer = invitation.peer.clone();
                record(&changes, &RequestedChange::Add { peer }, &added).await;
            }
        }
        let present = node.read(membership).voters();
        if present != voters {
            (voters, since) = (present, Instant::now());
        } else if since.elapsed() >= SETTLED_AFTER {
            promote(&changes, voters.len()).await;
        }
    }
}

async fn add(changes: &MembershipChanges, invitation: &Invitation) -> Result<(), AdminError> {
    let member = newcomer::new_member(changes.leader.node(), &invitation.peer).await?;
    if member.id != invitation.controller {
        return Err(AdminError::Invalid {
            what: "the invited address",
            reason: format!("controller {} listens there", member.id),
        });
    }
    let turn = changes.turns.take_own()?;
    changes.make(&turn, Request::Add(member)).await?;
    services::publish_newcomer(changes, &turn, invitation.controller).await;
    Ok(())
}

async fn promote(changes: &MembershipChanges, voters: usize) {
    let (raft, mut ready) = (
        changes.leader.node().status(),
        changes.leader.node().read(ClusterState::invited_learners),
    );
    let is_caught_up = |id| raft.lag_entries(id).is_some_and(|lag| lag <= CAUGHT_UP_LAG_ENTRIES_MAX);
    ready.retain(|id| is_caught_up(*id) && raft.live(LIVE_WITHIN).any(|live| live == *id));
    let request = match *promoted(voters, &ready) {
        [one] => Request::Promote(one),
        [one, other] => Request::PromoteAll(one, [other].into()),
        _ => return,
    };
    let made = async { changes.make(&changes.turns.take_own()?, request.clone()).await };
    match made.await {
        Ok(()) => record(changes, &RequestedChange::Change(request), &Ok(())).await,
        Err(error) => tracing::debug!(%error, "cannot promote an invited controller yet"),
    }
}

async fn record(changes: &MembershipChanges, change: &RequestedChange, made: &Result<(), AdminError>) {
    if let Err(error) = made {
        tracing::warn!(%error, "cannot add an invited controller; trying until its invitation ends");
    }
    let origin = Origin::here("an invitation");
    changes.audit.record(&origin, Action::of(change), outcome(made)).await;
}
