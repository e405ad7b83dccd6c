//! `routers …`: shows, deletes and bans routers.
//!
//! To *forget* a router is to delete its registration; a router that still runs registers again. To *ban* it also makes
//! the controllers refuse it. *Convergence* is how far the committed list has spread among the routers.

pub(crate) mod arguments;
mod bulk;
pub(crate) mod convergence;
mod filter;
mod listing;
pub(crate) mod render;
pub(crate) mod render_fleet;
pub(crate) mod selection;
pub(crate) mod token;
mod trust_reset;
mod watch;

use self::arguments::RoutersCommand;
use self::render::{show, show_json};
use self::selection::Range;
use self::trust_reset::trust_reset;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::if_needed::IfNeeded;
use pilothouse_console::output::console::{Console, Tone};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::staleness;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{ANSWER_MAX, connect, repeat, request, within};
use pilothouse_console::restoring::notes::{self, Fact};
use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::{DiagnoseRouterRequest, RouterFilter};
use pilothouse_proto::admin::{ListRoutersRequest, RouterStatus};
use pilothouse_proto::router::Diagnosis;

pub(crate) async fn dispatch(command: RoutersCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        RoutersCommand::List {
            filter,
            summary,
            limit,
            after,
            watch,
            reach,
        } => {
            let selection = selection::selection(filter)?;
            let range = Range {
                after: after.map(String::from).unwrap_or_default(),
                limit: limit.map(u32::from),
            };
            let show = async || {
                if summary {
                    let counts = selection.count(&reach).await?;
                    selection::print_counts(&counts, self::render_fleet::summary, &reach, console)
                } else {
                    selection.print(&range, |_| true, &reach, console).await
                }
            };
            repeat(watch, console, show).await
        }
        RoutersCommand::Watch { filter, reach } => watch::watch(&selection::selection(filter)?, &reach, console).await,
        RoutersCommand::Convergence { wait, watch, reach } => {
            repeat(watch, console, async || convergence(wait, &reach, console).await).await
        }
        RoutersCommand::Show { id, live, reach } => show_one(&id, live, &reach, console).await,
        RoutersCommand::TrustReset { ids, selector, reach } => trust_reset(ids, selector, &reach, console).await,
        RoutersCommand::Ban { targets, reach } => match &targets.id {
            Some(id) => ban(id, &reach, console).await,
            // Without an id, a filter selects the routers. `true` bans them as well as deleting them.
            None => bulk::forget(targets, true, IfNeeded::default(), &reach, console).await,
        },
        RoutersCommand::Unban { id, reach, if_needed } => unban(&id, if_needed, &reach, console).await,
        RoutersCommand::Forget {
            targets,
            reach,
            if_needed,
        } => match &targets.id {
            Some(id) => forget(id, if_needed, &reach, console).await,
            None => bulk::forget(targets, false, if_needed, &reach, console).await,
        },
    }
}

/// Prints how far the list has spread. With `wait`, it first waits until that percentage of the routers has applied it.
async fn convergence(wait: Option<f64>, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let summary = match wait {
        Some(percent) => convergence::converge(percent, reach, console).await?,
        None => selection::count(&RouterFilter::default(), reach).await?,
    };
    selection::print_counts(&summary, self::render_fleet::convergence, reach, console)
}

/// Prints what the controllers know of one router. With `live`, it also asks the router itself.
async fn show_one(id: &RouterId, live: bool, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let only = ListRoutersRequest {
        only: id.to_string(),
        ..Default::default()
    };
    let found = request(reach, async |mut client| client.list_routers(only).await).await?;
    staleness::warn(&View::of(&found), console);
    staleness::warn_of_gaps(&found.unreachable, console);
    let router = found.routers.first().ok_or_else(|| unknown(id))?;
    let diagnosis = if live {
        Some(diagnose(id, router, reach).await?)
    } else {
        None
    };
    console.data(&match (reach.output.output, diagnosis) {
        (Output::Json, diagnosis) => json(&show_json(&found, router, diagnosis)),
        (Output::Table, None) => show(router, console.style()),
        (Output::Table, Some(diagnosis)) => {
            show(router, console.style()) + "\n" + &self::render_fleet::diagnosis(&diagnosis, console.style())
        }
    })?;
    Ok(ExitStatus::Done)
}

/// Asks the router itself, through a controller with which it has a session.
async fn diagnose(id: &RouterId, router: &RouterStatus, reach: &Reach) -> Result<Diagnosis, Failure> {
    let Some(&controller) = router.controllers.first() else {
        return Err(
            Failure::new(format!("router {id} has no session, so it cannot be asked"))
                .hint("run `pilothouse status` on its host"),
        );
    };
    let asked = DiagnoseRouterRequest {
        id: id.to_string(),
        controller,
    };
    request(reach, async |mut client| client.diagnose_router(asked).await).await
}

async fn ban(id: &RouterId, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let asking = async { Ok(connect(reach).await?.ban(id).await?) };
    let existed = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    notes::note_change(Fact::Ban(vec![format!("router/{id}")]), reach, console).await;
    if !existed {
        let label = console.err_paint(Tone::Doubtful, "note:");
        console.note(&format!(
            "{label} no router {id} is registered: check the id; the ban applies to any router with this id"
        ));
    }
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "banned": id.to_string(), "was_registered": existed })),
        Output::Table => format!(
            "router {id} is banned: controllers in contact with the leader close its sessions and refuse it\n\
             to let it back in with a new certificate, run `pilothouse token create --id {id} --out token`, and on \
             its host `pilothouse router enroll --again --token-file token`\n\
             to lift a ban by mistake, run `pilothouse routers unban {id}`\n"
        ),
    })?;
    Ok(ExitStatus::Done)
}

async fn unban(id: &RouterId, if_needed: IfNeeded, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let asking = async { Ok(connect(reach).await?.allow(id).await?) };
    let was_banned = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    // Another machine may have lifted the ban, which this machine's notes do not know yet.
    notes::note_change(Fact::Unban(format!("router/{id}")), reach, console).await;
    if !was_banned {
        let refusal = Failure::new(format!("router {id} is not banned"))
            .hint("`pilothouse routers list` shows the banned routers");
        return if_needed.end(refusal, reach, console);
    }
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "allowed": id.to_string() })),
        Output::Table => {
            format!("router {id} is no longer banned; its certificate is accepted again\n")
        }
    })?;
    Ok(ExitStatus::Done)
}

async fn forget(id: &RouterId, if_needed: IfNeeded, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let only = ListRoutersRequest {
        only: id.to_string(),
        ..Default::default()
    };
    // This response serves only the warning that the router is still connected, so an error of the call is ignored.
    let before = request(reach, async |mut client| {
        Ok(client.list_routers(only).await.unwrap_or_default())
    })
    .await?;
    let asking = async { Ok(connect(reach).await?.forget(id).await?) };
    if !within(reach.deadline_or(ANSWER_MAX), asking).await? {
        return if_needed.end(unknown(id), reach, console);
    }
    let connected = before
        .routers
        .into_iter()
        .filter(|router| !router.controllers.is_empty());
    bulk::warn_of_connected(&Vec::from_iter(connected.map(|router| router.id)), console);
    console.note(bulk::ENDS_GRACE);
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "forgotten": id.to_string() })),
        Output::Table => format!("router {id} was deleted; a running router registers again\n"),
    })?;
    Ok(ExitStatus::Done)
}

fn unknown(id: &RouterId) -> Failure {
    Failure::new(format!("router {id} is unknown")).hint("`pilothouse routers list` shows all routers")
}
