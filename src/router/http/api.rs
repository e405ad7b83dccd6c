//! A router's HTTP API for its own host: `/api/v1/status`, `/api/v1/controllers`, `/api/v1/conditions` and the
//! readiness checks. It is read-only.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use tokio::sync::{Semaphore, watch};

use crate::outputs::{ListView, primaries_tag};
use crate::reporting::status::AgentStatus;
use pilothouse_balancer_forwarder::verdicts::{Routing, Selection};
use pilothouse_domain::ids::Zone;
use pilothouse_ops::Check;
use pilothouse_ops::events::Events;
use pilothouse_rpc::convert::events;

/// Longest wait for a newer list: less than the server allows a request.
const WAIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Most requests that wait. They leave half of the server's connections to probes and scrapers.
const WAITING_MAX: usize = 64;

#[derive(Deserialize)]
struct ListQuery {
    /// Wait for a list that is newer than this version.
    after: Option<String>,
    /// With `after`, other primaries than these end the wait too. The default are those at the time of the request.
    primaries_tag: Option<String>,
}

#[derive(Clone)]
struct AgentWatches {
    status: watch::Receiver<AgentStatus>,
    zone: Option<Zone>,
    routing: watch::Receiver<Routing>,
    /// One permit for each request that may wait for a newer list.
    waiting: Arc<Semaphore>,
}

/// The routes for the status and the list. `/api/v1/controllers` responds with 404 until the router holds a list.
/// `zone` is the router's own zone.
pub(super) fn routes(
    status: watch::Receiver<AgentStatus>,
    zone: Option<Zone>,
    routing: watch::Receiver<Routing>,
) -> Router {
    let waiting = Arc::new(Semaphore::new(WAITING_MAX));
    Router::new()
        .route("/api/v1/status", get(show_status))
        .route("/api/v1/controllers", get(show_controllers))
        .with_state(AgentWatches {
            status,
            zone,
            routing,
            waiting,
        })
}

/// `/api/v1/conditions`: what is wrong at the moment, with hints.
pub(super) fn conditions(router_events: Events) -> Router {
    let show = async move || {
        Json(events::conditions(&router_events.active_conditions(), router_events.instance(), "router").events)
    };
    Router::new().route("/api/v1/conditions", get(show))
}

/// Rejects requests under any host name but `localhost`. Otherwise a web page could read the list through a browser on
/// this host, after its owner has pointed its name to a loopback address.
pub(super) fn reject_other_names(routes: Router) -> Router {
    routes.route_layer(middleware::from_fn(check_host))
}

async fn check_host(request: Request, next: Next) -> Response {
    let is_allowed = request
        .headers()
        .get(HOST)
        .is_none_or(|host| host.to_str().is_ok_and(is_local));
    if is_allowed {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, "use localhost or an IP address as the host\n").into_response()
    }
}

fn is_local(authority: &str) -> bool {
    authority.parse::<Authority>().is_ok_and(|authority| {
        let host = authority.host();
        let address = host.trim_start_matches('[').trim_end_matches(']');
        host.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok()
    })
}

/// The checks of `/readyz`. A router is ready as soon as it holds a saved list and its outputs work, even if no
/// controller is reachable: its forwarders and the readers of its files need no more than that.
pub(super) fn checks(status: &watch::Receiver<AgentStatus>) -> Vec<Check> {
    let check = |name, run: fn(&AgentStatus) -> Result<(), String>| {
        let status = status.clone();
        Check::new(name, move || run(&status.borrow()))
    };
    vec![
        check("list", holds_list),
        check("saved", is_saved),
        check("outputs", outputs_work),
    ]
}

/// Checks that every output has applied a list and has no error. One that is still busy with a newer list counts as
/// working.
fn outputs_work(status: &AgentStatus) -> Result<(), String> {
    let mut outputs = status.outputs.iter();
    let failing = outputs.find(|output| output.error.is_some() || output.applied.is_none());
    match failing {
        Some(output) => Err(format!("output.{}: {}", output.output, output.problem())),
        None => Ok(()),
    }
}

fn holds_list(status: &AgentStatus) -> Result<(), String> {
    if status.held.is_some() {
        return Ok(());
    }
    let failures: String = status
        .failures
        .iter()
        .map(|(at, why)| format!("; {at}: {why}"))
        .collect();
    Err(format!(
        "no list was ever received: check the seeds and the network{failures}"
    ))
}

fn is_saved(status: &AgentStatus) -> Result<(), String> {
    let reason = "the list is held in memory only: free space, or repair the data directory";
    if status.saved { Ok(()) } else { Err(reason.to_owned()) }
}

async fn show_status(State(agent): State<AgentWatches>) -> Json<AgentStatus> {
    Json(agent.status.borrow().clone())
}

async fn show_controllers(State(mut agent): State<AgentWatches>, Query(query): Query<ListQuery>) -> Response {
    if let Some(after) = query.after {
        let parts = after.split_once('.');
        let Some(after) = parts.and_then(|(epoch, index)| Some((epoch.parse().ok()?, index.parse().ok()?))) else {
            return (
                StatusCode::BAD_REQUEST,
                "`after` is a version, as in 1.7; 0.0 is before all lists\n",
            )
                .into_response();
        };
        let Ok(_place) = agent.waiting.try_acquire() else {
            return (StatusCode::TOO_MANY_REQUESTS, "too many requests wait for a list\n").into_response();
        };
        let tag_of = |selection: &Selection| primaries_tag(&selection.primaries);
        let seen_tag = query
            .primaries_tag
            .or(agent.routing.borrow().selection.as_ref().map(tag_of));
        let is_news = |selection: &Selection| {
            let version = selection.held.list.version();
            (version.epoch.get(), version.index) > after
                || seen_tag.as_ref().is_some_and(|seen| *seen != tag_of(selection))
        };
        let news = agent
            .routing
            .wait_for(|routing| routing.selection.as_ref().is_some_and(is_news));
        // After a timeout, the response has the list in use, although that is not newer.
        drop(tokio::time::timeout(WAIT_TIMEOUT, news).await);
    }
    let list = ListView::with_verdicts(&agent.routing.borrow(), agent.zone.as_ref());
    match list {
        Some(list) => Json(list).into_response(),
        None => (StatusCode::NOT_FOUND, "no list is held yet\n").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn rejects_requests_under_the_name_of_another_host() {
        let routes = reject_other_names(Router::new().route("/", get(|| async { "list" })));
        for (host, status) in [
            ("127.0.0.1:7080", StatusCode::OK),
            ("[::1]:7080", StatusCode::OK),
            ("localhost", StatusCode::OK),
            ("rebound.example:7080", StatusCode::FORBIDDEN),
        ] {
            let request = axum::http::Request::get("/")
                .header(HOST, host)
                .body(Body::empty())
                .unwrap();
            assert_eq!(
                routes.clone().oneshot(request).await.unwrap().status(),
                status,
                "{host}"
            );
        }
    }
}
