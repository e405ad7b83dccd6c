//! Changes the membership, on the leader. It reads the state of the cluster, plans the change, runs its steps, and
//! reports the progress. `domain::membership_change` decides what is allowed, and Raft executes the steps.
//!
//! The `Origin` of a request is the operator who sent it, and the controller that forwarded it.
//!
//! Terms: strand in `guide/concepts.md`; turn in `controller/admin/membership/turns.rs`.

mod catching_up;
pub(crate) mod invited;
mod new_addresses;
mod newcomer;
mod progress;
mod promotion;
mod rollback;
pub(crate) mod services;
mod steps;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

pub(crate) use self::progress::pass_on;
pub(crate) use self::rollback::RollbackGuard;
pub(crate) use self::turns::{Turn, Turns};

use self::catching_up::added_but_behind;
use self::progress::{ProgressReporter, Report, describe};
use crate::cluster::endorsing::ListSigner;
use crate::cluster::host_guard::keeps_checks;
use crate::cluster::leader::{LEADER_WITHIN, LIVE_WITHIN, Leader, Origin, forwarded};
use crate::events::audit::{Action, Audit, outcome};

use crate::cluster::context::ControllerContext;
use crate::cluster::maintenance::{check_links, check_reach, left_behind, membership, tolerance};
use crate::transport::tasks::Tasks;
use pilothouse_balancer_rules::judgement::Drain;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::{Current, Plan, Refusal, Request, plan};
use pilothouse_proto::admin;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::change::RequestedChange;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::list_codec;

/// Longest wait for the response of a changed voter, before the failure tolerance is reported without it.
const COUNTS_WITHIN: Duration = Duration::from_secs(1);

/// Changes the membership. Clones share everything.
#[derive(Clone)]
pub(crate) struct MembershipChanges {
    pub(crate) leader: Leader,
    pub(crate) context: ControllerContext,
    /// Collects the controllers' signatures of each list. Some steps have to wait for them.
    pub(crate) endorsing: Arc<ListSigner>,
    pub(crate) audit: Audit,
    pub(crate) turns: Turns,
    pub(crate) rollback: RollbackGuard,
    pub(crate) tasks: Tasks,
}

impl MembershipChanges {
    /// Starts one change in a task of its own, on the leader. The change continues if the operator disconnects, because
    /// half a change is worse than either end.
    ///
    /// `requested` is the parsed form of `wire`, which holds the options and is sent on if leadership moves. `report`
    /// gets the progress and the result.
    pub(crate) async fn start(
        &self,
        requested: RequestedChange,
        wire: admin::ChangeRequest,
        origin: Origin,
        report: Report,
    ) -> Result<(), AdminError> {
        // The term is read before the wait for the turn, because the change that holds the turn may hand leadership
        // over meanwhile. This change then goes to the leader of a later term.
        let term = self.leader.node().status().term;
        let Ok(turn) = self.turns.take().await else {
            // The refusal is recorded in the audit trail too.
            return self
                .audit
                .run(origin, Action::of(&requested), async {
                    Err(AdminError::ChangeInProgress)
                })
                .await;
        };
        let span = change_span(&requested);
        let change = self.clone().run(turn, term, requested, wire, origin, report);
        self.tasks.spawn("membership change", change.instrument(span));
        Ok(())
    }

    /// The steps of a change, and what it does to the failure tolerance. This is the dry run, which changes nothing.
    /// `may_strand` says whether the operator accepts that routers may be stranded.
    pub(crate) async fn plan(
        &self,
        requested: RequestedChange,
        may_strand: bool,
    ) -> Result<admin::ChangePlan, AdminError> {
        let change = MembershipChange {
            changes: self,
            // The receiver is dropped at once, so progress goes only to the log.
            reporter: ProgressReporter(mpsc::channel(1).0),
            wait: false,
            voters_min: 0,
            may_strand,
        };
        // To demote a learner that waits for its promotion is to cancel that promotion.
        if let RequestedChange::Change(Request::Demote(id)) = requested
            && let Some(plan) = promotion::plan_to_cancel(&self.leader, id)
        {
            return Ok(plan);
        }
        let span = change_span(&requested);
        let (request, plan) = change.prepare(requested).instrument(span).await?;
        let now = self.leader.node().read(membership);
        let present = self.leader.present();
        Ok(admin::ChangePlan {
            steps: plan
                .steps
                .iter()
                .map(|step| describe(step, change.absent(&plan)))
                .collect(),
            warning: match request {
                Request::Remove(id) => left_behind(&self.context, id).await,
                _ => String::new(),
            },
            failure_tolerance_before: tolerance(self.leader.node(), &now, &present),
            failure_tolerance_after: tolerance(self.leader.node(), plan.memberships.last().unwrap_or(&now), &present),
        })
    }

    /// Plans a change and runs its steps, for a caller that holds the turn. It skips the further checks of `prepare`,
    /// sends no progress to an operator, and writes no audit entry.
    pub(crate) async fn change_in_turn(&self, _: &Turn, request: Request) -> Result<(), AdminError> {
        let change = MembershipChange {
            changes: self,
            reporter: ProgressReporter(mpsc::channel(1).0),
            wait: false,
            voters_min: 0,
            may_strand: false,
        };
        let span = change_span(&RequestedChange::Change(request.clone()));
        let plan = span.in_scope(|| change.plan(&request))?;
        change.run_steps(plan).instrument(span).await.map(drop)
    }

    /// The task of one change. `term` is the Raft term in which the request arrived.
    async fn run(
        self,
        turn: Turn,
        term: u64,
        requested: RequestedChange,
        wire: admin::ChangeRequest,
        origin: Origin,
        report: Report,
    ) {
        let reporter = ProgressReporter(report);
        let change = MembershipChange {
            changes: &self,
            reporter: reporter.clone(),
            wait: wire.wait,
            voters_min: wire.voters_min as usize,
            may_strand: wire.accept_stranded_routers,
        };
        let mut turn = Some(turn);
        let action = Action::of(&requested);
        let end = match change.carry_out(requested, term, &origin, &mut turn).await {
            Ok(End::Done(member)) => Ok(change.final_progress(member).await),
            // Leadership has moved to a controller that does the rest.
            Ok(End::HandedOver(leader)) => {
                drop(turn);
                return self.continue_on(leader, wire, &origin, reporter).await;
            }
            Err(error) => Err(error),
        };
        drop(turn);
        self.audit.record(&origin, action, outcome(&end)).await;
        reporter.end(end).await;
    }

    /// Forwards the change to the new leader, and passes its progress on.
    async fn continue_on(
        &self,
        leader: ControllerId,
        wire: admin::ChangeRequest,
        origin: &Origin,
        reporter: ProgressReporter,
    ) {
        let stream = match self.leader.client_for(leader, origin) {
            Ok(mut client) => client.change(wire).await.map_err(|error| forwarded(leader, error)),
            Err(error) => Err(error),
        };
        match stream {
            Ok(stream) => pass_on(leader, stream, reporter.0).await,
            Err(error) => reporter.end(Err(error)).await,
        }
    }
}

fn change_span(requested: &RequestedChange) -> Span {
    let change = match requested {
        // A drain and a new controller cause this request too.
        RequestedChange::Change(Request::SetServices(_)) => "bring the listed servers and drains up to date".to_owned(),
        _ => Action::of(requested).words,
    };
    tracing::debug_span!("membership", change)
}

/// `live` are the controllers on which the plan may count.
fn log_plan(planned: &Result<Plan, Refusal>, live: &BTreeSet<ControllerId>) {
    let live = Vec::from_iter(live.iter().map(|id| id.get()));
    match planned {
        Ok(plan) => tracing::debug!(
            steps = ?Vec::from_iter(plan.steps.iter().map(|step| describe(step, None))),
            ?live,
            reason = "each step leaves a live majority, and a list that routers accept",
            "planned the change"
        ),
        Err(refusal) => tracing::debug!(?live, reason = refusal.to_string(), "refused the change"),
    }
}

/// How a change ends on this controller.
enum End {
    /// The change is complete, and concerned this member.
    Done(ControllerId),
    /// Leadership has moved to the controller with this id, which does the rest.
    HandedOver(ControllerId),
}

/// One running change.
struct MembershipChange<'a> {
    changes: &'a MembershipChanges,
    reporter: ProgressReporter,
    /// Whether the operator asked to wait for a learner, or for a controller that moves.
    wait: bool,
    /// The fewest voters that must remain. A replacement sets it, because another replacement may have counted on the
    /// same new voter.
    voters_min: usize,
    /// Whether the operator accepts that routers may be stranded.
    may_strand: bool,
}

impl MembershipChange<'_> {
    fn node(&self) -> &Node {
        self.changes.leader.node()
    }

    /// Carries the change out. It releases the turn, by setting `turn` to `None`, while it waits for a learner or for a
    /// new leader. If this controller loses the leadership before the change begins, the leader of a term after `term`
    /// gets the change.
    async fn carry_out(
        &self,
        requested: RequestedChange,
        term: u64,
        origin: &Origin,
        turn: &mut Option<Turn>,
    ) -> Result<End, AdminError> {
        // To demote a learner that waits for its promotion is to cancel that promotion.
        if let RequestedChange::Change(Request::Demote(id)) = requested
            && promotion::cancel(&self.changes.leader, id).await?
        {
            return Ok(End::Done(id));
        }
        let deadline = Instant::now() + LEADER_WITHIN;
        let request = match self.prepare_and_run(requested, origin, turn).await {
            Ok((request, None)) => request,
            Ok((_, Some(next))) => return Ok(End::HandedOver(next)),
            // Nothing was changed, so the next leader can make the whole change.
            Err(AdminError::NoLeader) => {
                *turn = None;
                let next = self.changes.leader.elected_after(term, deadline).await;
                return next.map(End::HandedOver).ok_or(AdminError::NoLeader);
            }
            Err(error) => return Err(error),
        };
        let voters = self.node().read(membership).voters().len();
        if !promoted(&request).is_empty() && voters.is_multiple_of(2) {
            let fewer = voters.saturating_sub(1);
            self.reporter
                .report(format!(
                    "{voters} voters tolerate no more failures than {fewer}: aim for an odd number"
                ))
                .await;
        }
        let id = subject(&request).ok_or(AdminError::NotMember)?;
        if matches!(request, Request::Add(_) | Request::Promote(_))
            && let Some(turn) = turn
        {
            services::publish_newcomer(self.changes, turn, id).await;
        }
        if self.wait && matches!(request, Request::Add(_)) {
            *turn = None;
            self.reporter.report(format!("controller {id} is a learner now")).await;
            self.await_caught_up(id)
                .await
                .map_err(|why| added_but_behind(id, why))?;
        }
        Ok(End::Done(id))
    }

    /// Returns the request, and the new leader if the first step has handed leadership over.
    async fn prepare_and_run(
        &self,
        requested: RequestedChange,
        origin: &Origin,
        turn: &mut Option<Turn>,
    ) -> Result<(Request, Option<ControllerId>), AdminError> {
        if self.wait
            && let RequestedChange::Change(request) = &requested
        {
            self.await_learners(&promoted(request), turn).await?;
        }
        let action = Action::of(&requested);
        let (request, _) = self.prepare(requested).await?;
        // The start is recorded too, because a change has several steps, and this controller may not live to see the
        // last.
        self.changes.audit.record(origin, action, "started".into()).await;
        if let Request::Remove(leaving) = request {
            for line in services::keep_drained(self.changes, leaving).await? {
                self.reporter.report(line).await;
            }
        }
        // The stored servers on the leaving host are first listed under the other members too. No list may lack them,
        // or routers would forget their primary.
        if let Request::Remove(leaving) = request
            && let Some(records) = self.node().read(|state| services::before_removal(state, leaving))
        {
            self.run_steps(self.plan(&Request::SetServices(records))?).await?;
        }
        // The change is planned again, because a member may have failed while the entries above were written.
        let next = self.run_steps(self.plan(&request)?).await?;
        Ok((request, next))
    }

    /// Checks the request, and plans it. This changes nothing.
    async fn prepare(&self, requested: RequestedChange) -> Result<(Request, Plan), AdminError> {
        self.changes.leader.confirm().await?;
        self.changes.leader.await_first_answers().await;
        let request = match requested {
            RequestedChange::Add { peer } => {
                self.reporter
                    .report(format!("identifying the controller at {peer}"))
                    .await;
                Request::Add(newcomer::new_member(self.node(), &peer).await?)
            }
            RequestedChange::Change(request) => new_addresses::as_swap(self.node(), &request).await.unwrap_or(request),
        };
        let plan = self.plan(&request)?;
        if plan
            .memberships
            .last()
            .is_some_and(|last| last.voters().len() < self.voters_min)
        {
            return Err(AdminError::StepFailed {
                step: "the removal".to_owned(),
                reason: format!(
                    "another change has taken a voter, so fewer than {} would remain",
                    self.voters_min
                ),
            });
        }
        if let Request::Remove(leaving) | Request::Demote(leaving) = request
            && let Some(after) = plan.memberships.last()
        {
            // If the leader itself leaves, the remaining voters must be able to reach each other for an election.
            check_links(&self.changes.leader, after, leaving)?;
        }
        if let Request::Remove(id) = &request
            && !self.may_strand
        {
            // Routers and services must be able to do without this member, and it must not have the only copy of a
            // health check. Its host may be switched off, so its servers count as drained. The two `None`s say that no
            // successor is named, and that this is no repeated check of a drain.
            check_reach(&self.changes.context, *id, Drain::Address, None, None).await?;
            keeps_checks(&self.changes.context, *id).await?;
        }
        Ok((request, plan))
    }

    /// The last message of a successful change of `member`, with the new failure tolerance.
    async fn final_progress(&self, member: ControllerId) -> admin::ChangeProgress {
        // A voter that has just moved, or begun to vote, counts once it has responded.
        if self.node().read(membership).voters().contains(&member) {
            let counts = self
                .node()
                .await_status(|raft| raft.caught_up(LIVE_WITHIN).any(|id| id == member));
            let _ = tokio::time::timeout(COUNTS_WITHIN, counts).await;
        }
        let now = self.node().read(membership);
        admin::ChangeProgress {
            message: "done".to_owned(),
            done: true,
            member: member.get(),
            warning: match now.member(member) {
                None => left_behind(&self.changes.context, member).await,
                Some(_) => String::new(),
            },
            failure_tolerance: tolerance(self.changes.leader.node(), &now, &self.changes.leader.present()),
        }
    }

    /// Has `domain::membership_change` plan a request against the applied membership and the members that are live now.
    fn plan(&self, request: &Request) -> Result<Plan, AdminError> {
        let raft = self.node().status();
        let leader = raft.id.filter(|_| raft.leads()).ok_or(AdminError::NoLeader)?;
        let mut live: BTreeSet<_> = raft.live(LIVE_WITHIN).collect();
        if let Request::Remove(leaving) | Request::Demote(leaving) = request {
            // A drained member may be stopped at any time, so the remaining voters must not depend on it.
            self.node()
                .read(|state| live.retain(|id| id == leaving || !state.drained.contains(id)));
        }
        let lag_entries: BTreeMap<_, _> = raft
            .members
            .keys()
            .filter_map(|id| Some((*id, raft.lag_entries(*id)?)))
            .collect();
        let newest = self.changes.context.publisher.newest();
        // The planner uses this to ask whether routers that hold the published list would accept a new one.
        let judge = |list: &pilothouse_domain::controller_list::ControllerList| {
            list_codec::judge(list, newest.as_deref().map(list_codec::Publication::held))
        };
        self.node().read(|state| {
            let (Some(applied), Some(identity)) = (&state.membership, &state.identity) else {
                return Err(AdminError::NoLeader);
            };
            let current = Current {
                membership: &applied.membership,
                position: applied.position,
                identity,
                used_ids: &state.used_ids,
                leader,
                live: &live,
                lag_entries: &lag_entries,
            };
            let planned = plan(&current, request, &judge);
            log_plan(&planned, &live);
            Ok(planned?)
        })
    }
}

/// The learners that a request promotes.
fn promoted(request: &Request) -> Vec<ControllerId> {
    match request {
        Request::Promote(id) => vec![*id],
        Request::PromoteAll(first, others) => [first].into_iter().chain(others).copied().collect(),
        _ => Vec::new(),
    }
}

/// The member that a request is about.
fn subject(request: &Request) -> Option<ControllerId> {
    match request {
        Request::Add(member) => Some(member.id),
        Request::Promote(id)
        | Request::PromoteAll(id, _)
        | Request::Demote(id)
        | Request::Remove(id)
        | Request::SetZone(id, _)
        | Request::Readdress { id, .. } => Some(*id),
        Request::SwapAddresses(pair) => Some(pair[0].id),
        Request::SetServices(_) => None,
    }
}
