//! `status`: shows the controller and the router of this host.

use std::path::Path;

use super::lone_router;
use crate::cluster::render::services;
use crate::cluster::render_daemon;
use crate::cluster::status::Status;
use crate::cluster::status::{self, of_cluster};
use pilothouse_console::flags::{ADMIN_SOCKET, Output, Reach};
use pilothouse_console::host::homes::{self, OtherDaemon};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::table::facts;
use pilothouse_console::output::text::json;
use pilothouse_console::reach::{repeat, request};
use pilothouse_daemon::config::arguments::DaemonKind;
use pilothouse_daemon::config::detect_role;
use pilothouse_daemon::health::has_router_variables;
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::InspectRequest;

/// Runs `status`: shows the daemons on this host, or the cluster if the arguments ask for it.
pub(crate) async fn of_host(asked: Status, console: Console) -> Result<ExitStatus, Failure> {
    // `own` is the configuration of this host's daemon. If the package's controller has its socket, only a
    // configuration that a daemon has written itself counts, because the user may lack the right to read the package's
    // file.
    let own = if Path::new(ADMIN_SOCKET).exists() {
        homes::written_config(homes::CONTROLLER).or_else(|| homes::written_config(homes::ROUTER))
    } else {
        homes::any_config()
    };
    let reach = &asked.reach;
    let file = reach.config.as_deref().or(own.as_deref());
    let asks_for_cluster = asked.all || !reach.endpoints.is_empty();
    // This chooses the daemon that is shown first and decides the exit code, or shows the cluster instead.
    let role = match (file, detect_role(file)) {
        // A router's file that the user has named overrides PILOTHOUSE_ENDPOINT, because it cannot say how to reach a
        // controller.
        (Some(_), Ok(DaemonKind::Router)) if !asks_for_cluster || (reach.config.is_some() && !asked.all) => {
            homes::ROUTER
        }
        _ if asks_for_cluster => return of_cluster(asked, console).await,
        (None, _) if has_router_variables() => homes::ROUTER,
        (Some(_), Err(_)) => return of_cluster(asked, console).await,
        _ => homes::CONTROLLER,
    };
    // A host may run both daemons. The second is shown too, unless the user has named a configuration.
    let other = match reach.config {
        Some(_) => None,
        None => OtherDaemon::besides(file),
    };
    repeat(asked.watch, console, async || {
        let outcome = show(role, file, reach, console).await;
        if let Some(other) = &other {
            if outcome.is_err() && reach.output.output == Output::Table {
                console.data(&facts(
                    console.style(),
                    &[(role, "unknown state; the error is below".to_owned())],
                ))?;
            }
            show_other(other, reach, console).await?;
        }
        outcome
    })
    .await
}

async fn show(role: &str, file: Option<&Path>, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    if role == homes::ROUTER {
        return show_router(file, reach, console).await;
    }
    let mut reach = reach.clone();
    reach.config = file.map(Path::to_owned);
    show_controller(&reach, console).await
}

/// Adds the second daemon to the table. Scripts rely on the JSON and the exit code being those of the first.
async fn show_other(other: &OtherDaemon, reach: &Reach, console: Console) -> Result<(), Failure> {
    if reach.output.output == Output::Json {
        console.note(&other.note("status -o json"));
        return Ok(());
    }
    console.data("\n")?;
    if let Err(failure) = show(other.role, Some(&other.config), reach, console).await {
        let (reason, hint) = failure.into_texts();
        let lines = [
            (
                other.role,
                format!("unknown state, configured in {}", other.config.display()),
            ),
            ("problem", reason.replace('\n', " ")),
            ("hint", hint),
        ];
        let filled = Vec::from_iter(lines.into_iter().filter(|(_, text)| !text.is_empty()));
        console.data(&facts(console.style(), &filled))?;
    }
    console.note(&other.note("status"));
    Ok(())
}

async fn show_router(file: Option<&Path>, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let own = lone_router::status(file, reach).await?;
    console.data(&match reach.output.output {
        Output::Json => json(&own),
        Output::Table => render_daemon::router(&own, console.style()),
    })?;
    Ok(ExitStatus::Done)
}

async fn show_controller(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let mut own = request(reach, async |mut client| {
        client.inspect(InspectRequest::default()).await
    })
    .await?;
    // Only the leader has the conditions of services, so they are taken from the cluster's status.
    let cluster = status::ask(reach).await;
    if let Ok(cluster) = &cluster {
        own.conditions
            .retain(|condition| !Kind::is_of_a_service(&condition.code));
        own.conditions.splice(..0, services::conditions(cluster).cloned());
    } else {
        console.note("note: the state of the services is unknown; `pilothouse cluster status` shows why");
    }
    console.data(&match reach.output.output {
        Output::Json => json(&own),
        Output::Table => render_daemon::controller(&own, console.style()),
    })?;
    Ok(ExitStatus::Done)
}
