//! `cluster services list`, and `cluster services` without a subcommand: the state of each server.
//!
//! The state also takes the routers' reports into account. `guide/monitoring.md` explains the words in the column
//! `STATE`.
//!
//! Terms: verdict in `guide/concepts.md`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::cluster::render::services::{state, summaries, summaries_json};
use crate::cluster::status;
use pilothouse_balancer_rules::judgement::{ServerState, ServiceState};
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::{Console, Style, Tone};
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::staleness;
use pilothouse_console::output::table::{Table, fold};
use pilothouse_console::output::text::{json, known, listed, or_hyphen};
use pilothouse_console::output::view::View;
use pilothouse_domain::text::{is_unprintable, time_span};
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::{AddressStatus, MemberStatus, ServiceStatus, StatusResponse};

/// What the cluster knows about an address; `None` if its controllers are too old.
fn server_status<'a>(cluster: &'a StatusResponse, service: &str, address: &str) -> Option<&'a AddressStatus> {
    let service = cluster.services.iter().find(|listed| listed.name == service)?;
    service.addresses.iter().find(|listed| listed.address == address)
}

/// An address with the members that list it. A drained address may have no such member.
type Row<'a> = (&'a str, Vec<&'a MemberStatus>);

fn by_service(cluster: &StatusResponse) -> BTreeMap<&str, Vec<Row<'_>>> {
    let mut services = BTreeMap::<_, Vec<Row<'_>>>::new();
    for service in &cluster.services {
        services.insert(
            service.name.as_str(),
            service
                .addresses
                .iter()
                .map(|seen| (seen.address.as_str(), Vec::new()))
                .collect(),
        );
    }
    for member in &cluster.members {
        for service in &member.services {
            let rows = services.entry(service.name.as_str()).or_default();
            for address in &service.addresses {
                match rows.iter_mut().find(|(known, _)| known == address) {
                    Some((_, members)) => members.push(member),
                    None => rows.push((address, vec![member])),
                }
            }
        }
    }
    services
}

/// A row for each address, with all members that list it. The reasons of failures and the outages follow the table.
fn table(cluster: &StatusResponse, style: Style, is_wide: bool) -> String {
    let mut table = Table::new(&[
        "SERVICE",
        "ADDRESS",
        "CONTROLLER",
        "ZONE",
        "STATE",
        "CHECK",
        "UNREACHED BY",
        "OPEN",
    ]);
    let mut notes = String::new();
    for (name, rows) in by_service(cluster) {
        let service = cluster
            .services
            .iter()
            .find(|service| service.name == name)
            .cloned()
            .unwrap_or_default();
        for (address, members) in rows {
            let mut server = server_status(cluster, name, address).cloned().unwrap_or_default();
            server.drained |= members.iter().all(|member| member.drained);
            let state: ServerState = server.state.parse().unwrap_or_default();
            let tone = match state {
                _ if server.drained => Tone::Doubtful,
                _ if state.is_faulty() => Tone::Bad,
                _ => Tone::Plain,
            };
            let cells = vec![
                name.to_owned(),
                address.to_owned(),
                match members[..] {
                    [only] => format!("{} ({})", only.id, only.name),
                    _ => listed(&Vec::from_iter(members.iter().map(|member| member.id))),
                },
                or_hyphen(zone(&members)),
                state_cell(&service, &server, state),
                check_cell(&service, &server, state),
                or_hyphen((server.routers > 0).then(|| format!("{} of {}", server.routers_down, server.routers))),
                or_hyphen((server.routers > 0).then_some(server.connections)),
            ];
            table.row(tone, cells);
            if !server.reason.is_empty() && (is_wide || state != ServerState::Standby) {
                let reason = server.reason.replace(is_unprintable, " ");
                notes += &(fold(style, "", &format!("{name} {address}: {reason}")) + "\n");
            }
        }
    }
    if !is_wide {
        table = table.fitted(style, &["CONTROLLER", "ZONE", "UNREACHED BY"]);
    }
    let down = cluster
        .services
        .iter()
        // A service has `cut_off` if some routers can use none of its healthy servers.
        .filter(|service| state(service) == ServiceState::Down || service.cut_off.is_some());
    let mut parts = vec![table.render(style), notes, summaries(down, style)];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// The zone of the members that list an address, if they all have the same zone.
fn zone<'a>(members: &[&'a MemberStatus]) -> Option<&'a String> {
    known(&members.first()?.zone).filter(|zone| members.iter().all(|member| member.zone == **zone))
}

fn state_cell(service: &ServiceStatus, server: &AddressStatus, state: ServerState) -> String {
    if let Some(ms) = server.drained_for_ms {
        return format!("drained for {}", time_span(ms));
    }
    let word = match state {
        _ if server.drained => "drained",
        ServerState::Working if server.backup && !server.primary => "backup",
        // A regular server that has recovered is a standby until it takes over from the backup.
        ServerState::Working
            if !server.primary && service.addresses.iter().any(|other| other.backup && other.primary) =>
        {
            "standby"
        }
        ServerState::Working => "serving",
        // The server fails this service's check, but works as the primary of another service.
        ServerState::Standby if !service.primary => "fallback",
        _ => state.into(),
    };
    word.to_owned()
}

fn check_cell(service: &ServiceStatus, server: &AddressStatus, state: ServerState) -> String {
    let verdict = match state {
        _ if server.verdict.is_empty() && server.primary => return "unknown, primary".to_owned(),
        _ if server.verdict.is_empty() => return or_hyphen(service.checked.then_some("unknown")),
        ServerState::Standby if service.primary => "standby",
        ServerState::Standby => "not a replica",
        _ => &server.verdict,
    };
    let role = if server.primary { ", primary" } else { "" };
    if service.unconfirmed {
        format!("{verdict}, unconfirmed{role}")
    } else {
        format!("{verdict} for {}{role}", time_span(server.verdict_age_ms))
    }
}

/// The JSON for one server and one member that lists it. `seen` is the server's entry in the status of the cluster.
fn object(member: Option<&MemberStatus>, address: &str, seen: Option<&AddressStatus>) -> Value {
    let judged = seen.filter(|seen| !seen.verdict.is_empty());
    let drained_for_ms = seen.and_then(|seen| seen.drained_for_ms);
    json!({
        "address": address,
        "controller": member.map(|member| member.id),
        "name": member.map(|member| &member.name),
        "zone": member.and_then(|member| known(&member.zone)),
        "drained": drained_for_ms.is_some() || member.is_some_and(|member| member.drained),
        "drained_for_ms": drained_for_ms,
        "state": seen.map_or("unknown", |seen| &seen.state),
        "verdict": judged.map(|seen| &seen.verdict),
        "verdict_age_ms": judged.map(|seen| seen.verdict_age_ms),
        "reason": judged.and_then(|seen| known(&seen.reason)),
        "primary": seen.is_some_and(|seen| seen.primary),
        "backup": seen.is_some_and(|seen| seen.backup),
        "routers": seen.map(|seen| seen.routers),
        "routers_down": seen.map(|seen| seen.routers_down),
        "routers_mute": seen.map(|seen| seen.routers_mute),
        "connections": seen.map(|seen| seen.connections),
    })
}

pub(super) async fn show(reach: &Reach, console: Console) -> Result<(), Failure> {
    let cluster = status::ask(reach).await?;
    let view = View::of(&cluster);
    let services = by_service(&cluster);
    staleness::warn(&view, console);
    let mut objects = BTreeMap::<_, Vec<_>>::new();
    for (service, rows) in &services {
        for (address, members) in rows {
            let of_service = objects.entry(service).or_default();
            let server = server_status(&cluster, service, address);
            if members.is_empty() {
                of_service.push(object(None, address, server));
            }
            for member in members {
                of_service.push(object(Some(member), address, server));
            }
        }
    }
    let table = table(&cluster, console.style(), reach.output.wide);
    let retired = &cluster.retired_services;
    console.data(&match reach.output.output {
        Output::Json => json(&json!({
            "services": objects,
            "service_states": summaries_json(&cluster),
            "definitions": cluster.definitions,
            "retired": retired,
            "view": view,
        })),
        Output::Table if retired.is_empty() => table,
        Output::Table => format!("{table}\nretired: {}\n", listed(retired)),
    })?;
    // A condition is a lasting problem that a controller reports. These kinds are printed as warnings.
    let shown = [
        Kind::SeveralPrimaries,
        Kind::NoReplica,
        Kind::BackupInUse,
        Kind::PrimaryReturning,
        Kind::ServerUnresolved,
        Kind::AddressFlapping,
        Kind::ServicesHeldBack,
        Kind::CheckDisagrees,
        Kind::CheckIneffective,
        Kind::CheckLost,
        Kind::ChecksDiffer,
    ]
    .map(Kind::as_str);
    let conditions = cluster.members.iter().flat_map(|member| &member.conditions);
    // A former leader reports the same conditions.
    let mut seen = std::collections::BTreeSet::new();
    let warnings: Vec<_> = conditions
        .filter(|condition| shown.contains(&condition.code.as_str()))
        .filter(|condition| seen.insert((&condition.code, &condition.subject)))
        .collect();
    for warning in &warnings {
        console.note(&format!("warning: {}\nhint: {}", warning.message, warning.hint));
    }
    if services.is_empty() && warnings.is_empty() {
        console.note("there is no service yet: add one with `pilothouse cluster services set`");
    }
    staleness::check(&view)
}
