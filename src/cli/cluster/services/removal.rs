//! `cluster services remove`, `retire` and `unretire`.
//!
//! Retiring a service makes routers drop it, whatever its definition or the controllers' files say. Removing it also
//! deletes its stored definition. In this file, `lift` means to end a retirement.

use serde_json::json;

use super::define::call;
use crate::cluster::status;
use crate::cluster::waiting::in_turn;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::process::signals::explain_interruption;
use pilothouse_domain::services::ServiceName;
use pilothouse_proto::admin::define_service_request::Change;
use pilothouse_proto::admin::{DefineServiceRequest, RetireServiceRequest, StatusResponse};

const INTERRUPTED: &str = "error: interrupted: routers may have dropped the service already\n\
    hint: repeat the command to finish the removal";

/// Retires a service, and deletes its definition. The cluster keeps the retired name, because that tells even a router
/// that returns much later to drop the service.
pub(super) async fn remove(name: &ServiceName, yes: bool, reach: &Reach, console: Console) -> Result<(), Failure> {
    let cluster = status::of_leader(reach).await?;
    if !is_known(name, &cluster) {
        return Err(Failure::new(format!("the cluster has no service {name}"))
            .hint("`pilothouse cluster services` shows the services"));
    }
    let is_stored = is_stored(name, &cluster);
    let changed = is_stored || !is_retired(name, &cluster);
    if changed {
        if !yes {
            let deletion = if is_stored {
                ", and its definition will be deleted"
            } else {
                ""
            };
            console.note(&format!("routers will stop forwarding to {name}{deletion}"));
            confirm(console)?;
        }
        explain_interruption(INTERRUPTED, console)?;
        send_retirement(name, false, reach).await?;
    }
    if is_stored {
        let unset = DefineServiceRequest {
            change: Some(Change::Unset(name.to_string())),
            ..DefineServiceRequest::default()
        };
        call(&unset, reach).await?.or_fail()?;
    } else if changed {
        console.note(&format!(
            "note: the controllers' files or flags still list {name}, without effect; delete it there too"
        ));
    }
    console.data(&match reach.output.output {
        Output::Json => json(&json!({ "service": name, "changed": changed })),
        Output::Table if changed => format!("the service {name} is removed\n"),
        Output::Table => format!("unchanged: the service {name} is already removed\n"),
    })?;
    Ok(())
}

pub(super) async fn retire(name: &ServiceName, yes: bool, reach: &Reach, console: Console) -> Result<(), Failure> {
    // Routers may keep a service that the list has lost, so an unknown name is not refused. If the status cannot be read,
    // the request itself gives the better reason.
    if status::ask(reach).await.is_ok_and(|cluster| !is_known(name, &cluster)) {
        console.note(&format!(
            "warning: the cluster has no service {name}, so this affects only routers that have kept it; check the spelling"
        ));
    }
    if !yes {
        console.note(&format!(
            "routers will stop forwarding to {name}, and remove it from their files"
        ));
        confirm(console)?;
    }
    change_retirement(name, false, reach, console).await
}

pub(super) async fn unretire(name: &ServiceName, reach: &Reach, console: Console) -> Result<(), Failure> {
    change_retirement(name, true, reach, console).await
}

async fn change_retirement(name: &ServiceName, lift: bool, reach: &Reach, console: Console) -> Result<(), Failure> {
    let changed = send_retirement(name, lift, reach).await?;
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

/// Retires the service, or with `lift` publishes it again. Returns whether the request has changed anything.
async fn send_retirement(name: &ServiceName, lift: bool, reach: &Reach) -> Result<bool, Failure> {
    let asked = RetireServiceRequest {
        name: name.to_string(),
        lift,
    };
    let reply = in_turn(reach, async |mut client| client.retire_service(asked.clone()).await).await?;
    Ok(reply.or_fail()?.changed)
}

fn is_known(name: &ServiceName, cluster: &StatusResponse) -> bool {
    let mut listed = cluster.members.iter().flat_map(|member| &member.services);
    listed.any(|service| service.name == name.as_str()) || is_stored(name, cluster) || is_retired(name, cluster)
}

fn is_stored(name: &ServiceName, cluster: &StatusResponse) -> bool {
    cluster.definitions.iter().any(|stored| stored.name == name.as_str())
}

fn is_retired(name: &ServiceName, cluster: &StatusResponse) -> bool {
    cluster.retired_services.iter().any(|retired| retired == name.as_str())
}
