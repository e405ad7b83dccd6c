//! Changes of the membership: their plan, the operator's consent, and their progress.
//!
//! A plan is the leader's response to a dry run: the steps of a change, and the failure tolerance before and after it.
//!
//! Terms: failure tolerance in `guide/concepts.md`.

use super::arguments::{ChangeFlags, RemovalFlags};
use super::render::{MembershipChange, changed};
use super::services::hosts::stored_on;
use super::services::primaries;
use super::{needed, render};
use crate::routers::convergence::converge;
use crate::routers::render_fleet::spread;
use pilothouse_console::flags::Output;
use pilothouse_console::if_needed::{IfNeeded, unchanged};
use pilothouse_console::lifetimes::KEYS_LEFT_BEHIND;
use pilothouse_console::membership_change::carry_out;
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::{Console, Tone};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::json;
use pilothouse_console::reach::{CHANGE_MAX, WAIT_MAX, request, resolve_destination, within};
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::admin::change_request::Change as Wire;
use pilothouse_proto::admin::{ChangePlan, ChangeRequest, StatusResponse};

/// Makes one change of the membership, after a dry run or a question if the flags call for that. `name` is the change
/// as the output calls it, and `change` has the flags of the command.
pub(crate) async fn change_membership(
    name: &'static str,
    wire: Wire,
    change: ChangeFlags,
    if_needed: IfNeeded,
    console: Console,
) -> Result<ExitStatus, Failure> {
    if if_needed.is_given && needed::is_done(&wire, &change.reach).await? {
        return unchanged(&change.reach, console);
    }
    let asked = ChangeRequest {
        change: Some(wire),
        ..ChangeRequest::default()
    };
    if plan_and_confirm(&asked, &change, console).await? {
        let outcome = run(name, asked, &change, console).await?;
        print(&outcome, &change, console)?;
    }
    Ok(ExitStatus::Done)
}

pub(super) fn removal(id: ControllerId, leaving: &RemovalFlags) -> ChangeRequest {
    ChangeRequest {
        change: Some(Wire::Remove(id.get())),
        wait: false,
        voters_min: 0,
        accept_stranded_routers: leaving.accept_risk.is_some(),
    }
}

/// `cluster remove`
pub(super) async fn remove(
    id: ControllerId,
    leaving: &RemovalFlags,
    change: &ChangeFlags,
    console: Console,
) -> Result<ExitStatus, Failure> {
    // An error is ignored here, because the removal itself then fails with a better reason.
    let before = super::status::ask(&change.reach).await.unwrap_or_default();
    confirm_lost_settings(id, &before, change, console).await?;
    remove_member(id, 0, &before, leaving, change, console).await
}

/// Warns of settings that the cluster would lose with the controller `id`. It then asks, except with `--yes` or
/// `--dry-run`.
pub(super) async fn confirm_lost_settings(
    id: ControllerId,
    cluster: &StatusResponse,
    change: &ChangeFlags,
    console: Console,
) -> Result<(), Failure> {
    let last_settings = super::leaving::last_settings(id.get(), cluster, &change.reach).await;
    last_settings.iter().for_each(|warning| console.note(warning));
    if !last_settings.is_empty() && !change.yes && !change.dry_run {
        confirm(console)?;
    }
    Ok(())
}

/// Removes a controller. The leader refuses if fewer than `voters_min` voters would be left; 0 sets no such limit.
pub(super) async fn remove_member(
    id: ControllerId,
    voters_min: u32,
    before: &StatusResponse,
    leaving: &RemovalFlags,
    change: &ChangeFlags,
    console: Console,
) -> Result<ExitStatus, Failure> {
    primaries::announce(before, &primaries::without_member(before, id.get()), console);
    for address in stored_on(before, id.get()) {
        console.note(&format!(
            "warning: {address} on its host stays in its services; `pilothouse cluster services set` changes them"
        ));
    }
    if !plan_and_confirm(&removal(id, leaving), change, console).await? {
        return Ok(ExitStatus::Done);
    }
    super::leaving::save_audit_entries(id.get(), before, &change.reach, console).await;
    let request = ChangeRequest {
        voters_min,
        ..removal(id, leaving)
    };
    let outcome = run("remove", request, change, console).await?;
    print(&outcome, change, console)?;
    await_routers(leaving, change, console).await
}

/// `cluster remove --if-needed`, which also succeeds if the controller is already removed.
pub(super) async fn remove_if_needed(
    id: ControllerId,
    leaving: &RemovalFlags,
    change: &ChangeFlags,
    console: Console,
) -> Result<ExitStatus, Failure> {
    if !needed::is_done(&Wire::Remove(id.get()), &change.reach).await? {
        return remove(id, leaving, change, console).await;
    }
    // An earlier run may have removed the controller, and then been interrupted while it waited for routers.
    if !change.dry_run {
        await_routers(leaving, change, console).await?;
    }
    unchanged(&change.reach, console)
}

/// With `--wait-routers`, waits until that share of the connected routers has applied the new list, and prints the
/// result.
async fn await_routers(leaving: &RemovalFlags, change: &ChangeFlags, console: Console) -> Result<ExitStatus, Failure> {
    if let Some(percent) = leaving.wait_routers {
        console.note(&spread(&converge(percent, &change.reach, console).await?));
    }
    Ok(ExitStatus::Done)
}

pub(super) const fn lowers_tolerance(plan: &ChangePlan) -> bool {
    plan.failure_tolerance_after < plan.failure_tolerance_before
}

/// Returns whether to carry out a plan. With `--dry-run`, it prints the plan and returns false. Without `--yes`, it
/// asks if the plan lowers the failure tolerance or has a warning, and fails if the operator declines.
pub(crate) fn consent(plan: &ChangePlan, change: &ChangeFlags, console: Console) -> Result<bool, Failure> {
    if change.dry_run {
        console.data(&match change.reach.output.output {
            Output::Json => json(plan),
            Output::Table => render::plan(plan) + "dry run: nothing was changed\n",
        })?;
    } else if (lowers_tolerance(plan) || !plan.warning.is_empty()) && !change.yes {
        console.note(&format!("this would mean:\n{}", render::plan(plan).trim_end()));
        confirm(console)?;
    }
    Ok(!change.dry_run)
}

/// Whether to go on with a change. It may print the plan and ask the operator, as `consent` does. It asks the leader
/// for a plan only if that may have to be shown.
async fn plan_and_confirm(asked: &ChangeRequest, change: &ChangeFlags, console: Console) -> Result<bool, Failure> {
    let may_lower = matches!(asked.change, Some(Wire::Demote(_) | Wire::Remove(_)));
    if !change.dry_run && (change.yes || !may_lower) {
        return Ok(true);
    }
    let plan = request(&change.reach, async |mut client| {
        client.plan_change(asked.clone()).await
    })
    .await?;
    consent(&plan, change, console)
}

/// Makes a membership change and prints its progress to stderr.
pub(super) async fn run(
    name: &'static str,
    asked: ChangeRequest,
    change: &ChangeFlags,
    console: Console,
) -> Result<MembershipChange, Failure> {
    let deadline = change
        .reach
        .deadline_or(if change.wait { WAIT_MAX } else { CHANGE_MAX });
    let promoted = match &asked.change {
        Some(Wire::PromoteAll(learners)) => learners.ids.clone(),
        _ => Vec::new(),
    };
    let is_removal = matches!(asked.change, Some(Wire::Remove(_)));
    let request = ChangeRequest {
        wait: change.wait,
        ..asked
    };
    let progress = Progress::begin(console, &format!("{name} …"));
    let done = within(deadline, carry_out(request, &change.reach, |step| progress.step(step))).await?;
    drop(progress);
    if !done.warning.is_empty() {
        console.note(&format!(
            "{} {}",
            console.err_paint(Tone::Doubtful, "warning:"),
            done.warning
        ));
    }
    // The note about the keys on the removed host is printed only if this command uses a certificate.
    if is_removal && resolve_destination(&change.reach).is_ok_and(|(_, _, security)| security.store().is_some()) {
        console.note(KEYS_LEFT_BEHIND);
    }
    Ok(MembershipChange {
        change: name,
        member: done.member,
        others: promoted.into_iter().filter(|id| *id != done.member).collect(),
        failure_tolerance: done.failure_tolerance,
    })
}

pub(super) fn print(outcome: &MembershipChange, change: &ChangeFlags, console: Console) -> Result<(), Failure> {
    console.data(&match change.reach.output.output {
        Output::Json => json(outcome),
        Output::Table => changed(outcome),
    })?;
    if outcome.failure_tolerance == 0 {
        let prefix = console.err_paint(Tone::Doubtful, "note:");
        console.note(&format!(
            "{prefix} the controllers now accept no changes if one more voter fails; three voters tolerate one failure"
        ));
    }
    Ok(())
}
