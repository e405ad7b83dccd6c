//! Adds the controllers that have used an invitation, and revokes the invitations that are no longer needed. An
//! invitation is for a given id and peer address. The controller is added as a learner, and `promotion` may then make
//! it a voter. Every controller runs the task, but it acts only on the leader.
//!
//! Terms: invitation in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{MembershipChanges, newcomer, promotion, services};
use crate::cluster::decisions::revoke_token;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::invitation::Invitation;
use pilothouse_domain::membership_change::Request;
use pilothouse_ops::events::Events;
use pilothouse_rpc::convert::change::RequestedChange;
use pilothouse_rpc::errors::AdminError;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A failure to add a controller is reported once it has lasted this long. At first the controller is still starting.
const REPORTED_AFTER: Duration = Duration::from_secs(15);

/// Runs until the controller stops.
pub(crate) async fn admit_and_promote(changes: MembershipChanges, events: Events) {
    tokio::join!(admit(&changes), promotion::promote_invited_learners(&changes, &events));
}

async fn admit(changes: &MembershipChanges) {
    let node = changes.leader.node();
    // For each controller that cannot be added, this holds when to report that, or `None` once it was reported.
    let mut report_at: BTreeMap<ControllerId, Option<Instant>> = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if node.read(|state| state.invitations.is_empty()) || !node.status().leads() {
            continue;
        }
        let now_ms = node.clock_ms();
        let used: Vec<_> = node.read(|state| {
            let open = state.open_invitations(now_ms).map(|(_, invitation)| invitation);
            open.filter(|invitation| invitation.used_by.is_some())
                .cloned()
                .collect()
        });
        report_at.retain(|id, _| used.iter().any(|invitation| invitation.controller == *id));
        for invitation in &used {
            let id = invitation.controller;
            let added = add(changes, invitation).await;
            let due = report_at.entry(id).or_insert(Some(Instant::now() + REPORTED_AFTER));
            // `take_if` leaves `None` behind, so a lasting failure is reported once.
            let is_overdue = added.is_err() && due.take_if(|at| *at <= Instant::now()).is_some();
            if added.is_ok() || is_overdue {
                if let Err(error) = &added {
                    tracing::warn!(%error, "cannot add an invited controller; trying until its invitation ends");
                }
                let peer = invitation.peer.clone();
                // The audit trail gets the success, or the lasting failure.
                promotion::record(changes, &RequestedChange::Add { peer }, &added).await;
            }
        }
        // A spent invitation has expired or done its work, but the state still holds its secret.
        for id in node.read(|state| state.spent_invitations(now_ms)) {
            if let Err(error) = revoke_token(&changes.leader, id).await {
                tracing::debug!(%error, "cannot revoke a spent invitation yet");
            }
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
    // This fails while another change runs, and the next round tries again.
    let turn = changes.turns.take_own()?;
    changes.change_in_turn(&turn, Request::Add(member)).await?;
    services::publish_newcomer(changes, &turn, invitation.controller).await;
    Ok(())
}
