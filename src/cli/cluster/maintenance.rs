//! `cluster drain`, `undrain` and `rebalance`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use super::arguments::Change;
use super::membership::consent;
use super::services::hosts::unaffected;
use super::status;
use crate::routers::selection::count;
use crate::shell::flags::{Output, Reach};
use crate::shell::output::confirm::confirm;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::progress::Progress;
use crate::shell::output::text::json;
use crate::shell::output::view::View;
use crate::shell::reach::{CHANGE_MAX, REPEAT_EVERY, connect, request, within};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::placement::{Move, next_move};
use pilothouse_domain::text::{counted, is_unprintable};
use pilothouse_proto::admin::{
    AddressStatus, DrainRequest, MoveSessionsRequest, RouterFilter, RouterGroup, StatusResponse,
};

/// Default time limit of a rebalance. A controller hands over 2,000 sessions a second.
const BALANCED_WITHIN: Duration = Duration::from_secs(600);

pub(crate) async fn drain(asked: DrainRequest, change: &Change, console: Console) -> Result<ExitStatus, Failure> {
    let (reach, id) = (&change.reach, asked.controller);
    let send = |dry_run| {
        request(reach, async move |mut client| {
            client.drain(DrainRequest { dry_run, ..asked }).await
        })
    };
    let plan = send(true).await?;
    for note in unaffected(&status::ask(reach).await?, id, asked.lift) {
        console.note(&format!("note: {note}"));
    }
    if !consent(&plan, change, confirm, console)? {
        return Ok(ExitStatus::Done);
    }
    let tolerance = send(false).await?.failure_tolerance_after;
    let done = if asked.lift {
        "serves again; `pilothouse cluster rebalance` moves routers to it"
    } else {
        within(reach.deadline_or(CHANGE_MAX), until_empty(id, reach, console)).await?;
        if !asked.accept_stranded_routers {
            until_applied(&format!("controller {id}"), reach, console).await?;
        }
        "is drained, and may be stopped; `pilothouse cluster undrain` ends that"
    };
    let open = match asked.lift {
        true => Open::default(),
        false => Open::to(id, &status::ask(reach).await?),
    };
    let unreporting = open.unreporting.as_ref().map_or(&[][..], |group| &group.examples);
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({
            "member": id,
            "drained": !asked.lift,
            "failure_tolerance": tolerance,
            "connections": open.connections,
            "unreporting": unreporting,
        })),
        Output::Table if open.connections == 0 && unreporting.is_empty() => {
            format!("controller {id} {done}\nfailure tolerance: {tolerance}\n")
        }
        Output::Table => format!(
            "controller {id} is drained; `pilothouse cluster undrain` ends that\nfailure tolerance: {tolerance}\n\
             {open}: watch `pilothouse cluster services` before you stop its applications\n"
        ),
    })?;
    Ok(ExitStatus::Done)
}

/// The connections to drained servers.
#[derive(Default)]
pub(super) struct Open {
    pub(super) connections: u64,
    pub(super) unreporting: Option<RouterGroup>,
    /// Whether one of the servers is known to work.
    pub(super) any_passes: bool,
}

impl Open {
    pub(super) fn to(id: u64, status: &StatusResponse) -> Self {
        Self::at(status, |server| server.drained && server.controllers.contains(&id))
    }

    pub(super) fn at(status: &StatusResponse, is_counted: impl Fn(&AddressStatus) -> bool) -> Self {
        let all = status.services.iter().flat_map(|service| &service.addresses);
        let own: Vec<_> = all.filter(|server| is_counted(server)).collect();
        Self {
            connections: own.iter().map(|one| one.connections).sum(),
            unreporting: status.unreporting.clone().filter(|_| !own.is_empty()),
            any_passes: own.iter().any(|one| one.verdict == "passing"),
        }
    }
}

impl fmt::Display for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} still open", counted(self.connections, "connection"))?;
        self.unreporting.iter().try_for_each(|group| {
            let examples = group.examples.join(", ").replace(is_unprintable, " ");
            write!(
                f,
                ", and perhaps more at routers that cannot report theirs ({examples})"
            )
        })
    }
}

async fn until_empty(id: u64, reach: &Reach, console: Console) -> Result<(), Failure> {
    let progress = Progress::begin(console, "draining …");
    loop {
        let status = status::ask(reach).await?;
        let member = status.members.iter().find(|member| member.id == id);
        let sessions = member.map_or(0, |member| member.sessions);
        // All numbers of a member are 0 if it was too busy to report.
        let is_known = member.is_none_or(|member| member.applied_index > 0 || member.state == "down");
        if is_known && sessions == 0 && ![0, id].contains(&status.leader) {
            return Ok(());
        }
        progress.so_far(format!(
            "controller {id} has {}; controller {} leads",
            counted(sessions, "session"),
            status.leader
        ));
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

/// Waits until the outputs of all connected routers send new connections elsewhere.
pub(super) async fn until_applied(drained: &str, reach: &Reach, console: Console) -> Result<(), Failure> {
    let (progress, deadline) = (
        Progress::begin(console, "draining …"),
        Instant::now() + reach.deadline_or(CHANGE_MAX),
    );
    loop {
        let summary = count(&RouterFilter::default(), reach).await?;
        let lagging = summary.using_older.unwrap_or(summary.unapplied);
        if lagging == 0 && View::of(&summary).current {
            return Ok(());
        }
        let waiting = match lagging {
            0 => format!("no leader confirms that routers have stopped using {drained}"),
            _ => format!("the outputs of {} may still use {drained}", counted(lagging, "router")),
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(waiting)
                .hint("it stays drained: repeat the command; `pilothouse check --routers` shows why"));
        }
        progress.so_far(waiting);
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

/// Sessions stay in their zone, because routers would return to it.
fn next(status: &StatusResponse) -> Option<Move> {
    let mut zones = BTreeMap::<_, BTreeMap<_, _>>::new();
    for member in status
        .members
        .iter()
        .filter(|member| member.state == "up" && !member.drained)
    {
        zones
            .entry(&member.zone)
            .or_default()
            .insert(ControllerId::new(member.id)?, member.sessions);
    }
    zones.values().find_map(next_move)
}

/// Makes one move at a time, so that no router loses two sessions at once.
pub(crate) async fn rebalance(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let progress = Progress::begin(console, "moving sessions …");
    let moving = async {
        let mut client = connect(reach).await?;
        let mut status = client.status().await?;
        for _ in 0..2 * status.members.len() {
            let Some(Move { from, to, sessions }) = next(&status) else {
                break;
            };
            let moved = client
                .move_sessions(MoveSessionsRequest {
                    from: from.get(),
                    to: to.get(),
                    sessions,
                })
                .await?;
            progress.step(&format!(
                "moving {} from controller {from} to {to}",
                counted(moved.sessions, "session")
            ));
            tokio::time::sleep(Duration::from_millis(moved.within_ms)).await;
            status = client.status().await?;
        }
        Ok(status)
    };
    let status = within(reach.deadline_or(BALANCED_WITHIN), moving).await?;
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
    match next(&status) {
        _ if status.leader != status.answered_by => {
            Err(Failure::new("no leader responded").hint("run `pilothouse check`"))
        }
        Some(Move { to, .. }) => Err(Failure::new(format!("routers do not move to controller {to}"))
            .hint("`pilothouse routers show ID --live` shows why")),
        None => Ok(ExitStatus::Done),
    }
}
