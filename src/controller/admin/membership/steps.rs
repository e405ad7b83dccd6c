//! Runs the steps of a planned change of membership, one after the other, on the leader. A member cannot sign after it
//! has left, so some steps first wait until the current list is endorsed.
//!
//! Terms: endorsement in `domain/list/endorsement.rs`.

use std::time::Duration;

use tokio::time::Instant;

use super::progress::{describe, failed};
use super::{MembershipChange, MembershipChanges, new_addresses};
use crate::cluster::leader::LIVE_WITHIN;
use crate::cluster::maintenance::membership;
use crate::transport::peers;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::{Plan, Step};
use pilothouse_domain::state::LogPosition;
use pilothouse_raft::ChangeError;
use pilothouse_rpc::errors::AdminError;

/// The pause between two attempts to confirm new addresses.
const CONFIRM_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Longest wait for a restart at new addresses, if the operator asked to wait. No other change runs meanwhile.
const MOVED_WITHIN: Duration = Duration::from_secs(300);
/// Longest wait for the signatures of the current list before a member leaves.
const ENDORSED_WITHIN: Duration = Duration::from_secs(10);

const BOTH_MUST_SIGN: &str = "both voters must sign this change, and one does not store new entries; fix its disk or its \
    network, or see `pilothouse help recovery`";

impl MembershipChange<'_> {
    /// Runs the steps of a plan. If the first step hands leadership over, returns the new leader, which does the rest.
    pub(super) async fn run_steps(&self, plan: Plan) -> Result<Option<ControllerId>, AdminError> {
        let MembershipChanges { rollback, context, .. } = self.changes;
        if self.may_strand {
            rollback.accept(context).await;
        } else if !plan.steps.is_empty() {
            rollback.check(context).await?;
        }
        // This is the log position of the last membership entry. A step that writes fails if there is a newer one. Each
        // step returns the position for the next step.
        let mut precondition = plan.precondition;
        let absent = self.absent(&plan);
        for step in &plan.steps {
            let what = describe(step, absent);
            self.reporter.report(what.clone()).await;
            // No step of this plan has written a membership entry yet.
            let is_unchanged = precondition == plan.precondition;
            match step {
                Step::HandOver { to } => {
                    self.node()
                        .transfer_leadership(*to)
                        .await
                        .map_err(|why| step_error(&what, is_unchanged, &why))?;
                    return Ok(Some(*to));
                }
                Step::NotifyRemoved(member) => {
                    if let Err(status) = peers::notify_removed(self.node(), member).await {
                        let why = status.message();
                        self.reporter
                            .report(format!("could not notify it; it will find out by itself: {why}"))
                            .await;
                    }
                }
                Step::AwaitApplied(id) if Some(*id) == absent => {}
                step => {
                    if let Some(trial) = self.trial_before(step) {
                        let tried = self.execute(&trial, precondition).await;
                        precondition = tried.map_err(|why| match why {
                            ChangeError::Deadline { .. } => AdminError::StepFailed {
                                step: what.clone(),
                                reason: BOTH_MUST_SIGN.to_owned(),
                            },
                            why => step_error(&what, is_unchanged, &why),
                        })?;
                    }
                    if needs_saved_list(step) {
                        let endorsed = self.changes.endorsing.until_endorsed(ENDORSED_WITHIN).await;
                        endorsed.map_err(|reason| AdminError::StepFailed {
                            step: what.clone(),
                            reason,
                        })?;
                    }
                    let done = self.execute(step, precondition).await;
                    precondition = done.map_err(|why| step_error(&what, is_unchanged, &why))?;
                }
            }
        }
        Ok(None)
    }

    /// Returns the step that must succeed before a change from two voters to one; `None` for other steps, or if lists
    /// are not signed. That change commits without the leaving voter, but its list needs that voter's signature. The
    /// trial commits the same two voters again, which needs both, and so shows that the leaving voter can still write
    /// and sign.
    fn trial_before(&self, step: &Step) -> Option<Step> {
        let voters = self.node().read(membership).voters();
        let leaves_one = matches!(step, Step::SetVoters(next) if next.len() == 1);
        (leaves_one && voters.len() == 2 && self.changes.endorsing.endorses()).then_some(Step::SetVoters(voters))
    }

    /// Executes a step. A confirmation of new addresses is repeated for as long as the operator waits for it.
    async fn execute(&self, step: &Step, precondition: LogPosition) -> Result<LogPosition, ChangeError> {
        let deadline = Instant::now() + MOVED_WITHIN;
        loop {
            let result = new_addresses::execute(self.node(), step, precondition).await;
            // The channel of the reporter is closed once the operator has disconnected.
            let operator_waits = self.wait && !self.reporter.0.is_closed() && Instant::now() < deadline;
            match result {
                Err(ChangeError::Unconfirmed { id, at, reason }) if operator_waits && self.node().status().leads() => {
                    self.reporter
                        .report(format!("waiting for controller {id} to listen at {at}: {reason}"))
                        .await;
                    // The step fails at once if only the other members cannot reach the leader's new address.
                    tokio::time::sleep(CONFIRM_AGAIN_AFTER).await;
                }
                done => return done,
            }
        }
    }

    /// The controller that the plan removes, if it does not respond, so that waiting for it would be in vain.
    pub(super) fn absent(&self, plan: &Plan) -> Option<ControllerId> {
        plan.steps.iter().find_map(|step| match step {
            Step::RemoveLearner(id) if !self.responds(*id) => Some(*id),
            _ => None,
        })
    }

    fn responds(&self, id: ControllerId) -> bool {
        self.node().status().live(LIVE_WITHIN).any(|live| live == id)
    }
}

/// The error for a failed step. If the leadership is lost before anything has changed, it is `NoLeader`, on which
/// `carry_out` passes the whole change to the next leader.
fn step_error(step: &str, is_unchanged: bool, why: &ChangeError) -> AdminError {
    match why {
        ChangeError::NotLeader { .. } if is_unchanged => AdminError::NoLeader,
        _ => failed(step, why),
    }
}

/// Whether the current list must be signed and saved before this step, because its signatures cannot be collected
/// afterwards. Routers need them to follow a cluster that shrinks to one voter.
fn needs_saved_list(step: &Step) -> bool {
    matches!(step, Step::RemoveLearner(_)) || matches!(step, Step::SetVoters(voters) if voters.len() == 1)
}
