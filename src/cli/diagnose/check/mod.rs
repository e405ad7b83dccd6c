//! `check`: collects what the checks need. `pilothouse_rpc::problems` judges the cluster, as it does for the dashboard.
//! `cluster` and `anchors` add what only the command can check. `daemon/host_checks.rs` judges this host.
//!
//! The members compute a *hash* of their data, which is compared with the leader's.

mod anchors;
mod cluster;
mod second_cluster;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::arguments::CheckArguments;
use super::lone_router::LoneRouter;
use crate::cluster::render::services::conditions;
use crate::cluster::status::inspect_members;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::report::report;
use pilothouse_console::output::staleness::check_formed;
use pilothouse_console::reach::{ANSWER_MAX, REPEAT_EVERY, request};
use pilothouse_daemon::config::arguments::DaemonKind;
use pilothouse_daemon::config::detect_role;
use pilothouse_daemon::{controller, router};
use pilothouse_ops::events::Kind;
use pilothouse_ops::events::Severity;
use pilothouse_ops::join_all;
use pilothouse_ops::{Findings, Problem};
use pilothouse_proto::admin::{InspectRequest, RouterFilter, UpgradeRequest};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::problems;
use pilothouse_rpc::problems::routers::Fleet;
use pilothouse_tls::files::store::unix_now;

/// Default time limit of `--wait`.
const PASSES_WITHIN: Duration = Duration::from_secs(300);
/// A member that has just started gets its first hash with the leader's next announcement, within about 5 s.
const FIRST_HASH_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn dispatch(asked: CheckArguments, console: Console) -> Result<ExitStatus, Failure> {
    let lone_router = LoneRouter::find(&asked.reach);
    if asked.routers && lone_router.is_some() && asked.reach.config.is_some() {
        return Err(
            Failure::usage("--routers asks the controllers, but this is the configuration of a router").hint(
                "leave out --routers to check this router, or leave out --home and --config to check all routers",
            ),
        );
    }
    let lone_router = lone_router.filter(|_| !asked.routers);
    // Scripts restart the next controller once `--wait` passes, so a router counts then only if it is named.
    let lone_router = lone_router.filter(|_| !asked.wait || asked.reach.config.is_some());
    if lone_router.is_some() && !asked.pre {
        console.note("note: this checks one router; the cluster is not checked");
    }
    let deadline = Instant::now() + asked.reach.deadline_or(PASSES_WITHIN);
    let progress = Progress::begin(console, "checking …");
    let mut failed_at = Instant::now();
    loop {
        let findings = match &lone_router {
            _ if asked.pre => or_failed("configuration", of_host(&asked.reach).await),
            Some(router) => or_failed("configuration", router.check(&asked.reach).await),
            None if asked.routers => of_routers(&asked.reach).await,
            None if asked.wait => between_restarts(of_cluster(&asked.reach).await),
            None => of_cluster(&asked.reach).await,
        };
        if findings.worst() == Severity::Error {
            failed_at = Instant::now();
        }
        // A missing hash is awaited only for a short time after the last failure, or after the start of this command.
        let awaited = awaited_line(&findings, failed_at.elapsed() < FIRST_HASH_TIMEOUT);
        let may_wait = asked.wait && Instant::now() < deadline;
        let Some(failed) = awaited.filter(|_| may_wait) else {
            drop(progress);
            return report(&findings, Some(asked.reach.output), console);
        };
        progress.waiting(format!("waiting: {}", failed.message));
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

/// The finding for which `--wait` waits: the first failure, or else, with `awaits_hashes`, the warning that a member's
/// hash has not been compared yet.
fn awaited_line(findings: &Findings, awaits_hashes: bool) -> Option<&Problem> {
    let unhashed = findings
        .checks
        .iter()
        .find(|line| line.code == problems::HASHES && line.severity == Severity::Warning);
    findings.failures().next().or(unhashed.filter(|_| awaits_hashes))
}

/// Turns the failures that no waiting repairs into warnings. `--wait` is the step between two restarts of controllers,
/// and a stopped application or a broken link must not hold it up.
fn between_restarts(findings: Findings) -> Findings {
    let tolerated = [Kind::ServiceDown, Kind::SeveralPrimaries, Kind::LinkDown].map(Kind::as_str);
    let mut excused = Findings::default();
    for line in findings.checks {
        let severity = if tolerated.contains(&line.code.as_str()) {
            Severity::Warning
        } else {
            line.severity
        };
        excused.push(severity, &line.code, &line.message, &line.hint);
    }
    excused
}

/// Turns an error that prevents all checks into a failed check, so that `--wait` and reports cover it.
fn or_failed(check: &str, findings: Result<Findings, Failure>) -> Findings {
    findings.unwrap_or_else(|failure| {
        let (finding, hint) = failure.into_texts();
        let mut findings = Findings::default();
        findings.push(Severity::Error, check, &finding, &hint);
        findings
    })
}

async fn of_host(reach: &Reach) -> Result<Findings, Failure> {
    let file = reach
        .config
        .clone()
        .or_else(pilothouse_console::host::homes::any_config);
    // If the role is unclear, the errors of a controller's configuration say why.
    match detect_role(file.as_deref()).unwrap_or(DaemonKind::Controller) {
        DaemonKind::Controller => controller::check(file, Vec::new()).await,
        DaemonKind::Router => router::check(file, Vec::new()).await,
    }
}

/// Fetches the counts of the routers, and one router as an example for each of their most common conditions.
async fn fleet(client: &mut AdminClient) -> Result<Fleet, ClientError> {
    let summary = client.summarize_routers(RouterFilter::default()).await?;
    let asked = problems::routers::questions(&summary).into_iter().map(|question| {
        let mut client = client.clone();
        async move { client.list_routers(question).await }
    });
    // Without its example, a condition is still listed.
    let answers = join_all(asked).await.into_iter().flatten();
    let examples = answers.flat_map(|answer| answer.routers).collect();
    Ok(Fleet { summary, examples })
}

pub(crate) async fn of_routers(reach: &Reach) -> Findings {
    let findings = request(reach, async |mut client| {
        let mut findings = Findings::of(problems::routers::list(&fleet(&mut client).await?));
        // If two routers have the same id, one gets no session and cannot report that. So the controllers are asked.
        let status = client.status().await.unwrap_or_default();
        let members = inspect_members(&client, &status, InspectRequest::default()).await;
        let reported = members
            .into_iter()
            .filter_map(|(_, own)| own.ok())
            .flat_map(|own| own.conditions);
        let twins = reported.filter(|condition| condition.code == Kind::RouterTwice.as_str());
        for (message, hint) in BTreeSet::from_iter(twins.map(|condition| (condition.message, condition.hint))) {
            findings.push(Severity::Error, "ids", &message, &hint);
        }
        for finding in problems::routers::found_by_controllers(&status) {
            findings.push(Severity::Warning, &finding.code, &finding.message, &finding.hint);
        }
        for cut_off in conditions(&status).filter(|condition| condition.code == Kind::RoutersCutOff.as_str()) {
            findings.push(Severity::Warning, &cut_off.code, &cut_off.message, &cut_off.hint);
        }
        Ok(findings)
    });
    or_failed("connection", findings.await)
}

pub(crate) async fn of_cluster(reach: &Reach) -> Findings {
    let of_controllers = request(reach, async |mut client| {
        let status = client.status().await?;
        let mut other = client.clone();
        let probing = InspectRequest {
            probe: true,
            ..InspectRequest::default()
        };
        let members = inspect_members(&client, &status, probing);
        // This request upgrades nothing. It returns the members' versions, and how their hashes compare.
        let (upgrade, members) = tokio::join!(other.upgrade(UpgradeRequest::default()), members);
        Ok((client, status, upgrade, members))
    });
    let deadline = Instant::now() + reach.deadline_or(ANSWER_MAX);
    let (mut client, status, upgrade, members) = match of_controllers.await {
        Ok(responses) => responses,
        Err(failure) => return or_failed("connection", Err(failure)),
    };
    let upgrade = match check_formed(&status).and(upgrade.map_err(Failure::from)) {
        Ok(upgrade) => upgrade,
        Err(failure) => return or_failed("connection", Err(failure)),
    };
    // A fleet that takes too long to count must not fail the check.
    let counted = tokio::time::timeout_at(deadline, fleet(&mut client)).await;
    let fleet = counted.ok().and_then(Result::ok);
    let mut findings = Findings::of(problems::list(&status, Some(&upgrade), fleet.as_ref()));
    let own = client.security().store().map(|store| store.current());
    let validity = own.as_ref().and_then(|own| Some(own.validities().first()?.1));
    cluster::certificate_ends(&members, validity, unix_now(), &mut findings);
    cluster::addresses(&status, &members, &mut findings);
    second_cluster::look(&status, reach, client.security(), &mut findings).await;
    pilothouse_console::restoring::notes::note_epoch(&status, reach);
    crate::cluster::lost_bans::warn(&status, reach, &mut findings);
    anchors::compare(&members, own.as_ref().map_or(&[], |own| own.trusted()), &mut findings);
    findings
}
