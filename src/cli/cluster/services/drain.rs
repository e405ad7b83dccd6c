//! `cluster services drain` and `undrain`, and the waits that `replace` shares with them.

use serde_json::json;

use super::define::{PRIMARY_TIMEOUT, call, is_passing_primary, outcome, print, send};
use crate::cluster::arguments::{DefinitionFlags, DrainFlags};
use crate::cluster::maintenance::{Open, until_applied};
use crate::cluster::status;
use crate::cluster::waiting::{OPERATOR_TIMEOUT, Wait, patient};
use crate::shell::flags::Reach;
use crate::shell::output::console::Console;
use crate::shell::output::failure::Failure;
use pilothouse_domain::services::Address;
use pilothouse_domain::services::judgement::ServerState;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{AddressTrial, DefineServiceRequest, ServiceStatus};

pub(super) async fn begin(address: &Address, asked: &DrainFlags, console: Console) -> Result<(), Failure> {
    let flags = &asked.change;
    let address = address.to_string();
    let response = send(Change::Drain(address.clone()), flags, console).await?;
    if !flags.dry_run {
        until_applied(&address, &flags.reach, console).await?;
        until_not_primary(&address, flags, console).await?;
    }
    let mut wait = Wait::new(flags.reach.deadline_or(OPERATOR_TIMEOUT), console);
    let open = loop {
        let cluster = status::ask(&patient(&flags.reach)).await?;
        let open = Open::at(&cluster, |server| server.address == address);
        if open.connections == 0 || !asked.wait || flags.dry_run {
            break open;
        }
        let obstacle = Failure::new(format!("{address} has {open}"));
        wait.because(obstacle.hint("it stays drained; routers end its connections after their grace_s"))
            .await?;
    };
    let line = format!("{}; {open}", outcome(&response, flags, &address, "drained"));
    let unreporting = open.unreporting.unwrap_or_default().examples;
    let object = json!({ "address": address, "connections": open.connections, "unreporting": unreporting });
    print(&response, &line, object, flags, console)
}

/// Among equal writers, the controllers name another primary a moment after the drain.
async fn until_not_primary(address: &str, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
    let mut wait = Wait::new(PRIMARY_TIMEOUT, console);
    loop {
        let cluster = status::ask(&flags.reach).await?;
        let mut servers = cluster.services.iter().flat_map(|service| &service.addresses);
        if !servers.any(|server| server.address == address && is_passing_primary(server)) {
            return Ok(());
        }
        let message = format!("{address} is marked as drained, but gets connections for as long as it is the primary");
        if flags.accept_risk.is_some() {
            console.note(&format!("warning: {message}"));
            return Ok(());
        }
        wait.because(Failure::new(message).hint("switch over to another server"))
            .await?;
    }
}

/// With `--wait`, the server stays drained until it is ready, so that no client meets it while it starts.
pub(super) async fn end(address: &Address, asked: &DrainFlags, console: Console) -> Result<(), Failure> {
    let flags = &asked.change;
    let mut wait = Wait::new(flags.reach.deadline_or(OPERATOR_TIMEOUT), console);
    while asked.wait
        && !flags.dry_run
        && let Some(reason) = unready(address, |_, _| true, &flags.reach).await?
    {
        wait.because(Failure::new(reason).hint("nothing was changed: repair the server, or undrain it without --wait"))
            .await?;
    }
    let mut response = send(Change::Undrain(address.to_string()), flags, console).await?;
    response.trials.retain(|trial| trial.address == address.to_string());
    let line = outcome(&response, flags, &address.to_string(), "undrained");
    print(&response, &line, json!({ "address": address }), flags, console)
}

/// Why a stored server neither works nor is a standby, in one of the services that `counts`.
pub(crate) async fn unready(
    address: &Address,
    counts: impl Fn(&ServiceStatus, &[AddressTrial]) -> bool,
    reach: &Reach,
) -> Result<Option<String>, Failure> {
    let reach = patient(reach);
    let address = address.to_string();
    let trial = DefineServiceRequest {
        change: Some(Change::Undrain(address.clone())),
        dry_run: true,
        accept_risk: false,
    };
    let trials = call(&trial, &reach).await?.or_fail()?.trials;
    let mut services = status::ask(&reach)
        .await?
        .services
        .into_iter()
        .filter(|service| counts(service, &trials));
    Ok(services.find_map(|service| {
        let shortfall = shortfall(&service, &address, &trials)?;
        Some(format!("{address} of the service {} {shortfall}", service.name))
    }))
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
        ServerState::Failing | ServerState::Unknown if service.checked => {
            Some("has not passed its check yet".to_owned())
        }
        _ => None,
    }
}
