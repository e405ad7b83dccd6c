//! `cluster services drain` and `undrain`, and the test of a server's readiness that `replace` shares with them.
//!
//! To drain a server is to take it out of service for maintenance: routers send it no new connections. A trial is a
//! fresh health check of a server, which the controllers run for a request.

use serde_json::json;

use super::define::{call, outcome, print, send};
use crate::cluster::arguments::DrainFlags;
use crate::cluster::draining::{Drained, Draining};
use crate::cluster::status;
use crate::cluster::waiting::{Wait, patient};
use pilothouse_balancer_rules::drain_wait::{OPERATOR_TIMEOUT, Purpose};
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_balancer_rules::readiness::ReadinessPolicy;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::signals::explain_interruption;
use pilothouse_domain::services::Address;
use pilothouse_domain::text::is_unprintable;
use pilothouse_proto::admin::DefineServiceRequest;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_rpc::readiness::result_of;

const DRAIN_INTERRUPTED: &str = "error: interrupted: a drain that has begun stays in effect, but clients may still use the server\n\
    hint: repeat the command before you stop the server, or run `pilothouse cluster services undrain ADDRESS`";
const UNDRAIN_INTERRUPTED: &str = "error: interrupted: the server may still be drained\n\
    hint: `pilothouse cluster services` shows it; repeat the command to end the drain";

/// Drains a server, and waits until routers have stopped using it. With `--wait`, it also waits for the open
/// connections to end.
pub(super) async fn begin(address: &Address, asked: &DrainFlags, console: Console) -> Result<(), Failure> {
    explain_interruption(DRAIN_INTERRUPTED, console)?;
    let flags = &asked.change;
    let address = address.to_string();
    let before = status::ask(&flags.reach).await?;
    let mut response = send(Change::Drain(address.clone()), flags, console).await?;
    // The differences are printed before the wait. They are taken out of the response, so that `print` does not repeat
    // them.
    if flags.reach.output.output == Output::Table {
        for line in response.differences.drain(..) {
            console.data(&(line.replace(is_unprintable, " ") + "\n"))?;
        }
    }
    let draining = Draining {
        drained: Drained::Servers(vec![address.clone()]),
        purpose: if asked.wait {
            Purpose::IdleServer
        } else {
            Purpose::Server
        },
        before: &before,
        accepts_risk: flags.accept_risk.is_some(),
        reach: &flags.reach,
        console,
    };
    let open = if flags.dry_run {
        draining.drained.open(&before)
    } else {
        draining.finish().await?
    };
    let line = format!("{}; {open}", outcome(&response, flags, &address, "drained"));
    print(
        &response,
        &line,
        open.added_to(json!({ "address": address })),
        flags,
        console,
    )
}

/// Ends a drain. With `--wait`, the server stays drained until it is ready, so that no client meets it while it starts.
pub(super) async fn end(address: &Address, asked: &DrainFlags, console: Console) -> Result<(), Failure> {
    explain_interruption(UNDRAIN_INTERRUPTED, console)?;
    let flags = &asked.change;
    let mut wait = Wait::new(flags.reach.deadline_or(OPERATOR_TIMEOUT), console);
    while asked.wait
        && !flags.dry_run
        && let Some(reason) = why_not_ready(address, ReadinessPolicy::Undrain, &flags.reach).await?
    {
        wait.because(Failure::new(reason).hint("nothing was changed: repair the server, or undrain it without --wait"))
            .await?;
    }
    let mut response = send(Change::Undrain(address.to_string()), flags, console).await?;
    response.trials.retain(|trial| trial.address == address.to_string());
    if asked.wait
        && !flags.dry_run
        && let Some(failed) = response
            .trials
            .iter()
            .find(|trial| result_of(trial) == MajorityResult::NoResponse)
    {
        return Err(Failure::new(format!(
            "{address} is undrained, but has failed again: it {}",
            failed.finding
        ))
        .hint("repair it before you drain another server"));
    }
    let line = outcome(&response, flags, &address.to_string(), "undrained");
    print(&response, &line, json!({ "address": address }), flags, console)
}

/// Asks the leader why a server of a stored service is not ready for clients; `None` if it is ready.
pub(crate) async fn why_not_ready(
    address: &Address,
    policy: ReadinessPolicy,
    reach: &Reach,
) -> Result<Option<String>, Failure> {
    let reach = patient(reach);
    // The question travels as the dry run of an undrain, so it changes nothing.
    let question = DefineServiceRequest {
        change: Some(Change::Undrain(address.to_string())),
        dry_run: true,
        ready_for: <&str>::from(policy).to_owned(),
        ..DefineServiceRequest::default()
    };
    let response = call(&question, &reach).await?.or_fail()?;
    let answer = response
        .readiness
        .ok_or_else(|| Failure::new(format!("the leader has not judged {address}")))?;
    Ok(answer.obstacle)
}
