//! `cluster replace`: adds the new controller, moves the stored servers of the old host to the new host, promotes the
//! new controller, and drains and removes the old controller. Stored servers are those that `cluster services set` has
//! defined, as opposed to those in the controllers' configuration files.
//!
//! The new controller gets its vote before the old controller loses its vote, so the failure tolerance does not fall,
//! unless the new controller votes already. Without `--accept-risk`, the new servers must work before the old servers
//! are drained. The command looks for obstacles that waiting cannot cure before it moves anything.

mod backups;
mod newcomer;
mod plan;
mod servers;

use std::time::Duration;

use self::newcomer::Newcomer;
use self::plan::{Plan, Step, votes};
use self::servers::START_IT;
use super::arguments::ClusterReplace;
use super::draining::Drained;
use super::membership::{self, consent, lowers_tolerance, removal};
use super::render::MembershipChange;
use super::services::hosts::{named, stored_on};
use super::status;
use super::waiting::{Reply, Wait, in_turn, patient};
use pilothouse_balancer_rules::drain_wait::OPERATOR_TIMEOUT;
use pilothouse_console::flags::Reach;
use pilothouse_console::membership_change::carry_out;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::announced;
use pilothouse_console::reach::{WAIT_MAX, within};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::Backoff;
use pilothouse_proto::admin::change_request::Change as Wire;
use pilothouse_proto::admin::{ChangePlan, ChangeRequest, DrainRequest, MemberStatus, StatusResponse};
use pilothouse_rpc::status::{NO_WORKING_ADDRESS, REACH_UNKNOWN, STRANDS_ROUTERS};

pub(super) const INTERRUPTED: &str = "error: interrupted: the controllers finish only the current step of the replacement, \
    and what is drained stays drained\n\
    hint: repeat the same line to continue";
/// Longest wait for the zone, services and checks in the file of a controller that has just joined.
const CONFIGURATION_TIMEOUT: Duration = Duration::from_secs(5);

struct Replacement {
    asked: ClusterReplace,
    old: ControllerId,
    /// How single requests reach the cluster, without `--timeout`. That limit applies to whole steps, and stays in
    /// `asked`.
    reach: Reach,
    console: Console,
}

pub(super) async fn run(mut asked: ClusterReplace, console: Console) -> Result<ExitStatus, Failure> {
    // The changes of the membership wait until they are possible, as with `--wait`.
    asked.change.wait = true;
    let old = asked.id.resolve(&asked.change.reach, console).await?;
    let cluster = status::of_leader(&asked.change.reach).await?;
    let replacement = Replacement {
        reach: patient(&asked.change.reach),
        asked,
        old,
        console,
    };
    let added = replacement.added(&cluster);
    let old = member(&cluster, replacement.old.get());
    if old.is_err()
        && let Some(new) = &added
    {
        return replacement.report_finished(&cluster, new);
    }
    let old = old?;
    // The new controller may not be a member yet, so the checks and the dry run use a draft of the plan.
    let new = added.unwrap_or_else(|| replacement.expected(&old));
    let draft = Plan::new(&cluster, old, new)?;
    let tolerance = replacement.tolerance_afterwards(&draft).await?;
    replacement.try_additions(&draft, &cluster).await?;
    for note in draft.notes_on_primaries(&cluster) {
        console.note(&format!("note: {note}"));
    }
    if replacement.asked.change.dry_run {
        replacement.confirm_lost_settings().await?;
        return replacement.show_dry_run(&draft, &cluster, tolerance).await;
    }

    // The changes begin here. The real plan needs the addresses and the configuration of the added controller.
    let mut plan = replacement.plan_with(replacement.add_newcomer().await?).await?;
    // Another replacement may have removed a voter since the draft was checked.
    plan.voters_min = draft.voters_min;
    // The new controller's settings count only once it is a member. Nothing has moved yet.
    replacement.confirm_lost_settings().await?;
    for (at, step) in plan.steps.iter().enumerate() {
        console.note(&plan.describe(step));
        let wait = Wait::new(replacement.asked.change.reach.deadline_or(OPERATOR_TIMEOUT), console);
        // The steps that are done and left are printed when this step first has to wait, or else if it fails.
        let mut wait = wait.with_context(plan.progress(at));
        if let Err(failure) = replacement.take_step(step, &plan, &mut wait).await {
            console.note("the replacement has stopped");
            if let Some(progress) = wait.into_context() {
                console.note(&progress);
            }
            // If this fails too, `check` shows the drain.
            let _ = replacement.undrain_if_needed(&plan).await;
            return Err(failure);
        }
    }
    Ok(ExitStatus::Done)
}

fn change_of(wire: Wire) -> ChangeRequest {
    ChangeRequest {
        change: Some(wire),
        ..ChangeRequest::default()
    }
}

fn member(cluster: &StatusResponse, id: u64) -> Result<MemberStatus, Failure> {
    let found = cluster.members.iter().find(|member| member.id == id).cloned();
    found
        .ok_or_else(|| Failure::new(format!("controller {id} is not a member")).hint("`pilothouse members` shows them"))
}

impl Replacement {
    async fn cluster(&self) -> Result<StatusResponse, Failure> {
        status::of_leader(&self.reach).await
    }

    async fn confirm_lost_settings(&self) -> Result<(), Failure> {
        membership::confirm_lost_settings(self.old, &self.cluster().await?, &self.asked.change, self.console).await
    }

    const fn accepts_risk(&self) -> bool {
        self.asked.leaving.accept_risk.is_some()
    }

    fn report_finished(&self, cluster: &StatusResponse, new: &MemberStatus) -> Result<ExitStatus, Failure> {
        let id = self.old.get();
        self.console.note(&format!(
            "nothing is left to do: {} is a member, and controller {id} is not",
            named(new)
        ));
        let done = MembershipChange {
            change: "remove",
            member: id,
            others: Vec::new(),
            failure_tolerance: cluster.failure_tolerance,
        };
        membership::print(&done, &self.asked.change, self.console)?;
        Ok(ExitStatus::Done)
    }

    /// The failure tolerance after the removal if the new controller votes already, and otherwise `None`. A new
    /// controller that already votes looks like a mistyped `--peer`, so the tolerance may fall to 0 only with
    /// `--peer-is-voter`.
    async fn tolerance_afterwards(&self, plan: &Plan) -> Result<Option<u32>, Failure> {
        if !votes(&plan.new) {
            return Ok(None);
        }
        // This dry run is for the tolerance alone, so the leader must not refuse it because of routers.
        let unguarded = ChangeRequest {
            accept_stranded_routers: true,
            ..removal(self.old, &self.asked.leaving)
        };
        let planned = in_turn(&self.reach, async |mut client| {
            client.plan_change(unguarded.clone()).await
        });
        let removal = planned.await?.or_fail()?;
        if !lowers_tolerance(&removal) || removal.failure_tolerance_after > 0 || self.asked.peer_is_voter {
            return Ok(Some(removal.failure_tolerance_after));
        }
        let message = format!(
            "{} votes already, so the failure tolerance would fall to 0",
            named(&plan.new)
        );
        Err(Failure::new(message)
            .hint("if it is the successor, as in a cluster of two, add --peer-is-voter; otherwise correct --peer"))
    }

    async fn show_dry_run(
        &self,
        plan: &Plan,
        cluster: &StatusResponse,
        tolerance: Option<u32>,
    ) -> Result<ExitStatus, Failure> {
        let mut shown = ChangePlan {
            failure_tolerance_before: cluster.failure_tolerance,
            failure_tolerance_after: tolerance.unwrap_or_else(|| plan.tolerance_after_exchange(cluster)),
            ..ChangePlan::default()
        };
        match self.find_newcomer().await? {
            Newcomer::Member(id) => {
                // This only prints the warnings, and fails where the real run would.
                self.plan_with(id).await?;
            }
            Newcomer::Blank(addition) => shown.steps = addition.steps,
            Newcomer::Invited(_) => shown
                .steps
                .push(format!("waiting for the invited controller at {}", self.asked.peer)),
        }
        let services = plan::definitions(cluster).services;
        for step in &plan.steps {
            shown.steps.push(plan.describe(step));
            let Step::Move(batch) = step else { continue };
            for name in batch {
                shown.steps.extend(
                    plan.moves
                        .of(&services[name])
                        .map(|(old, new)| format!("  {name}: + server {new}, - server {old}")),
                );
            }
        }
        // In a dry run, `consent` prints the plan and asks nothing.
        consent(&shown, &self.asked.change, self.console).map(|_| ExitStatus::Done)
    }

    /// Plans with what the member `new` advertises and has configured, and prints the warnings. The configuration of a
    /// member that has just joined may arrive late, so this retries for up to `CONFIGURATION_TIMEOUT`.
    async fn plan_with(&self, new: u64) -> Result<Plan, Failure> {
        let mut wait = Wait::new(CONFIGURATION_TIMEOUT, self.console);
        loop {
            let cluster = self.cluster().await?;
            let plan = Plan::new(&cluster, member(&cluster, self.old.get())?, member(&cluster, new)?)?;
            let line = format!("waiting for the configuration of {}", named(&plan.new));
            if let Some(obstacle) = plan.obstacle(&cluster).filter(|_| !self.accepts_risk()) {
                wait.saying(line, obstacle).await?;
                continue;
            }
            let lacks_zone = plan.new.zone.is_empty() && !plan.old.zone.is_empty();
            // `because` sleeps, and fails once the time is over. A zone that is still missing then is only a warning.
            if lacks_zone && wait.because(Failure::new(line)).await.is_ok() {
                continue;
            }
            for warning in plan.warnings(&cluster) {
                self.console.note(&format!("warning: {warning}"));
            }
            return Ok(plan);
        }
    }

    async fn take_step(&self, step: &Step, plan: &Plan, wait: &mut Wait) -> Result<(), Failure> {
        match step {
            Step::Move(batch) => self.move_services(batch, plan, wait).await,
            Step::Promote => {
                self.until_services_work_without_old_host(plan, wait).await?;
                self.promote(plan.new.id).await
            }
            Step::Drain => {
                self.until_services_work_without_old_host(plan, wait).await?;
                self.until_reached(plan).await?;
                let before = self.cluster().await?;
                // This is the real drain. The two waits above have sent it as a dry run.
                match self.drain(plan, false).await? {
                    Reply::Refused(_, failure) => Err(failure),
                    Reply::Done(_) => {
                        let host = Drained::Host(self.drain_request(plan));
                        self.draining(host, &before).finish().await.map(drop)
                    }
                }
            }
            Step::Remove => {
                self.until_reached(plan).await?;
                let servers = stored_on(&self.cluster().await?, plan.new.id);
                self.until_new_host_works(plan, servers.iter(), START_IT, wait).await?;
                let ClusterReplace { leaving, change, .. } = &self.asked;
                let before = self.cluster().await?;
                membership::remove_member(self.old, plan.voters_min, &before, leaving, change, self.console)
                    .await
                    .map(drop)
            }
        }
    }

    /// Ends the drain of the old controller if another replacement has taken the new voter. The old controller must
    /// then count for the failure tolerance again. A drain that is older than `plan` stays.
    async fn undrain_if_needed(&self, plan: &Plan) -> Result<(), Failure> {
        let cluster = status::ask(&self.reach).await?;
        if plan.require_voters(&cluster).is_ok() || plan.old.drained || !member(&cluster, plan.old.id)?.drained {
            return Ok(());
        }
        let lift = DrainRequest {
            lift: true,
            ..self.drain_request(plan)
        };
        in_turn(&self.reach, async |mut client| client.drain(lift).await)
            .await?
            .or_fail()?;
        self.console.note(&format!(
            "{} serves again; `pilothouse cluster services set` adds back the servers that have moved",
            named(&plan.old)
        ));
        Ok(())
    }

    fn drain_request(&self, plan: &Plan) -> DrainRequest {
        DrainRequest {
            controller: plan.old.id,
            successor: plan.new.id,
            accept_stranded_routers: self.accepts_risk(),
            ..DrainRequest::default()
        }
    }

    async fn drain(&self, plan: &Plan, dry_run: bool) -> Result<Reply<ChangePlan>, Failure> {
        let drain = DrainRequest {
            dry_run,
            ..self.drain_request(plan)
        };
        in_turn(&self.reach, async |mut client| client.drain(drain).await).await
    }

    /// Waits until the services in the controllers' files have a working server without the old host. It finds that out
    /// with dry runs of the drain. Other refusals are left to the steps that they concern.
    async fn until_services_work_without_old_host(&self, plan: &Plan, wait: &mut Wait) -> Result<(), Failure> {
        while !plan.old.services.is_empty()
            && let Reply::Refused(reason, obstacle) = self.drain(plan, true).await?
            && reason == NO_WORKING_ADDRESS
        {
            wait.because(obstacle).await?;
        }
        Ok(())
    }

    /// Waits until the routers reach the new controller, as dry runs of the drain show. A router that dialed the
    /// controller too early backs off before its next attempt, so the time limit is twice the longest backoff.
    async fn until_reached(&self, plan: &Plan) -> Result<(), Failure> {
        let mut wait = Wait::new(2 * Backoff::DIAL.cap, self.console);
        while let Reply::Refused(reason, obstacle) = self.drain(plan, true).await?
            && [STRANDS_ROUTERS, REACH_UNKNOWN].contains(&reason.as_str())
        {
            wait.saying(format!("waiting for routers to reach {}", named(&plan.new)), obstacle)
                .await?;
        }
        Ok(())
    }

    /// Promotes the new controller without printing the leader's steps, which would warn of an even number of voters.
    /// An error is ignored if the controller votes nevertheless, because the leader may promote an invited controller
    /// by itself.
    async fn promote(&self, id: u64) -> Result<(), Failure> {
        let promotion = ChangeRequest {
            wait: true,
            ..change_of(Wire::Promote(id))
        };
        let deadline = self.asked.change.reach.deadline_or(WAIT_MAX);
        let promoting = within(deadline, carry_out(promotion, &self.reach, |_| {}));
        match announced(&format!("waiting for controller {id} to catch up"), promoting).await {
            Err(failure) if !votes(&member(&self.cluster().await?, id)?) => Err(failure),
            _ => Ok(()),
        }
    }
}
