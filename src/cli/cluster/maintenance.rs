//! `cluster drain`, `undrain` and `rebalance`.
//!
//! A drain prepares a controller's host for maintenance: the leadership, the routers' sessions and new connections move
//! to other hosts.
//!
//! Terms: session in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::arguments::ChangeFlags;
use super::draining::{Drained, Draining, RemainingTraffic};
use super::membership::consent;
use super::services::hosts::unaffected;
use super::services::primaries;
use super::status;
use super::waiting::in_turn;
use pilothouse_balancer_rules::drain_wait::Purpose;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{CHANGE_MAX, REPEAT_EVERY, connect, within};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::placement::{Move, next_move};
use pilothouse_domain::text::counted;
use pilothouse_proto::admin::ChangePlan;
use pilothouse_proto::admin::{DrainRequest, MoveSessionsRequest, StatusResponse};
use pilothouse_rpc::convert::status::MemberState;

/// Default time limit of a rebalance. A controller hands over 2,000 sessions a second.
const BALANCED_WITHIN: Duration = Duration::from_secs(600);

/// Drains a controller, and waits until routers have left its host. If `asked.lift` is set, it ends the drain instead.
pub(crate) async fn drain(asked: DrainRequest, change: &ChangeFlags, console: Console) -> Result<ExitStatus, Failure> {
    let reach = &change.reach;
    let id = asked.controller;
    // A dry run comes first, so that the operator sees the consequences before the change.
    let plan = send_drain(DrainRequest { dry_run: true, ..asked }, reach).await?;
    let before = status::ask(reach).await?;
    for note in unaffected(&before, id, asked.lift) {
        console.note(&format!("note: {note}"));
    }
    primaries::announce(
        &before,
        &primaries::with_host_drained(&before, id, !asked.lift),
        console,
    );
    if !consent(&plan, change, console)? {
        return Ok(ExitStatus::Done);
    }
    let result = send_drain(
        DrainRequest {
            dry_run: false,
            ..asked
        },
        reach,
    )
    .await?;
    let tolerance = result.failure_tolerance_after;
    let mut open = RemainingTraffic::default();
    let done = if asked.lift {
        "serves again; `pilothouse cluster rebalance` moves routers to it"
    } else {
        within(reach.deadline_or(CHANGE_MAX), until_empty(id, reach, console)).await?;
        let draining = Draining {
            drained: Drained::Host(asked),
            purpose: Purpose::Host,
            before: &before,
            accepts_risk: asked.accept_stranded_routers,
            reach,
            console,
        };
        open = draining.finish().await?;
        "is drained, and may be stopped; `pilothouse cluster undrain` ends that"
    };
    console.data(&match reach.output.output {
        Output::Json => json(&open.added_to(serde_json::json!({
            "member": id,
            "drained": !asked.lift,
            "failure_tolerance": tolerance,
        }))),
        Output::Table if open.connections == 0 && open.unreporting.is_none() => {
            format!("controller {id} {done}\nfailure tolerance: {tolerance}\n")
        }
        Output::Table => format!(
            "controller {id} is drained; `pilothouse cluster undrain` ends that\nfailure tolerance: {tolerance}\n\
             {open}: watch `pilothouse cluster services` before you stop its applications\n"
        ),
    })?;
    Ok(ExitStatus::Done)
}

async fn send_drain(request: DrainRequest, reach: &Reach) -> Result<ChangePlan, Failure> {
    in_turn(reach, async |mut client| client.drain(request).await)
        .await?
        .or_fail()
}

/// Waits until a drained controller has no sessions, and another controller leads. The caller sets the deadline.
async fn until_empty(id: u64, reach: &Reach, console: Console) -> Result<(), Failure> {
    let progress = Progress::begin(console, "draining …");
    loop {
        let status = status::ask(reach).await?;
        let member = status.members.iter().find(|member| member.id == id);
        // The wait that follows reports it if another command has ended the drain.
        if View::of(&status).current && member.is_some_and(|member| !member.drained) {
            return Ok(());
        }
        let sessions = member.map_or(0, |member| member.sessions);
        // All numbers of a member are 0 if it was too busy to report.
        let is_known =
            member.is_none_or(|member| member.applied_index > 0 || MemberState::of(member) == MemberState::Down);
        // A `leader` of 0 means that the cluster has no leader.
        if is_known && sessions == 0 && ![0, id].contains(&status.leader) {
            return Ok(());
        }
        let leader = match status.leader {
            0 => "no controller".to_owned(),
            leader => format!("controller {leader}"),
        };
        progress.waiting(format!(
            "controller {id} has {}; {leader} leads",
            counted(sessions, "session")
        ));
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

/// The next move of sessions that a rebalance needs. Sessions stay in their zone, because routers would return to it.
fn next_needed_move(status: &StatusResponse) -> Option<Move> {
    let mut zones = BTreeMap::<_, BTreeMap<_, _>>::new();
    for member in status
        .members
        .iter()
        .filter(|member| MemberState::of(member) == MemberState::Up && !member.drained)
    {
        zones
            .entry(&member.zone)
            .or_default()
            .insert(ControllerId::new(member.id)?, member.sessions);
    }
    zones.values().find_map(next_move)
}

/// Spreads the sessions evenly. It makes one move at a time, so that no router loses two sessions at once.
pub(crate) async fn rebalance(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let progress = Progress::begin(console, "moving sessions …");
    let status = within(reach.deadline_or(BALANCED_WITHIN), move_sessions(reach, &progress)).await?;
    drop(progress);
    let sessions: BTreeMap<_, _> = status
        .members
        .iter()
        .map(|member| (member.id, member.sessions))
        .collect();
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "sessions": sessions })),
        Output::Table => sessions
            .iter()
            .map(|(id, count)| format!("controller {id}: {}\n", counted(count, "session")))
            .collect(),
    })?;
    if status.leader != status.answered_by {
        return Err(Failure::new("no leader responded").hint("run `pilothouse check`"));
    }
    if let Some(Move { to, .. }) = next_needed_move(&status) {
        return Err(Failure::new(format!("routers do not move to controller {to}"))
            .hint("`pilothouse routers show ID --live` shows why"));
    }
    Ok(ExitStatus::Done)
}

/// Makes the moves of a rebalance, and returns the status after the last.
async fn move_sessions(reach: &Reach, progress: &Progress) -> Result<StatusResponse, Failure> {
    let mut client = connect(reach).await?;
    let mut status = client.status().await?;
    // The number of moves is limited, because routers may not move as asked. The caller reports what remains.
    for _ in 0..2 * status.members.len() {
        let Some(Move { from, to, sessions }) = next_needed_move(&status) else {
            break;
        };
        let request = MoveSessionsRequest {
            from: from.get(),
            to: to.get(),
            sessions,
        };
        let moved = client.move_sessions(request).await?;
        progress.step(&format!(
            "moving {} from controller {from} to {to}",
            counted(moved.sessions, "session")
        ));
        // The controller ends the sessions gradually, and `within_ms` is the time until the last has ended.
        tokio::time::sleep(Duration::from_millis(moved.within_ms)).await;
        status = client.status().await?;
    }
    Ok(status)
}
