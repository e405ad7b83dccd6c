//! `cluster …`: shows the cluster and changes its membership.

pub(crate) mod admins;
pub(crate) mod arguments;
mod draining;
mod leaving;
pub(crate) mod lost_bans;
pub(crate) mod maintenance;
pub(crate) mod membership;
pub(crate) mod naming;
mod needed;
pub(crate) mod render;
pub(crate) mod render_daemon;
mod replace;
pub(crate) mod services;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod upgrade;
mod waiting;

use self::arguments::{ChangeFlags, ClusterCommand, ClusterSetAddress, TimeCommand};
use self::membership::change_membership;
use self::naming::IdOrName;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::if_needed::{IfNeeded, unchanged};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::process::signals;
use pilothouse_console::reach::{ANSWER_MAX, connect, within};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::change_request::Change as Wire;
use pilothouse_proto::admin::{AddMember, DrainRequest, Learners, Readdress, ResetTimeResponse};

const INTERRUPTED: &str = "error: interrupted: the controllers continue a change that has started\n\
    hint: `pilothouse cluster status` shows its progress";
const DRAIN_INTERRUPTED: &str = "error: interrupted: a drain that has begun stays in effect, but clients may still use the host\n\
    hint: repeat the command before you stop the host, or run `pilothouse cluster undrain ID`";

pub(crate) async fn dispatch(command: ClusterCommand, console: Console) -> Result<ExitStatus, Failure> {
    use ClusterCommand::{Add, Demote, Promote, Remove, Replace, SetAddress};
    // Ctrl-C does not undo a change that has begun, so these commands install a handler that says so and exits.
    match command {
        Add { .. } | Promote { .. } | Demote { .. } | Remove { .. } | SetAddress(_) => {
            signals::explain_interruption(INTERRUPTED, console)?
        }
        Replace(_) => signals::explain_interruption(replace::INTERRUPTED, console)?,
        ClusterCommand::Drain { .. } => signals::explain_interruption(DRAIN_INTERRUPTED, console)?,
        _ => {}
    }
    match command {
        ClusterCommand::Init(arguments) => setup::init(&arguments, console),
        ClusterCommand::Invite(arguments) => setup::invite(&arguments, console).await,
        ClusterCommand::Restore(arguments) => setup::restore::restore(&arguments, console).await,
        ClusterCommand::Status(arguments) => status::of_cluster(arguments, console).await,
        ClusterCommand::Members(reach) => status::show_members(&reach, console).await,
        Add {
            peer,
            change,
            if_needed,
        } => {
            let addition = Wire::Add(AddMember { peer: peer.to_string() });
            change_membership("add", addition, change, if_needed, console).await
        }
        Promote { ids, change, if_needed } => promote(&ids, change, if_needed, console).await,
        Demote { id, change, if_needed } => {
            let id = id.resolve(&change.reach, console).await?;
            change_membership("demote", Wire::Demote(id.get()), change, if_needed, console).await
        }
        Remove {
            id,
            leaving,
            change,
            if_needed,
        } => {
            let id = id.resolve(&change.reach, console).await?;
            if if_needed.is_given {
                return membership::remove_if_needed(id, &leaving, &change, console).await;
            }
            membership::remove(id, &leaving, &change, console).await
        }
        Replace(arguments) => replace::run(arguments, console).await,
        ClusterCommand::Drain {
            id,
            accept_risk,
            change,
        } => {
            let request = DrainRequest {
                controller: id.resolve(&change.reach, console).await?.get(),
                accept_stranded_routers: accept_risk.is_some(),
                ..Default::default()
            };
            maintenance::drain(request, &change, console).await
        }
        ClusterCommand::Undrain { id, change } => {
            let request = DrainRequest {
                controller: id.resolve(&change.reach, console).await?.get(),
                lift: true,
                ..Default::default()
            };
            maintenance::drain(request, &change, console).await
        }
        ClusterCommand::Services(arguments) => services::dispatch(arguments, console).await,
        ClusterCommand::Rebalance(reach) => maintenance::rebalance(&reach, console).await,
        SetAddress(arguments) => set_address(arguments, console).await,
        ClusterCommand::Upgrade(command) => upgrade::dispatch(command, console).await,
        ClusterCommand::Time(TimeCommand::Reset(reach)) => reset_time(reach, console).await,
        ClusterCommand::Transfer { to, reach } => transfer(to, reach, console).await,
    }
}

async fn promote(
    learners: &[IdOrName],
    change: ChangeFlags,
    if_needed: IfNeeded,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let mut ids = Vec::new();
    for learner in learners {
        ids.push(learner.resolve(&change.reach, console).await?);
    }
    if if_needed.is_given {
        ids = needed::without_voters(ids, &change.reach).await?;
        if ids.is_empty() {
            return unchanged(&change.reach, console);
        }
    }
    let wire = match ids[..] {
        [id] => Wire::Promote(id.get()),
        _ => Wire::PromoteAll(Learners {
            ids: ids.iter().map(|id| id.get()).collect(),
        }),
    };
    // With `--if-needed`, the voters are already left out above, so the test is not repeated.
    change_membership("promote", wire, change, IfNeeded::default(), console).await
}

async fn set_address(arguments: ClusterSetAddress, console: Console) -> Result<ExitStatus, Failure> {
    let texts = |list: Vec<Endpoint>| list.iter().map(Endpoint::to_string).collect();
    let wire = Readdress {
        id: arguments.id.resolve(&arguments.change.reach, console).await?.get(),
        peer: texts(arguments.peer),
        router: texts(arguments.router),
        admin: texts(arguments.admin),
    };
    change_membership(
        "readdress",
        Wire::Readdress(wire),
        arguments.change,
        arguments.if_needed,
        console,
    )
    .await
}

async fn reset_time(reach: Reach, console: Console) -> Result<ExitStatus, Failure> {
    let asking = async { Ok(connect(&reach).await?.reset_time().await?) };
    let ResetTimeResponse { before_ms, time_ms } = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    let ahead_ms = before_ms.saturating_sub(time_ms);
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "reset": ahead_ms > 0, "before_ms": before_ms, "time_ms": time_ms })),
        Output::Table if ahead_ms > 0 => format!("the replicated time was set back by {} s\n", ahead_ms / 1_000),
        Output::Table => {
            "the replicated time is not ahead of the controllers' clocks; nothing was changed\n".to_owned()
        }
    })?;
    Ok(ExitStatus::Done)
}

async fn transfer(to: Option<IdOrName>, reach: Reach, console: Console) -> Result<ExitStatus, Failure> {
    let to = match to {
        Some(to) => Some(to.resolve(&reach, console).await?),
        None => None,
    };
    let asking = async { Ok(connect(&reach).await?.transfer(to).await?) };
    let leader = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    let Some(leader) = leader else {
        return Err(
            Failure::new("the leader stepped down, and no new leader is elected yet")
                .hint("check `pilothouse cluster status` in a few seconds"),
        );
    };
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "leader": leader.get() })),
        Output::Table => format!("controller {leader} is now the leader\n"),
    })?;
    Ok(ExitStatus::Done)
}
