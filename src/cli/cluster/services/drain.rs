//! `cluster services drain` and `undrain`, and the waits that `replace` shares with them.

use serde_json::json;

use super::define::{call, outcome, print, send};
use crate::cluster::arguments::DrainFlags;
use crate::cluster::draining::{Connections, Drained, Draining};
use crate::cluster::status;
use crate::cluster::waiting::{OPERATOR_TIMEOUT, Wait, patient};
use crate::shell::flags::{Output, Reach};
use crate::shell::output::console::Console;
use crate::shell::output::failure::Failure;
use crate::shell::process::signals::explain_interruption;
use pilothouse_domain::services::Address;
use pilothouse_domain::services::definitions::is_tcp;
use pilothouse_domain::services::judgement::ServerState;
use pilothouse_domain::text::is_unprintable;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{AddressTrial, DefineServiceRequest, ServiceStatus, StatusResponse};

const DRAIN_INTERRUPTED: &str = "error: interrupted: a drain that has begun stays in effect, but clients may still use the server\n\
    hint: repeat the command before you stop the server, or run `pilothouse cluster services undrain ADDRESS`";
const UNDRAIN_INTERRUPTED: &str = "error: interrupted: the server may still be drained\n\
    hint: `pilothouse cluster services` shows it; repeat the command to end the drain";

pub(super) async fn begin(address: &Address, asked: &DrainFlags, console: Console) -> Result<(), Failure> {
    explain_interruption(DRAIN_INTERRUPTED, console)?;
    let flags = &asked.change;
    let address = address.to_string();
    let before = status::ask(&flags.reach).await?;
    let mut response = send(Change::Drain(address.clone()), flags, console).await?;
    if flags.reach.output.output == Output::Table {
        for line in response.differences.drain(..) {
            console.data(&(line.replace(is_unprintable, " ") + "\n"))?;
        }
    }
    let draining = Draining {
        drained: Drained::Servers(vec![address.clone()]),
        connections: if asked.wait {
            Connections::MustEnd
        } else {
            Connections::MayStay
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
    let mut with_primary = before.definitions.iter().filter(|stored| stored.primary);
    if open.unreporting.is_some() && with_primary.any(|stored| stored.addresses.contains(&address)) {
        console.note(&format!(
            "warning: templates still list {address}, because a service with a primary keeps its drained servers"
        ));
    }
    let line = format!("{}; {open}", outcome(&response, flags, &address, "drained"));
    print(
        &response,
        &line,
        open.added_to(json!({ "address": address })),
        flags,
        console,
    )
}

/// With `--wait`, the server stays drained until it is ready, so that no client meets it while it starts.
pub(super) async fn end(address: &Address, asked: &DrainFlags, console: Console) -> Result<(), Failure> {
    explain_interruption(UNDRAIN_INTERRUPTED, console)?;
    let flags = &asked.change;
    let mut wait = Wait::new(flags.reach.deadline_or(OPERATOR_TIMEOUT), console);
    while asked.wait
        && !flags.dry_run
        && let Some(reason) = unready(address, Excuse::PassesElsewhere, |_, _| true, &flags.reach).await?
    {
        wait.because(Failure::new(reason).hint("nothing was changed: repair the server, or undrain it without --wait"))
            .await?;
    }
    let mut response = send(Change::Undrain(address.to_string()), flags, console).await?;
    response.trials.retain(|trial| trial.address == address.to_string());
    if let Some(failed) = response
        .trials
        .iter()
        .find(|trial| asked.wait && !flags.dry_run && !responds(trial))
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

/// When a bad status in one service does not keep a server from being ready.
#[derive(Clone, Copy)]
pub(crate) enum Excuse {
    PassesElsewhere,
    /// Another server must have a bad status there too. A new replica that still lags must not displace a healthy one.
    IsAlsoUsual,
}

impl Excuse {
    fn covers(self, failed: &AddressTrial, all: &[AddressTrial]) -> bool {
        let mut others = all
            .iter()
            .filter(|other| other.service == failed.service && other.address != failed.address);
        matches!(self, Self::PassesElsewhere) || others.any(|other| responds(other) && !other.passes && !other.standby)
    }
}

/// Why a stored server neither works nor is a standby, in one of the services that `counts`.
pub(crate) async fn unready(
    address: &Address,
    excuse: Excuse,
    counts: impl Fn(&ServiceStatus, &[AddressTrial]) -> bool,
    reach: &Reach,
) -> Result<Option<String>, Failure> {
    let reach = patient(reach);
    let address = address.to_string();
    let trial = DefineServiceRequest {
        change: Some(Change::Undrain(address.clone())),
        dry_run: true,
        ..DefineServiceRequest::default()
    };
    let trials = call(&trial, &reach).await?.or_fail()?.trials;
    let cluster = status::ask(&reach).await?;
    let mut in_use = cluster
        .definitions
        .iter()
        .filter(|stored| !cluster.retired_services.contains(&stored.name));
    if trials.is_empty() && in_use.any(|stored| stored.addresses.contains(&address)) {
        return Err(
            Failure::new(format!("the controllers are too old to say whether {address} is ready"))
                .hint("upgrade them first, or use the command of their own version"),
        );
    }
    let own: Vec<_> = trials.iter().filter(|trial| trial.address == address).collect();
    // A healthy replica fails either the check for synchronous replicas or that for asynchronous ones.
    let passes_somewhere = cluster.services.iter().any(|service| {
        let passes = own.iter().any(|trial| trial.service == service.name && trial.passes);
        passes
            && service.checked
            && !has_tcp_check(service, &cluster)
            && shortfall(service, &address, &trials).is_none()
    });
    let excused: Vec<_> = own
        .iter()
        .filter(|trial| passes_somewhere && responds(trial) && !trial.passes && excuse.covers(trial, &trials))
        .map(|trial| &trial.service)
        .collect();
    let mut services = cluster
        .services
        .iter()
        .filter(|service| counts(service, &trials) && !excused.contains(&&service.name));
    Ok(services.find_map(|service| {
        let shortfall = shortfall(service, &address, &trials)?;
        Some(format!("{address} of the service {} {shortfall}", service.name))
    }))
}

/// An open port does not show that a server has finished its start.
fn has_tcp_check(service: &ServiceStatus, cluster: &StatusResponse) -> bool {
    let stored = cluster.definitions.iter().filter(|stored| stored.name == service.name);
    stored.flat_map(|stored| &stored.check).any(|check| is_tcp(&check.url))
}

const fn responds(trial: &AddressTrial) -> bool {
    trial.connects && !trial.silent
}

/// The verdict may be from before a restart, and routers do not follow the trial. So both must agree.
fn shortfall(service: &ServiceStatus, address: &str, trials: &[AddressTrial]) -> Option<String> {
    let server = service.addresses.iter().find(|server| server.address == address)?;
    let trial = trials
        .iter()
        .find(|trial| trial.service == service.name && trial.address == address);
    if let Some(failed) = trial.filter(|trial| !trial.connects || !(trial.passes || trial.standby)) {
        return Some(failed.finding.clone());
    }
    match server.state.parse().unwrap_or_default() {
        ServerState::Unreachable if server.routers_up == 0 => Some("is down for the routers".to_owned()),
        ServerState::Mute => Some("does not answer the routers".to_owned()),
        ServerState::Failing | ServerState::Unknown if service.checked => {
            Some("has not passed its check yet".to_owned())
        }
        _ => None,
    }
}
