//! `cluster services set` and `unset`, and what all changes of definitions share.
//!
//! The controllers try a change first, and each of the `trials` in the response is their finding for one server.
//!
//! Terms: definition in `controller/admin/definitions/mod.rs`.

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{check_flag, primaries};
use crate::cluster::arguments::{DefinitionFlags, SetService};
use crate::cluster::status;
use crate::cluster::waiting::{Reply, in_turn};
use pilothouse_balancer_rules::drain_wait::PRIMARY_TIMEOUT;
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::announced;
use pilothouse_console::output::text::json;
use pilothouse_console::peer_address::is_loopback;
use pilothouse_console::process::signals::explain_interruption;
use pilothouse_console::reach::REPEAT_EVERY;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::is_unprintable;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{self, AddressStatus, DefineServiceRequest, DefineServiceResponse, StatusResponse};
use pilothouse_rpc::convert::verdicts;

const INTERRUPTED: &str = "error: interrupted: the change may have been stored\n\
    hint: `pilothouse cluster services show` prints what is in effect";

pub(super) async fn set(asked: &SetService, console: Console) -> Result<(), Failure> {
    let name = asked.name.to_string();
    let check = asked.check.as_deref().map(check_flag::parse).transpose()?;
    let primary = asked.primary || check.as_ref().is_some_and(|check| check.primary);
    let addresses = asked.addresses.iter().flat_map(|list| &list.0);
    let given = admin::SetService {
        name: name.clone(),
        addresses: addresses.clone().map(Address::to_string).collect(),
        check: check.map(check_flag::stored).transpose()?,
        no_check: asked.no_check,
        // `None` keeps the stored setting.
        primary: (primary || asked.no_primary).then_some(primary),
        based_on: Vec::new(),
        backups: asked
            .backup
            .iter()
            .flat_map(|list| &list.0)
            .map(Address::to_string)
            .collect(),
        no_backup: asked.no_backup,
        failback: (asked.failback || asked.no_failback).then_some(asked.failback),
    };
    explain_interruption(INTERRUPTED, console)?;
    let mut response = send(Change::Set(given), &asked.flags, console).await?;
    let definition = response
        .definitions
        .iter()
        .flat_map(|all| &all.services)
        .find(|stored| stored.name == name);
    let mut warnings: Vec<_> = addresses.clone().filter_map(final_dot_warning).collect();
    if let Some(address) = addresses.clone().find(|address| is_loopback(address.endpoint())) {
        // The definition is stored, so a failed request is no reason to fail.
        let cluster = status::ask(&asked.flags.reach).await.unwrap_or_default();
        warnings.extend(loopback_warning(address, &cluster));
    }
    let needs_primary = definition.is_some_and(|definition| definition.primary) && !asked.flags.dry_run;
    if needs_primary && !finds_primary(&name, &asked.flags.reach).await {
        warnings.push(format!(
            "the service {name} has no primary after {} s, so routers refuse its clients; `pilothouse cluster services` shows why",
            PRIMARY_TIMEOUT.as_secs()
        ));
    }
    warn(&warnings, console);
    response.warnings.extend(warnings);
    let line = outcome(&response, &asked.flags, &format!("the service {name}"), "set");
    print(
        &response,
        &line,
        json!({ "service": name, "definition": definition }),
        &asked.flags,
        console,
    )
}

/// The warning for a host name with a final dot. Lists drop that dot, because their digests and signatures need one
/// spelling for each name.
fn final_dot_warning(address: &Address) -> Option<String> {
    let name = address.endpoint().name_to_resolve();
    name.ends_with('.').then(|| {
        format!("the list cannot carry the final dot of {name}, so search domains apply; if one could match, use an IP address")
    })
}

/// The warning for a server on loopback. There is none if the whole cluster is on loopback, as in a trial on one machine.
fn loopback_warning(address: &Address, cluster: &StatusResponse) -> Option<String> {
    let peers = cluster.members.iter().flat_map(|member| &member.peer);
    let mut endpoints = peers.flat_map(|peer| peer.parse::<Endpoint>());
    if endpoints.all(|endpoint| is_loopback(&endpoint)) {
        return None;
    }
    Some(format!(
        "{address} is a loopback address, so each router and each controller connects to its own host; unless the server \
         runs on all of them, give an address that other hosts can reach"
    ))
}

/// Returns whether the controllers find the primary of a service within [`PRIMARY_TIMEOUT`].
async fn finds_primary(name: &str, reach: &Reach) -> bool {
    let waiting = announced(
        "waiting for the controllers to find the primary",
        until_primary(name, reach),
    );
    timeout(PRIMARY_TIMEOUT, waiting).await.is_ok()
}

/// Waits until the service has a primary that passes. A retired service gets none.
async fn until_primary(name: &str, reach: &Reach) {
    loop {
        // The definition is stored, so a failed request is no reason to fail.
        let cluster = status::ask(reach).await.unwrap_or_default();
        let own = cluster.services.iter().filter(|service| service.name == name);
        let mut servers = own.flat_map(|service| &service.addresses);
        if servers.any(is_passing_primary) || cluster.retired_services.iter().any(|retired| retired == name) {
            return;
        }
        sleep(REPEAT_EVERY).await;
    }
}

pub(crate) fn is_passing_primary(server: &AddressStatus) -> bool {
    server.primary && verdicts::named(&server.verdict) == Some(Verdict::Passing)
}

fn warn(warnings: &[String], console: Console) {
    for warning in warnings {
        console.note(&format!("warning: {warning}"));
    }
}

pub(super) async fn unset(name: &ServiceName, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
    explain_interruption(INTERRUPTED, console)?;
    let response = send(Change::Unset(name.to_string()), flags, console).await?;
    let line = outcome(&response, flags, &format!("the service {name}"), "without a definition");
    print(&response, &line, json!({ "service": name }), flags, console)
}

/// Says which primaries a change moves, makes it, and prints its warnings.
pub(crate) async fn send(
    change: Change,
    flags: &DefinitionFlags,
    console: Console,
) -> Result<DefineServiceResponse, Failure> {
    let before = status::ask(&flags.reach).await?;
    let may_move_primary = before
        .services
        .iter()
        .any(|service| service.primary && concerns(&change, service));
    let asked = DefineServiceRequest {
        change: Some(change),
        dry_run: flags.dry_run,
        accept_risk: flags.accept_risk.is_some(),
        ..DefineServiceRequest::default()
    };
    if may_move_primary {
        let dry_run = DefineServiceRequest {
            dry_run: true,
            ..asked.clone()
        };
        // The change itself reports a refusal, so that the audit trail has it.
        if let Reply::Done(planned) = call(&dry_run, &flags.reach).await?
            && planned.changed
        {
            primaries::announce(&before, &primaries::with_definitions(&before, &planned), console);
        }
    }
    let response = call(&asked, &flags.reach).await?.or_fail()?;
    warn(&response.warnings, console);
    Ok(response)
}

fn concerns(change: &Change, service: &admin::ServiceStatus) -> bool {
    match change {
        Change::Set(admin::SetService { name, .. }) | Change::Unset(name) => *name == service.name,
        Change::Drain(address) | Change::Undrain(address) => {
            service.addresses.iter().any(|server| server.address == *address)
        }
    }
}

/// Sends the request, and repeats it while the leader is busy with another change. It returns a refusal as a `Reply`.
pub(crate) async fn call(asked: &DefineServiceRequest, reach: &Reach) -> Result<Reply<DefineServiceResponse>, Failure> {
    in_turn(reach, async |mut client| client.define_service(asked.clone()).await).await
}

pub(super) fn outcome(response: &DefineServiceResponse, flags: &DefinitionFlags, subject: &str, state: &str) -> String {
    match (response.changed, flags.dry_run) {
        (false, _) => format!("unchanged: {subject} is already {state}"),
        (true, true) => format!("dry run: {subject} would be {state}"),
        (true, false) => format!("{subject} is {state}"),
    }
}

/// Prints the differences and the trials of a response, followed by `line`. With `-o json`, it prints `object` instead,
/// with the fields of the response added.
pub(super) fn print(
    response: &DefineServiceResponse,
    line: &str,
    mut object: Value,
    flags: &DefinitionFlags,
    console: Console,
) -> Result<(), Failure> {
    object["changed"] = json!(response.changed);
    object["trials"] = json!(response.trials);
    object["warnings"] = json!(response.warnings);
    object["differences"] = json!(response.differences);
    let mut lines = response.differences.clone();
    let has_several_services = response
        .trials
        .windows(2)
        .any(|pair| pair[0].service != pair[1].service);
    for trial in &response.trials {
        lines.push(if has_several_services {
            format!("{} in {}  {}", trial.address, trial.service, trial.finding)
        } else {
            format!("{}  {}", trial.address, trial.finding)
        });
    }
    lines.push(line.to_owned());
    console.data(&match flags.reach.output.output {
        Output::Json => json(&object),
        Output::Table => lines
            .iter()
            .map(|line| line.replace(is_unprintable, " ") + "\n")
            .collect(),
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster_at(peer: &str) -> StatusResponse {
        let member = admin::MemberStatus {
            peer: vec![peer.to_owned()],
            ..admin::MemberStatus::default()
        };
        StatusResponse {
            members: vec![member],
            ..StatusResponse::default()
        }
    }

    #[test]
    fn warns_of_a_loopback_server_unless_the_cluster_is_on_loopback() {
        let server = "127.0.0.1:8080".parse().unwrap();
        assert!(loopback_warning(&server, &cluster_at("https://10.0.0.1:7001")).is_some());
        assert_eq!(loopback_warning(&server, &cluster_at("https://127.0.0.2:7001")), None);
        assert_eq!(loopback_warning(&server, &StatusResponse::default()), None);
    }
}
