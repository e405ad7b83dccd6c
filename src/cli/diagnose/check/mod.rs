//! `check`: collects what the checks need. `host` judges this host; `cluster` judges the responses of controllers.

mod anchors;
mod cluster;
mod host;
mod services;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::arguments::Check;
use crate::cluster::render::services::conditions;
use crate::cluster::status::inspect_members;
use crate::daemon::config::arguments::Role;
use crate::daemon::config::detect_role;
use crate::daemon::{controller, router};
use crate::shell::flags::Reach;
use crate::shell::output::checks::{Findings, Grade};
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::progress::Progress;
use crate::shell::output::report::report;
use crate::shell::reach::{REPEAT_EVERY, request};
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::{InspectRequest, RouterFilter, UpgradeRequest};
use pilothouse_tls::store::unix_now;

/// Default time limit of `--wait`.
const PASSES_WITHIN: Duration = Duration::from_secs(300);
/// A member that has just started gets its first hash with the leader's next announcement, within about 5 s.
const FIRST_HASH_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn dispatch(mut asked: Check, console: Console) -> Result<ExitStatus, Failure> {
    // A router's file cannot say how to reach a controller. A pipe can be read only once.
    let file = asked.reach.config.as_deref().filter(|file| file.is_file());
    asked.pre |= !asked.routers && matches!(detect_role(file), Ok(Role::Router));
    let deadline = Instant::now() + asked.reach.deadline_or(PASSES_WITHIN);
    let progress = Progress::begin(console, "checking …");
    let mut failed_at = Instant::now();
    loop {
        let findings = match asked {
            Check { pre: true, .. } => or_failed("configuration", of_host(&asked.reach).await),
            Check { routers: true, .. } => of_routers(&asked.reach).await,
            Check { wait: true, .. } => excusing_applications(of_cluster(&asked.reach).await),
            _ => of_cluster(&asked.reach).await,
        };
        if findings.result == Grade::Fail {
            failed_at = Instant::now();
        }
        let unhashed = findings
            .checks
            .iter()
            .find(|line| line.check == cluster::HASHES && line.result == Grade::Warn);
        let Some(failed) = findings
            .failures()
            .next()
            .or(unhashed.filter(|_| failed_at.elapsed() < FIRST_HASH_TIMEOUT))
            .filter(|_| asked.wait && Instant::now() < deadline)
        else {
            drop(progress);
            return report(&findings, Some(asked.reach.output), console);
        };
        progress.waiting(format!("waiting: {}", failed.finding));
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

/// `--wait` is the step between two restarts of controllers, which a stopped application must not hold up.
fn excusing_applications(findings: Findings) -> Findings {
    let of_applications = [Kind::ServiceDown, Kind::SeveralPrimaries].map(Kind::as_str);
    let mut excused = Findings::default();
    for line in findings.checks {
        let grade = if of_applications.contains(&line.check.as_str()) {
            Grade::Warn
        } else {
            line.result
        };
        excused.push(grade, &line.check, &line.finding, &line.hint);
    }
    excused
}

/// What prevents all checks is a failed check itself, so that `--wait` and reports cover it.
fn or_failed(check: &str, findings: Result<Findings, Failure>) -> Findings {
    findings.unwrap_or_else(|failure| {
        let (mut findings, (finding, hint)) = (Findings::default(), failure.into_texts());
        findings.push(Grade::Fail, check, &finding, &hint);
        findings
    })
}

async fn of_host(reach: &Reach) -> Result<Findings, Failure> {
    let file = reach.config.clone().or_else(crate::shell::homes::any_config);
    // If the role is unclear, the errors of a controller's configuration say why.
    match detect_role(file.as_deref()).unwrap_or(Role::Controller) {
        Role::Controller => controller::check(file, Vec::new()).await,
        Role::Router => router::check(file, Vec::new()).await,
    }
}

pub(crate) async fn of_routers(reach: &Reach) -> Findings {
    let findings = request(reach, async |mut client| {
        let mut findings = cluster::routers(&client.summarize_routers(RouterFilter::default()).await?);
        // Only controllers know of a router that has the id of another, because it gets no session.
        let status = client.status().await.unwrap_or_default();
        let members = inspect_members(&client, &status, InspectRequest::default()).await;
        let all = members
            .into_iter()
            .filter_map(|(_, own)| own.ok())
            .flat_map(|own| own.conditions);
        let twins = all.filter(|one| one.code == Kind::RouterTwice.as_str());
        for (message, hint) in BTreeSet::from_iter(twins.map(|one| (one.message, one.hint))) {
            findings.push(Grade::Fail, "ids", &message, &hint);
        }
        for cut_off in conditions(&status).filter(|one| one.code == Kind::RoutersCutOff.as_str()) {
            findings.push(Grade::Warn, &cut_off.code, &cut_off.message, &cut_off.hint);
        }
        Ok(findings)
    });
    or_failed("connection", findings.await)
}

pub(crate) async fn of_cluster(reach: &Reach) -> Findings {
    let findings = request(reach, async |mut client| {
        let (status, mut other) = (client.status().await?, client.clone());
        let members = inspect_members(
            &client,
            &status,
            InspectRequest {
                probe: true,
                ..InspectRequest::default()
            },
        );
        let (upgrade, members) = tokio::join!(other.upgrade(UpgradeRequest::default()), members);
        let own = client.security().store().map(|store| store.current());
        let validity = own.as_ref().and_then(|own| Some(own.validities().first()?.1));
        let mut findings = cluster::controllers(&status, &upgrade?, &members, validity, unix_now());
        anchors::compare(&members, own.as_ref().map_or(&[], |own| own.trusted()), &mut findings);
        Ok(findings)
    });
    or_failed("connection", findings.await)
}
