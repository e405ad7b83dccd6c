//! `cluster status` and `cluster members`, and the requests with which other commands read the status.
//!
//! An inspection is one controller's report about itself. A `View` says how current a response is, which depends on the
//! controller that has responded.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;

use super::render::{members, members_json, members_without, status, status_json, status_without};
use super::render_daemon;
use super::render_daemon::InspectionResult;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::announced;
use pilothouse_console::output::staleness;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{endpoints, repeat, request};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::{InspectRequest, Inspection, StatusResponse};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::problems::majority;

/// Longest wait for one of several controllers, so that one that hangs leaves time to show the others.
const EACH_WITHIN: Duration = Duration::from_secs(6);

/// `cluster status`
#[derive(Debug, Args)]
#[command(mut_arg("config", pilothouse_console::host::homes::or_home))]
pub struct Status {
    /// Ask every member and every given endpoint for its own view; exit code 1 if they disagree
    #[arg(long)]
    pub all: bool,
    /// Show it again every second
    #[arg(long, short = 'w')]
    pub watch: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// `cluster status`.
pub(crate) async fn of_cluster(Status { all, watch, reach }: Status, console: Console) -> Result<ExitStatus, Failure> {
    repeat(watch, console, async || {
        if all {
            show_views(&reach, console).await
        } else {
            show_status(&reach, console).await
        }
    })
    .await
}

async fn inspect_in_time(
    whom: String,
    asking: impl Future<Output = Result<Inspection, ClientError>>,
) -> InspectionResult {
    let own = match tokio::time::timeout(EACH_WITHIN, asking).await {
        Ok(own) => own.map_err(|why| Failure::from(why).into_texts().0),
        Err(_) => Err(format!("{whom} did not respond in time")),
    };
    (whom, own)
}

/// Asks every member through the controller of this client.
pub(crate) async fn inspect_members(
    client: &AdminClient,
    status: &StatusResponse,
    what: InspectRequest,
) -> Vec<InspectionResult> {
    join_all(status.members.iter().map(|member| {
        let mut client = client.clone();
        let controller = member.id;
        inspect_in_time(format!("controller-{controller}"), async move {
            client.inspect(InspectRequest { controller, ..what }).await
        })
    }))
    .await
}

/// Shows each controller's own view. It asks each controller directly, because controllers that disagree may not reach
/// each other.
async fn show_views(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let given = endpoints(reach)?;
    let views = request(reach, async |mut client| {
        let status = client.status().await?;
        // Without endpoints, the command uses the local socket, and has no certificate for other hosts. So the local
        // controller asks the members instead.
        if given.is_empty() {
            return Ok(inspect_members(&client, &status, InspectRequest::default()).await);
        }
        let learnt = status
            .members
            .iter()
            .filter_map(|member| member.admin.first()?.parse().ok());
        let addresses: BTreeSet<Endpoint> = learnt.chain(given).collect();
        let inspect = async |at| {
            AdminClient::connect(&[at], None, client.security().clone())
                .await?
                .inspect(InspectRequest::default())
                .await
        };
        Ok(join_all(
            addresses
                .into_iter()
                .map(|at| inspect_in_time(at.to_string(), inspect(at))),
        )
        .await)
    })
    .await?;
    let topics = render_daemon::disagreements(&views);
    console.data(&match reach.output.output {
        Output::Json => {
            json(&serde_json::json!({ "disagree": topics, "views": Vec::from_iter(views.iter().map(view_json)) }))
        }
        Output::Table => render_daemon::views(&views, console.style()),
    })?;
    let problem = match topics.as_slice() {
        [] if views.iter().all(|(_, own)| own.is_ok()) => return Ok(ExitStatus::Done),
        [] => "not all controllers responded".to_owned(),
        _ => format!("the controllers disagree about: {}", topics.join(", ")),
    };
    Err(Failure::new(problem).hint("if that lasts for more than a few seconds, run `pilothouse check`"))
}

fn view_json((asked, response): &InspectionResult) -> serde_json::Value {
    serde_json::json!({ "asked": asked, "view": response.as_ref().ok(), "error": response.as_ref().err() })
}

/// The status from whichever controller responds. It may be outdated, unlike that of `of_leader`.
pub(crate) async fn ask(reach: &Reach) -> Result<StatusResponse, Failure> {
    let status = request(reach, async |mut client| client.status().await).await?;
    pilothouse_console::restoring::notes::note_epoch(&status, reach);
    Ok(status)
}

/// The status as the leader has it, for a command that acts on it. Any other controller may be outdated: one that has
/// just joined responds first, and knows least.
pub(crate) async fn of_leader(reach: &Reach) -> Result<StatusResponse, Failure> {
    announced("waiting for a leader", until_leader(reach)).await
}

async fn until_leader(reach: &Reach) -> Result<StatusResponse, Failure> {
    let deadline = tokio::time::Instant::now() + reach.deadline_or(pilothouse_console::reach::ANSWER_MAX);
    loop {
        let status = ask(reach).await?;
        if status.leader != 0 && status.leader == status.answered_by {
            return Ok(status);
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(Failure::new("the cluster has no leader").hint("run `pilothouse check`"));
        }
        tokio::time::sleep(pilothouse_console::reach::REPEAT_EVERY).await;
    }
}

async fn show_status(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let answer = ask(reach).await?;
    let view = View::of(&answer);
    // This is an error while the controller waits for its new cluster to form. It is returned after the output, so that
    // `-o json` still prints the status.
    let formed = staleness::check_formed(&answer);
    if formed.is_ok() {
        staleness::warn(&view, console);
    }
    console.data(&match reach.output.output {
        Output::Json => json(&status_json(&answer)),
        Output::Table if formed.is_err() => String::new(),
        Output::Table if reach.output.wide => {
            status_without(&answer, console.style(), &[]) + "\n" + &members_without(&answer, console.style(), &[])
        }
        Output::Table => status(&answer, console.style()),
    })?;
    formed?;
    // This fails if the responding controller is not a member of a cluster.
    staleness::check(&view)?;
    // A member has withdrawn if it has stopped voting because its data was gone.
    for member in answer.members.iter().filter(|member| majority::has_withdrawn(member)) {
        let state = if majority::has_lost_its_data(member) {
            "has lost its data; run `pilothouse check` before you restart it"
        } else {
            "its data was moved away and back; restart it"
        };
        console.note(&format!("warning: controller {} runs, but {state}", member.id));
    }
    if answer.leader > 0 {
        return Ok(ExitStatus::Done);
    }
    Err(Failure::new(majority::message(&answer)).hint(majority::hint(&answer)))
}

pub(crate) async fn show_members(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let answer = ask(reach).await?;
    let view = View::of(&answer);
    staleness::warn(&view, console);
    console.data(&match reach.output.output {
        Output::Json => json(&members_json(&answer)),
        Output::Table if reach.output.wide => members_without(&answer, console.style(), &[]),
        Output::Table => members(&answer, console.style()),
    })?;
    staleness::check(&view).map(|()| ExitStatus::Done)
}
