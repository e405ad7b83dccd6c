//! Reads the state of a demo from the admin service of any controller and from the HTTP API of each router.
//!
//! Controllers and routers are given by their numbers in the demo, as in `controller-2`. The controllers' own HTTP
//! ports are the servers of the demo's service `web`, to which router 1 forwards connections.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context as _;

use super::layout::Layout;
use super::view::{ClusterView, RouterSelf};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::Role;
use pilothouse_ops::http;
use pilothouse_proto::admin::{ListRoutersRequest, RouterStatus};
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::Security;

/// Largest number of pages of the router list to read.
const PAGES_MAX: usize = 16;
/// Timeout of a request to a router.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);

fn admin_endpoint(layout: &Layout, number: u16) -> Endpoint {
    layout.endpoint(layout.ports(number).admin)
}

/// Connects to any of these controllers.
pub(crate) async fn admin(
    layout: &Layout,
    controllers: &BTreeSet<u16>,
    security: &Security,
) -> anyhow::Result<AdminClient> {
    let endpoints: Vec<Endpoint> = controllers
        .iter()
        .map(|number| admin_endpoint(layout, *number))
        .collect();
    Ok(AdminClient::connect(&endpoints, None, security.clone()).await?)
}

pub(crate) async fn cluster(client: &mut AdminClient) -> anyhow::Result<ClusterView> {
    let status = client.status().await?;
    Ok(ClusterView::new(status, routers(client).await?))
}

async fn routers(client: &mut AdminClient) -> anyhow::Result<Vec<RouterStatus>> {
    let mut found: Vec<RouterStatus> = Vec::new();
    for _ in 0..PAGES_MAX {
        let after = found.last().map(|router| router.id.clone()).unwrap_or_default();
        let page = client
            .list_routers(ListRoutersRequest {
                after,
                limit: 0,
                only: String::new(),
            })
            .await?;
        found.extend(page.routers);
        if !page.more {
            break;
        }
    }
    Ok(found)
}

pub(crate) async fn router(layout: &Layout, number: u16) -> anyhow::Result<RouterSelf> {
    let port = layout.router_http(number);
    let path = "/api/v1/status";
    let answer = tokio::time::timeout(ANSWER_DEADLINE, get(port, path)).await;
    let (status, body) =
        answer.with_context(|| format!("no response from port {port} within {ANSWER_DEADLINE:?}"))??;
    anyhow::ensure!(status == 200, "port {port} responded to {path} with status {status}");
    serde_json::from_str(&body).with_context(|| format!("router-{number} returned an invalid status"))
}

/// Fails unless router 1 reports the `wanted` verdict for the HTTP port of controller `number`. A verdict is the
/// controllers' decision on a server's health: `passing` or `failing`.
pub(crate) async fn verdict(layout: &Layout, number: u16, wanted: &str) -> anyhow::Result<()> {
    let answer = tokio::time::timeout(ANSWER_DEADLINE, get(layout.router_http(1), "/api/v1/controllers")).await;
    let (_, body) = answer.context("router-1 does not respond")??;
    let view: serde_json::Value = serde_json::from_str(&body)?;
    let address = layout.endpoint(layout.ports(number).http).authority();
    let mut servers = view["services"]["web"].as_array().into_iter().flatten();
    let has_verdict = servers.any(|server| server["address"] == address && server["verdict"] == wanted);
    anyhow::ensure!(has_verdict, "{address} is not {wanted} for router-1");
    Ok(())
}

pub(crate) async fn router_metrics(layout: &Layout, number: u16) -> anyhow::Result<String> {
    let answer = tokio::time::timeout(ANSWER_DEADLINE, get(layout.router_http(number), "/metrics")).await;
    let (_, metrics) = answer.with_context(|| format!("router-{number} does not respond"))??;
    Ok(metrics)
}

/// The response of the server that the forwarder of router 1 has chosen.
pub(crate) struct ForwardedAnswer {
    /// The identity in the server's certificate; `None` without TLS.
    pub(crate) server: Option<Role>,
    pub(crate) body: String,
}

/// Requests `/livez` of any controller through the forwarder of router 1.
pub(crate) async fn through_router(layout: &Layout, security: &Security) -> anyhow::Result<ForwardedAnswer> {
    let at = layout.endpoint(layout.forwarder());
    let asking = async {
        let connection = security.dial_http(&at).await?;
        let server = connection.principal.map(|principal| principal.role);
        let (status, body) = http::client::get(connection.stream, &at.authority(), "/livez").await?;
        anyhow::ensure!(status == 200, "{at} responded with status {status}");
        Ok(ForwardedAnswer { server, body })
    };
    let answer = tokio::time::timeout(2 * ANSWER_DEADLINE, asking).await;
    answer.with_context(|| format!("no response from {at}"))?
}

async fn get(port: u16, path: &str) -> anyhow::Result<(u16, String)> {
    let stream = pilothouse_net::connect_to((Ipv4Addr::LOCALHOST, port).into()).await;
    let stream = stream.with_context(|| format!("connect to port {port}"))?;
    Ok(http::client::get(stream, &format!("127.0.0.1:{port}"), path).await?)
}
