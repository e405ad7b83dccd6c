//! `cluster services …`.

mod check_flag;
mod define;
pub(super) mod hosts;
pub(super) mod moving;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::arguments::{ClusterServices, ServicesCommand};
use super::status;
use crate::shell::flags::{Output, Reach};
use crate::shell::output::confirm::confirm;
use crate::shell::output::console::{Console, Style, Tone};
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::staleness;
use crate::shell::output::table::Table;
use crate::shell::output::text::{ago, json, known, listed, or_hyphen};
use crate::shell::output::view::View;
use crate::shell::reach::request;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::text::is_unprintable;
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::{AddressStatus, MemberStatus, RetireServiceRequest, StatusResponse};

pub(crate) async fn dispatch(asked: ClusterServices, console: Console) -> Result<ExitStatus, Failure> {
    match asked.command {
        None => show(&asked.reach, console).await?,
        Some(ServicesCommand::Retire { name, yes, reach }) => {
            // Routers may keep a service that the list has lost, so an unknown name is confirmed too.
            if !yes {
                console.note(&format!(
                    "routers will stop forwarding to {name}, and remove it from their files"
                ));
                confirm(console)?;
            }
            retire(&name, false, &reach, console).await?;
        }
        Some(ServicesCommand::Unretire { name, reach }) => retire(&name, true, &reach, console).await?,
        Some(ServicesCommand::Set(asked)) => define::set(&asked, console).await?,
        Some(ServicesCommand::Unset { name, flags }) => define::unset(&name, &flags, console).await?,
        Some(ServicesCommand::Show(reach)) => define::show(&reach, console).await?,
        Some(ServicesCommand::Drain { address, flags }) => define::drain(&address, &flags, console).await?,
        Some(ServicesCommand::Undrain { address, flags }) => define::undrain(&address, &flags, console).await?,
    }
    Ok(ExitStatus::Done)
}

/// What the cluster knows about an address; `None` if its controllers are too old.
fn found<'a>(cluster: &'a StatusResponse, service: &str, address: &str) -> Option<&'a AddressStatus> {
    let service = cluster.services.iter().find(|one| one.name == service)?;
    service.addresses.iter().find(|one| one.address == address)
}

/// An address with the members that list it. A drained one may have none.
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

fn duration(ms: u64) -> String {
    ago(Some(ms)).replace(" ago", "")
}

/// A row for each address, with all members that list it. The reasons of failures follow the table.
fn table(cluster: &StatusResponse, style: Style) -> String {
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
    let mut reasons = String::new();
    for (service, listed_by) in by_service(cluster) {
        let is_checked = cluster.services.iter().any(|one| one.name == service && one.checked);
        for (address, members) in listed_by {
            let serving = members.iter().find(|member| !member.drained);
            let seen = found(cluster, service, address).cloned().unwrap_or_default();
            let tone = match seen.state.as_str() {
                _ if serving.is_none() || seen.drained => Tone::Doubtful,
                "failing" | "unreachable" => Tone::Bad,
                _ => Tone::Plain,
            };
            let since = duration(seen.verdict_age_ms);
            let cells = vec![
                service.to_owned(),
                address.to_string(),
                match members[..] {
                    [] => "-".to_owned(),
                    [only] => format!("{} ({})", only.id, only.name),
                    _ => listed(&Vec::from_iter(members.iter().map(|member| member.id))),
                },
                or_hyphen(serving.or(members.first()).and_then(|member| known(&member.zone))),
                match seen.drained_for_ms {
                    Some(ms) => format!("drained for {}", duration(ms)),
                    None => if serving.is_some() { "serving" } else { "drained" }.to_owned(),
                },
                match seen.verdict.as_str() {
                    "" => or_hyphen(is_checked.then_some("unknown")),
                    _ if seen.state == "standby" => format!("standby for {since}"),
                    verdict if seen.primary => format!("{verdict} for {since}, primary"),
                    verdict => format!("{verdict} for {since}"),
                },
                or_hyphen((seen.routers > 0).then(|| format!("{} of {}", seen.routers_down, seen.routers))),
                or_hyphen((seen.routers > 0).then_some(seen.connections)),
            ];
            table.row(tone, cells);
            if !seen.reason.is_empty() {
                reasons += &format!("{service} {address}: {}\n", seen.reason.replace(is_unprintable, " "));
            }
        }
    }
    table.render(style) + if reasons.is_empty() { "" } else { "\n" } + &reasons
}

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
        "routers": seen.map(|seen| seen.routers),
        "routers_down": seen.map(|seen| seen.routers_down),
        "connections": seen.map(|seen| seen.connections),
    })
}

async fn show(reach: &Reach, console: Console) -> Result<(), Failure> {
    let cluster = status::ask(reach).await?;
    let (view, services) = (View::of(&cluster), by_service(&cluster));
    staleness::warn(&view, console);
    let mut objects = BTreeMap::<_, Vec<_>>::new();
    for (service, rows) in &services {
        for (address, members) in rows {
            let each = members
                .iter()
                .copied()
                .map(Some)
                .chain(members.is_empty().then_some(None));
            objects
                .entry(service)
                .or_default()
                .extend(each.map(|member| object(member, address, found(&cluster, service, address))));
        }
    }
    let table = table(&cluster, console.style());
    let retired = &cluster.retired_services;
    console.data(&match reach.output.output {
        Output::Json => {
            json(&json!({ "services": objects, "definitions": cluster.definitions, "retired": retired, "view": view }))
        }
        Output::Table if retired.is_empty() => table,
        Output::Table => format!("{table}\nretired: {}\n", listed(retired)),
    })?;
    let shown = [
        Kind::ServicesHeldBack,
        Kind::CheckDisagrees,
        Kind::CheckIneffective,
        Kind::ChecksDiffer,
    ]
    .map(Kind::as_str);
    let conditions = cluster.members.iter().flat_map(|member| &member.conditions);
    let warnings: Vec<_> = conditions
        .filter(|condition| shown.contains(&condition.code.as_str()))
        .collect();
    for warning in &warnings {
        console.note(&format!("warning: {}\nhint: {}", warning.message, warning.hint));
    }
    if services.is_empty() && warnings.is_empty() {
        console.note("there is no service yet: add one with `pilothouse cluster services set`");
    }
    staleness::check(&view)
}

async fn retire(name: &ServiceName, lift: bool, reach: &Reach, console: Console) -> Result<(), Failure> {
    let asked = RetireServiceRequest {
        name: name.to_string(),
        lift,
    };
    let changed = request(reach, async |mut client| client.retire_service(asked).await)
        .await?
        .changed;
    let state = match (lift, changed) {
        (false, true) => "is retired; `pilothouse cluster services unretire` takes that back",
        (false, false) => "was already retired",
        (true, true) => "is not retired any more",
        (true, false) => "was not retired",
    };
    console.data(&match reach.output.output {
        Output::Json => json(&json!({ "service": name, "retired": !lift, "changed": changed })),
        Output::Table => format!("the service {name} {state}\n"),
    })?;
    Ok(())
}
