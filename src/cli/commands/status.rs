//! `status`, `cluster status` and `cluster members`: show the daemon of this host, or the cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;

use super::config::detect_role;
use super::health::router_api;
use super::reach::{ANSWER_MAX, endpoints, repeat, request, within};
use super::staleness;
use crate::arguments::{ADMIN_SOCKET, Output, Reach, Role, Status};
use crate::console::Console;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render::cluster::{members, members_json, status, status_json, write_blocker};
use crate::render::daemon::{self, InspectionResult};
use crate::render::json;
use crate::render::view::View;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::{InspectRequest, Inspection, StatusResponse};
use pilothouse_rpc::client::{AdminClient, ClientError};

/// Configuration of a packaged router.
const ROUTER_CONFIG: &str = "/etc/pilothouse/router.toml";
/// Longest wait for one of several controllers, so that one that hangs leaves time to show the others.
const EACH_WITHIN: Duration = Duration::from_secs(6);

/// Runs `status`: shows the router or controller on this host, or the cluster if the arguments ask for it.
pub(super) async fn of_host(asked: Status, console: Console) -> Result<ExitStatus, Failure> {
    let packaged = Some(Path::new(ROUTER_CONFIG)).filter(|file| file.exists() && !Path::new(ADMIN_SOCKET).exists());
    let own = crate::homes::any_config();
    let (reach, file) = (
        &asked.reach,
        asked.reach.config.as_deref().or(packaged).or(own.as_deref()),
    );
    let of_many = asked.all || !reach.endpoints.is_empty();
    match (file, detect_role(file)) {
        // A named file of a router goes before PILOTHOUSE_ENDPOINT: it cannot say how to reach a controller.
        (Some(file), Ok(Role::Router)) if !of_many || reach.config.is_some() && !asked.all => {
            repeat(asked.watch, console, async || show_router(file, reach, console).await).await
        }
        _ if of_many => of_cluster(asked, console).await,
        (Some(_), Err(_)) => of_cluster(asked, console).await,
        _ => {
            let mut reach = reach.clone();
            reach.config = file.map(Path::to_owned);
            repeat(asked.watch, console, async || show_controller(&reach, console).await).await
        }
    }
}

/// `cluster status`.
pub(super) async fn of_cluster(Status { all, watch, reach }: Status, console: Console) -> Result<ExitStatus, Failure> {
    repeat(watch, console, async || {
        if all {
            show_views(&reach, console).await
        } else {
            show_status(&reach, console).await
        }
    })
    .await
}

async fn show_router(file: &Path, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let asking = async {
        tokio::try_join!(
            router_api(file, "/api/v1/status"),
            router_api(file, "/api/v1/conditions")
        )
    };
    let (mut own, conditions) = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    if let Some(own) = own.as_object_mut() {
        own.insert("conditions".to_owned(), conditions);
    }
    console.data(&match reach.output.output {
        Output::Json => json(&own),
        Output::Table => daemon::router(&own, console.style()),
    })?;
    Ok(ExitStatus::Done)
}

async fn show_controller(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let own = request(reach, async |mut client| {
        client.inspect(InspectRequest::default()).await
    })
    .await?;
    console.data(&match reach.output.output {
        Output::Json => json(&own),
        Output::Table => daemon::controller(&own, console.style()),
    })?;
    Ok(ExitStatus::Done)
}

async fn asked(whom: String, asking: impl Future<Output = Result<Inspection, ClientError>>) -> InspectionResult {
    let own = match tokio::time::timeout(EACH_WITHIN, asking).await {
        Ok(own) => own.map_err(|why| Failure::from(why).into_texts().0),
        Err(_) => Err(format!("{whom} did not respond in time")),
    };
    (whom, own)
}

/// Asks every member through the controller of this client.
pub(super) async fn inspect_members(
    client: &AdminClient,
    status: &StatusResponse,
    what: InspectRequest,
) -> Vec<InspectionResult> {
    join_all(status.members.iter().map(|member| {
        let (mut client, controller) = (client.clone(), member.id);
        asked(format!("controller-{controller}"), async move {
            client.inspect(InspectRequest { controller, ..what }).await
        })
    }))
    .await
}

/// Asks directly, because controllers that disagree may not reach each other.
async fn show_views(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let given = endpoints(reach)?;
    let views = request(reach, async |mut client| {
        let status = client.status().await?;
        // The local socket gives no certificate for other hosts.
        if given.is_empty() {
            return Ok(inspect_members(&client, &status, InspectRequest::default()).await);
        }
        let learnt = status
            .members
            .iter()
            .filter_map(|member| member.admin.first()?.parse().ok());
        let all: BTreeSet<Endpoint> = learnt.chain(given).collect();
        let inspect = async |at| {
            AdminClient::connect(&[at], None, client.security().clone())
                .await?
                .inspect(InspectRequest::default())
                .await
        };
        Ok(join_all(all.into_iter().map(|at| asked(at.to_string(), inspect(at)))).await)
    })
    .await?;
    let topics = daemon::disagreements(&views);
    let view = |(asked, own): &InspectionResult| serde_json::json!({ "asked": asked, "view": own.as_ref().ok(), "error": own.as_ref().err() });
    console.data(&match reach.output.output {
        Output::Json => {
            json(&serde_json::json!({ "disagree": topics, "views": Vec::from_iter(views.iter().map(view)) }))
        }
        Output::Table => daemon::views(&views, console.style()),
    })?;
    let problem = match topics.as_slice() {
        [] if views.iter().all(|(_, own)| own.is_ok()) => return Ok(ExitStatus::Done),
        [] => "not all controllers responded".to_owned(),
        _ => format!("the controllers disagree about: {}", topics.join(", ")),
    };
    Err(Failure::new(problem).hint("if that lasts for more than a few seconds, run `pilothouse check`"))
}

pub(super) async fn ask(reach: &Reach) -> Result<StatusResponse, Failure> {
    request(reach, async |mut client| client.status().await).await
}

async fn show_status(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let answer = ask(reach).await?;
    let view = View::of(&answer);
    staleness::warn(&view, console);
    console.data(&match reach.output.output {
        Output::Json => json(&status_json(&answer)),
        Output::Table if reach.output.wide => {
            status(&answer, console.style()) + "\n" + &members(&answer, console.style())
        }
        Output::Table => status(&answer, console.style()),
    })?;
    staleness::check(&view)?;
    if answer.leader > 0 {
        return Ok(ExitStatus::Done);
    }
    Err(
        Failure::new(format!("the cluster has no leader, {}", write_blocker(&answer))).hint(
            "an election takes a few seconds; if it fails, start controllers until a majority of the voters is up",
        ),
    )
}

pub(super) async fn show_members(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let answer = ask(reach).await?;
    let view = View::of(&answer);
    staleness::warn(&view, console);
    console.data(&match reach.output.output {
        Output::Json => json(&members_json(&answer)),
        Output::Table => members(&answer, console.style()),
    })?;
    staleness::check(&view).map(|()| ExitStatus::Done)
}
