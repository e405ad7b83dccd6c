//! `cluster services …` and `router render`.

use std::collections::BTreeMap;

use serde_json::json;

use super::arguments::{ClusterServices, ServicesCommand};
use super::status;
use crate::shell::flags::{Output, Reach};
use crate::shell::output::confirm::confirm;
use crate::shell::output::console::{Console, Tone};
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::staleness;
use crate::shell::output::table::Table;
use crate::shell::output::text::{json, known, listed, or_hyphen};
use crate::shell::output::view::View;
use crate::shell::reach::request;
use pilothouse_domain::services::ServiceName;
use pilothouse_proto::admin::{MemberStatus, RetireServiceRequest, StatusResponse};
use pilothouse_router::config::{RouterConfig, TemplateSource};
use pilothouse_router::list_store::inspect;
use pilothouse_router::outputs;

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
    }
    Ok(ExitStatus::Done)
}

/// Each address with its member.
fn by_service(cluster: &StatusResponse) -> BTreeMap<&str, Vec<(&String, &MemberStatus)>> {
    let mut services = BTreeMap::<_, Vec<_>>::new();
    for member in &cluster.members {
        for service in &member.services {
            let addresses = service.addresses.iter().map(|address| (address, member));
            services.entry(service.name.as_str()).or_default().extend(addresses);
        }
    }
    services
}

async fn show(reach: &Reach, console: Console) -> Result<(), Failure> {
    let cluster = status::ask(reach).await?;
    let (view, services) = (View::of(&cluster), by_service(&cluster));
    staleness::warn(&view, console);
    let mut table = Table::new(&["SERVICE", "ADDRESS", "CONTROLLER", "ZONE", "STATE"]);
    let mut objects = BTreeMap::<_, Vec<_>>::new();
    for (service, addresses) in &services {
        for (
            address,
            MemberStatus {
                id,
                name,
                zone,
                drained,
                ..
            },
        ) in addresses
        {
            let (tone, state) = if *drained {
                (Tone::Doubtful, "drained")
            } else {
                (Tone::Plain, "serving")
            };
            let cells: [&str; 5] = [
                service,
                address.as_str(),
                &format!("{id} ({name})"),
                &or_hyphen(known(zone)),
                state,
            ];
            table.row(tone, cells.map(str::to_owned).into());
            let object =
                json!({ "address": address, "controller": id, "name": name, "zone": known(zone), "drained": drained });
            objects.entry(service).or_default().push(object);
        }
    }
    let retired = &cluster.retired_services;
    console.data(&match reach.output.output {
        Output::Json => json(&json!({ "services": objects, "retired": retired, "view": view })),
        Output::Table if retired.is_empty() => table.render(console.style()),
        Output::Table => format!("{}\nretired: {}\n", table.render(console.style()), listed(retired)),
    })?;
    let mut conditions = cluster.members.iter().flat_map(|member| &member.conditions);
    match conditions.find(|one| one.code == pilothouse_ops::events::Kind::ServicesHeldBack.as_str()) {
        Some(held_back) => console.note(&format!("{}\nhint: {}", held_back.message, held_back.hint)),
        None if services.is_empty() => console.note("no controller has [services]: see `pilothouse help agent`"),
        None => {}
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

/// Prints one template, or all that are configured. It writes nothing and runs no command.
pub(crate) async fn render(
    source: Option<TemplateSource>,
    config: &RouterConfig,
    console: Console,
) -> Result<(), Failure> {
    let configured = config.output.template.iter().map(|template| template.source.clone());
    let sources: Vec<_> = source.map_or_else(|| configured.collect(), |source| vec![source]);
    if sources.is_empty() {
        return Err(Failure::usage("no template is configured").hint("name one, as in `router render builtin:nginx`"));
    }
    let saved = config
        .data_dir
        .exists()
        .then(|| inspect(&config.data_dir))
        .transpose()
        .map_err(Failure::of)?;
    let Some(held) = saved.as_ref().and_then(|saved| saved.in_use()) else {
        let reason = format!("{} has no saved list", config.data_dir.display());
        return Err(Failure::new(reason).hint("start the router once with `pilothouse router run`"));
    };
    let list = held.for_data_plane(config.zone.as_ref());
    for source in &sources {
        if sources.len() > 1 {
            console.note(&format!("==> {source}"));
        }
        console.data(&outputs::resolve_and_render(source, &list).await.map_err(Failure::of)?)?;
    }
    Ok(())
}
