//! `debug …`: collects data for a bug report, and changes log filters.

use std::fs::File;
use std::io;
use std::mem::take;
use std::path::Path;

use futures::future::join_all;

use super::arguments::DebugCommand;
use super::check;
use super::lone_router::{self, LoneRouter};
use crate::cluster::naming::IdOrName;
use crate::cluster::render::status_json;
use crate::cluster::status;
use crate::events;
use crate::events::render::{as_json, merge};
use crate::routers::selection;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::checks;
use pilothouse_console::output::console::{Console, Style};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::json;
use pilothouse_console::process::logging;
use pilothouse_console::reach::{ANSWER_MAX, connect, request, within};
use pilothouse_daemon::health::{router_api, router_metrics};
use pilothouse_ops::events::{Severity, since_1970};
use pilothouse_proto::admin::{InspectRequest, RouterFilter, SetLogFilterRequest};

const NOT_ON_A_ROUTER: &str = "the router's log, which it does not keep, and the cluster: attach that log, and a bundle \
    from the operator's machine";

pub(crate) async fn dispatch(command: DebugCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        DebugCommand::Bundle { file, reach } => bundle(&file, &reach, console).await,
        DebugCommand::LogLevel {
            filter,
            controller,
            reach,
        } => log_level(&filter, controller, &reach, console).await,
    }
}

/// Sets the log filter of the controller `only`, or of every member. A failure does not stop the other requests, and
/// the last failure is returned after the successes are printed.
async fn log_level(
    filter: &str,
    only: Option<IdOrName>,
    reach: &Reach,
    console: Console,
) -> Result<ExitStatus, Failure> {
    logging::parse(filter)?;
    for warning in logging::unknown_subjects(filter) {
        console.note(&format!("warning: {warning}"));
    }
    let ids = match only {
        Some(only) => vec![only.resolve(reach, console).await?.get()],
        None => status::ask(reach)
            .await?
            .members
            .iter()
            .map(|member| member.id)
            .collect(),
    };
    let set = async |controller| {
        let asked = SetLogFilterRequest {
            controller,
            filter: filter.to_owned(),
        };
        (
            controller,
            request(reach, async |mut client| client.set_log_filter(asked).await).await,
        )
    };
    let mut before = std::collections::BTreeMap::new();
    let mut outcome = Ok(ExitStatus::Done);
    for (id, answer) in join_all(ids.into_iter().map(set)).await {
        match answer {
            Ok(answer) => {
                before.insert(id, answer.before);
            }
            Err(failure) => outcome = Err(failure),
        }
    }
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "before": before })),
        Output::Table => before
            .iter()
            .map(|(id, before)| format!("controller {id}: {before} -> {filter}\n"))
            .collect(),
    })?;
    outcome
}

/// The files of a bundle, as names and contents. A bundle is made when something is broken, so it needs at most
/// the cluster's status. Any other part that cannot be collected is noted in `missing`.
#[derive(Default)]
struct Bundle {
    files: Vec<(String, String)>,
    missing: Vec<String>,
}

impl Bundle {
    async fn of_cluster(reach: &Reach) -> Result<Self, Failure> {
        let (status, members) = request(reach, async |mut client| {
            let status = client.status().await?;
            let members = status::inspect_members(
                &client,
                &status,
                InspectRequest {
                    details: true,
                    ..Default::default()
                },
            )
            .await;
            Ok((status, members))
        })
        .await?;
        let events = async { events::all(&mut connect(reach).await?.events(false).await?).await };
        let events = within(reach.deadline_or(ANSWER_MAX), events).await;
        let mut bundle = Self::default();
        bundle.add("status.json", Ok(json(&status_json(&status))));
        let of_cluster = checks::text(&check::of_cluster(reach).await, Style::PLAIN);
        let of_routers = checks::text(&check::of_routers(reach).await, Style::PLAIN);
        bundle.add("checks.txt", Ok(of_cluster + &of_routers));
        bundle.add(
            "events.json",
            events.map(|events| json(&as_json(&merge(events, Severity::Info)))),
        );
        bundle.add(
            "routers.json",
            selection::count(&RouterFilter::default(), reach)
                .await
                .map(|summary| json(&summary)),
        );
        for (member, own) in members {
            let mut own = match own {
                Ok(own) => own,
                Err(why) => {
                    bundle.missing.push(format!("{member}: {why}"));
                    continue;
                }
            };
            // The three texts are taken out of the response first, so that `status.json` does not repeat them.
            let files = [
                ("metrics.txt", take(&mut own.metrics)),
                ("log.txt", take(&mut own.log)),
                ("configuration.txt", take(&mut own.configuration)),
                ("status.json", json(&own)),
            ];
            bundle
                .files
                .extend(files.map(|(name, content)| (format!("{member}/{name}"), content)));
        }
        bundle.add("missing.txt", Ok(bundle.missing.join("\n")));
        Ok(bundle)
    }

    async fn of_router(router: &LoneRouter, reach: &Reach) -> Self {
        let config = router.config.as_deref();
        let deadline = reach.deadline_or(ANSWER_MAX);
        let (checks, status, list, metrics) = tokio::join!(
            router.check(reach),
            lone_router::status(config, reach),
            within(deadline, router_api(config, "/api/v1/controllers")),
            within(deadline, router_metrics(config)),
        );
        let mut bundle = Self::default();
        bundle.add(
            "router/checks.txt",
            checks.map(|findings| checks::text(&findings, Style::PLAIN)),
        );
        bundle.add("router/status.json", status.map(|status| json(&status)));
        bundle.add("router/list.json", list.map(|list| json(&list)));
        bundle.add("router/metrics.txt", metrics);
        bundle.missing.push(NOT_ON_A_ROUTER.to_owned());
        bundle.add("missing.txt", Ok(bundle.missing.join("\n")));
        bundle
    }

    fn add(&mut self, name: &str, content: Result<String, Failure>) {
        match content {
            Ok(content) => self.files.push((name.to_owned(), content)),
            Err(why) => self.missing.push(format!("{name}: {}", why.into_texts().0)),
        }
    }

    fn write(&self, file: &File) -> io::Result<()> {
        let mut archive = tar::Builder::new(file);
        for (name, content) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(since_1970().as_secs());
            archive.append_data(&mut header, format!("pilothouse-debug/{name}"), content.as_bytes())?;
        }
        archive.finish()
    }
}

async fn bundle(path: &Path, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let progress = Progress::begin(console, "collecting …");
    let bundle = match LoneRouter::find(reach) {
        Some(router) => Bundle::of_router(&router, reach).await,
        None => Bundle::of_cluster(reach).await?,
    };
    drop(progress);
    // The file is private, and gets its name only once it is complete.
    let written = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path)).and_then(|file| {
        bundle.write(file.as_file())?;
        Ok(file.persist_noclobber(path)?)
    });
    written
        .map_err(|why| Failure::new(format!("cannot create {}: {why}", path.display())).hint("name another file"))?;
    for missing in &bundle.missing {
        console.note(&format!("missing: {missing}"));
    }
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "file": path.to_string_lossy(), "missing": bundle.missing })),
        Output::Table => format!("{}\n", path.display()),
    })?;
    Ok(ExitStatus::Done)
}
