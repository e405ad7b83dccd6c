//! `cluster services set`, `unset`, `show`, `drain` and `undrain`.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::check_flag;
use crate::cluster::arguments::{DefinitionFlags, SetService};
use crate::cluster::maintenance::{Open, until_applied};
use crate::cluster::status;
use crate::shell::flags::{Output, Reach};
use crate::shell::output::console::Console;
use crate::shell::output::failure::Failure;
use crate::shell::output::text::json;
use crate::shell::reach::{REPEAT_EVERY, request};
use pilothouse_domain::services::verdicts::Verdict;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{self, AddressStatus, DefineServiceRequest, DefineServiceResponse, Definition};
use pilothouse_rpc::convert::verdicts;

/// Longest wait of `set` for a primary. A new check has its first verdict within two timeouts.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn set(asked: &SetService, console: Console) -> Result<(), Failure> {
    let name = asked.name.to_string();
    let check = asked.check.as_deref().map(check_flag::parse).transpose()?;
    let primary = asked.primary || check.as_ref().is_some_and(|check| check.primary);
    let given = admin::SetService {
        name: name.clone(),
        addresses: asked.addresses.iter().map(Address::to_string).collect(),
        check: check.map(check_flag::stored).transpose()?,
        no_check: asked.no_check,
        primary: (primary || asked.no_primary).then_some(primary),
    };
    let mut response = send(Change::Set(given), &asked.flags, console).await?;
    let definition = response
        .definitions
        .iter()
        .flat_map(|all| &all.services)
        .find(|stored| stored.name == name);
    let mut warnings: Vec<_> = asked.addresses.iter().filter_map(lost_dot).collect();
    let needs_primary = definition.is_some_and(|definition| definition.primary) && !asked.flags.dry_run;
    if needs_primary
        && timeout(PRIMARY_TIMEOUT, until_primary(&name, &asked.flags.reach))
            .await
            .is_err()
    {
        warnings.push(format!(
            "the service {name} has no primary after {} s, so clients may reach a replica; `pilothouse cluster services` shows why",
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

/// Lists have one spelling for each name, on which their digests and signatures rest.
fn lost_dot(address: &Address) -> Option<String> {
    let name = address.endpoint().name_to_resolve();
    name.ends_with('.').then(|| {
        format!("the list cannot carry the final dot of {name}, so search domains apply; if one could match, use an IP address")
    })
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

fn is_passing_primary(server: &AddressStatus) -> bool {
    server.primary && verdicts::named(&server.verdict) == Some(Verdict::Passing)
}

fn warn(warnings: &[String], console: Console) {
    for warning in warnings {
        console.note(&format!("warning: {warning}"));
    }
}

pub(super) async fn unset(name: &ServiceName, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
    let response = send(Change::Unset(name.to_string()), flags, console).await?;
    let line = outcome(&response, flags, &format!("the service {name}"), "without a definition");
    print(&response, &line, json!({ "service": name }), flags, console)
}

pub(super) async fn undrain(address: &Address, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
    let response = send(Change::Undrain(address.to_string()), flags, console).await?;
    let line = outcome(&response, flags, &address.to_string(), "undrained");
    print(&response, &line, json!({ "address": address }), flags, console)
}

pub(super) async fn drain(address: &Address, flags: &DefinitionFlags, console: Console) -> Result<(), Failure> {
    let address = address.to_string();
    let response = send(Change::Drain(address.clone()), flags, console).await?;
    if !flags.dry_run {
        until_applied(&address, &flags.reach, console).await?;
    }
    let cluster = status::ask(&flags.reach).await?;
    let all = cluster.services.iter().flat_map(|service| &service.addresses);
    let own: Vec<_> = all.filter(|seen| seen.address == address).collect();
    let is_primary = own.iter().copied().any(is_passing_primary);
    if is_primary && !flags.dry_run {
        let message = format!("{address} is marked as drained, but gets connections for as long as it is the primary");
        if flags.accept_risk.is_none() {
            return Err(Failure::new(message).hint("switch over to another server"));
        }
        console.note(&format!("warning: {message}"));
    }
    let open = Open {
        connections: own.iter().map(|seen| seen.connections).sum(),
        unreporting: cluster.unreporting.clone(),
        is_dead: false,
    };
    let line = format!("{}; {open}", outcome(&response, flags, &address, "drained"));
    let unreporting = open.unreporting.unwrap_or_default().examples;
    print(
        &response,
        &line,
        json!({ "address": address, "connections": open.connections, "unreporting": unreporting }),
        flags,
        console,
    )
}

pub(super) async fn show(reach: &Reach, console: Console) -> Result<(), Failure> {
    let response = request(reach, async |mut client| {
        client.define_service(DefineServiceRequest::default()).await
    })
    .await?;
    let all = response.definitions.unwrap_or_default();
    let drains = all
        .drained
        .keys()
        .map(|address| format!("pilothouse cluster services drain {address}"));
    console.data(&match reach.output.output {
        Output::Json => json(&json!({ "definitions": all.services, "drained_since_ms": all.drained })),
        Output::Table => all
            .services
            .iter()
            .map(command_for)
            .chain(drains)
            .map(|line| line + "\n")
            .collect(),
    })?;
    Ok(())
}

pub(super) fn command_for(definition: &Definition) -> String {
    let mut line = format!(
        "pilothouse cluster services set {} {}",
        definition.name,
        definition.addresses.join(" ")
    );
    if let Some(check) = &definition.check {
        line += &format!(" --check {}", check_flag::text(check));
    }
    line + if definition.primary { " --primary" } else { "" }
}

pub(super) async fn send(
    change: Change,
    flags: &DefinitionFlags,
    console: Console,
) -> Result<DefineServiceResponse, Failure> {
    let asked = DefineServiceRequest {
        change: Some(change),
        dry_run: flags.dry_run,
        accept_risk: flags.accept_risk.is_some(),
    };
    let response = request(&flags.reach, async |mut client| client.define_service(asked).await).await?;
    warn(&response.warnings, console);
    Ok(response)
}

fn outcome(response: &DefineServiceResponse, flags: &DefinitionFlags, subject: &str, state: &str) -> String {
    match (response.changed, flags.dry_run) {
        (false, _) => format!("unchanged: {subject} is already {state}"),
        (true, true) => format!("dry run: {subject} would be {state}"),
        (true, false) => format!("{subject} is {state}"),
    }
}

fn print(
    response: &DefineServiceResponse,
    line: &str,
    mut object: Value,
    flags: &DefinitionFlags,
    console: Console,
) -> Result<(), Failure> {
    object["changed"] = json!(response.changed);
    object["trials"] = json!(response.trials);
    object["warnings"] = json!(response.warnings);
    let trials: String = response
        .trials
        .iter()
        .map(|trial| format!("{}  {}\n", trial.address, trial.finding))
        .collect();
    console.data(&match flags.reach.output.output {
        Output::Json => json(&object),
        Output::Table => format!("{trials}{line}\n"),
    })?;
    Ok(())
}
