//! `./request`: sends requests through the forwarder of router 1, and names the server that answered each.
//!
//! The controllers' own HTTP ports stand in for an application: they are the servers of the service `web`.

use crate::demo::layout::{Layout, Unit};
use crate::demo::{credentials, observe};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::principal::Role;
use pilothouse_tls::Security;

pub(super) const PURPOSE: &str = "Requests /livez three times through router-1, and names the servers that answer.";
/// With the demo's three servers, each server gets one request.
const REQUESTS: usize = 3;
const CONNECTIONS_METRIC: &str = "pilothouse_router_forward_connections_total";

pub(super) async fn run(layout: &Layout, console: Console) -> Result<(), Failure> {
    if layout.routers == 0 {
        return Err(Failure::new("this demo has no router").hint("start a new demo without --routers"));
    }
    // The running demo has created the certificates already, so this loads the operator's credentials.
    let security = credentials::prepare(layout)?;
    let forwarder = layout.endpoint(layout.forwarder());
    console.data(&format!(
        "router-1 forwards {forwarder} to the healthy servers of `web`:\n"
    ))?;
    for number in 1..=REQUESTS {
        let answer = request(layout, &security).await.map_err(|error| {
            Failure::from(error.context(format!("request {number} failed")))
                .hint("if you have killed router-1 or all controllers, wait until the demo has restarted them")
        })?;
        console.data(&format!("request {number}: {answer}\n"))?;
    }
    Ok(())
}

/// Sends one request, and describes who answered. A server names itself in its certificate. Without TLS, only the
/// router's counters tell which server it chose.
async fn request(layout: &Layout, security: &Security) -> anyhow::Result<String> {
    let before = observe::router_metrics(layout, 1).await?;
    let answer = observe::through_router(layout, security).await?;
    let server = match answer.server {
        Some(Role::Controller(id)) => format!("controller-{id}"),
        _ => chosen_servers(layout, &before, &observe::router_metrics(layout, 1).await?),
    };
    Ok(format!("the server on {server} answered {:?}", answer.body.trim()))
}

/// Names the servers that got a connection between `before` and `after`, which are two readings of the metrics of
/// router 1. Other clients can make that more than one server.
fn chosen_servers(layout: &Layout, before: &str, after: &str) -> String {
    let mut names = Vec::new();
    for number in layout.founders() {
        let label = format!("address=\"127.0.0.1:{}\"", layout.ports(number).http);
        if connections(after, &label) > connections(before, &label) {
            names.push(Unit::Controller(number).to_string());
        }
    }
    if names.is_empty() {
        return "another address".to_owned();
    }
    names.join(" or ")
}

fn connections(metrics: &str, label: &str) -> u64 {
    metrics
        .lines()
        .filter(|line| line.starts_with(CONNECTIONS_METRIC) && line.contains(label))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}
