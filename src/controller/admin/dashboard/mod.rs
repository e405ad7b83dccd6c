//! The dashboard and its JSON API. Its handlers call the admin service, so they can do nothing that the admin service
//! cannot.
//!
//! They call it within this process, after `gate` has checked the caller's access.

mod api_error;
mod gate;
mod live;
mod reports;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router, middleware};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::header::CONTENT_TYPE;
use http::{Extensions, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::metadata::MetadataMap;

use self::api_error::ApiError;
use self::gate::Gate;
use self::live::Feed;
use self::reports::Reports;
use super::service::AdminService;
use crate::config::ControllerConfig;
use crate::transport::guard::caller;
use pilothouse_proto::admin::admin_server::Admin;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{
    ChangePlan, ChangeRequest, DrainRequest, EventsRequest, EventsResponse, FindRoutersRequest, RouterFilter,
    TransferRequest,
};
use pilothouse_rpc::convert::events::concerns;

/// The most streams of server-sent events. The limit leaves room on the port for health probes.
const STREAMS_MAX: usize = 12;
/// The pause between two requests for the cluster's status. A new leader is shown within two seconds.
const STATUS_EVERY: Duration = Duration::from_millis(300);
/// Shortest pause between two counts of the routers. A large fleet is counted for at most a fifth of the time.
const FLEET_EVERY: Duration = Duration::from_secs(1);

/// The static files, each with its path, media type and content.
const FILES: [(&str, &str, &str); 4] = [
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    (
        "/dashboard.css",
        "text/css; charset=utf-8",
        include_str!("dashboard.css"),
    ),
    (
        "/dashboard.js",
        "text/javascript; charset=utf-8",
        include_str!("dashboard.js"),
    ),
    ("/icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

struct Dashboard {
    admin: AdminService,
    gate: Arc<Gate>,
    reports: Reports,
    /// The cluster's status and the summary of the fleet, which all open pages share.
    feeds: [Feed; 2],
    /// Each open stream of server-sent events holds one permit.
    streams: Arc<Semaphore>,
    stop: CancellationToken,
}

type Shared = State<Arc<Dashboard>>;
type Answer = Result<Json<Value>, ApiError>;

pub(crate) fn routes(admin: AdminService, config: Arc<ControllerConfig>, stop: CancellationToken) -> Router {
    let gate = Arc::new(Gate::new(admin.leader.node().clone(), config.dashboard_hosts.clone()));
    let reports = Reports::new(admin.clone());
    let for_status = reports.clone();
    let for_fleet = reports.clone();
    let feeds = [
        Feed::start(
            "cluster",
            &admin.tasks,
            |_| STATUS_EVERY,
            move || for_status.clone().cluster_with_problems().map(report_as_json).boxed(),
        ),
        Feed::start(
            "fleet",
            &admin.tasks,
            |took| FLEET_EVERY.max(took * 4),
            move || for_fleet.clone().fleet().map(report_as_json).boxed(),
        ),
    ];
    let mut routes = Router::new();
    for (path, media_type, content) in FILES {
        routes = routes.route(path, get(([(CONTENT_TYPE, media_type)], content)));
    }
    routes
        .route("/api/v1/session", get(session))
        .route("/api/v1/cluster", get(cluster))
        .route("/api/v1/fleet", get(fleet))
        .route("/api/v1/routers", get(routers))
        .route("/api/v1/sd/routers", get(discover_routers))
        .route("/api/v1/events", get(events))
        .route("/api/v1/events/stream", get(stream_events))
        .route("/api/v1/live", get(stream_live_updates))
        .route("/api/v1/actions", post(act))
        .route_layer(middleware::from_fn_with_state(gate.clone(), gate::admit))
        .with_state(Arc::new(Dashboard {
            admin,
            gate,
            reports,
            feeds,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            stop,
        }))
}

/// Tells the page who the caller is. The token is needed for actions, and is `null` for a caller who may only view.
async fn session(dashboard: Shared, extensions: Extensions) -> Json<Value> {
    let controller = &dashboard.admin.context.config.name;
    let token = dashboard.gate.token_for(&extensions);
    Json(json!({ "caller": caller(&extensions).to_string(), "controller": controller, "token": token }))
}

async fn cluster(dashboard: Shared) -> Answer {
    Ok(Json(dashboard.reports.clone().cluster().await?))
}

async fn fleet(dashboard: Shared) -> Answer {
    Ok(Json(dashboard.reports.clone().fleet().await?))
}

fn report_as_json(report: Result<Value, tonic::Status>) -> String {
    report
        .unwrap_or_else(|status| json!({ "problem": ApiError::from(status) }))
        .to_string()
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Search {
    id: String,
    state: String,
    controller: u64,
    after: String,
    limit: u32,
}

async fn routers(
    dashboard: Shared,
    Query(Search {
        id,
        state,
        controller,
        after,
        limit,
    }): Query<Search>,
) -> Answer {
    let filter = Some(RouterFilter {
        id_contains: id,
        state,
        controller,
        ..RouterFilter::default()
    });
    let page = dashboard
        .admin
        .find_routers(Request::new(FindRoutersRequest { filter, after, limit }))
        .await?;
    Ok(Json(json!(page.get_ref())))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Discovery {
    address_label: String,
}

async fn discover_routers(dashboard: Shared, Query(asked): Query<Discovery>) -> Result<Response, ApiError> {
    if asked.address_label.is_empty() {
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "invalid",
            "the cluster knows no address of a router",
            "name the label that holds it, as in ?address_label=metrics",
        ));
    }
    let targets = dashboard.admin.registry.targets(asked.address_label).await?;
    Ok(([(CONTENT_TYPE, "application/json")], targets).into_response())
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct EventFilter {
    router: Option<String>,
    since_ms: u64,
}

async fn events(dashboard: Shared, Query(filter): Query<EventFilter>) -> Answer {
    let mut pages = dashboard.events(filter, false).await?;
    let mut all = EventsResponse::default();
    while let Some(mut page) = pages.next().await {
        all.events.append(&mut page.events);
        all.dropped += page.dropped;
        all.not_asked = page.not_asked;
    }
    all.events
        .sort_by_key(|event| event.told.as_ref().map(|record| record.at_ms));
    Ok(Json(json!(all)))
}

async fn stream_events(dashboard: Shared, Query(filter): Query<EventFilter>) -> Result<Response, ApiError> {
    dashboard.stream(dashboard.events(filter, true).await?.map(as_event).boxed())
}

const EVENTS_RETRY: Duration = Duration::from_secs(1);

/// The one stream of an open page, which merges both feeds with the cluster's events.
async fn stream_live_updates(dashboard: Shared) -> Result<Response, ApiError> {
    // The rest of the page works without events, for example while this controller is no member yet.
    let subscriber = dashboard.0.clone();
    let subscribed = async move {
        loop {
            match subscriber.events(EventFilter::default(), true).await {
                Ok(events) => return events,
                Err(_) => tokio::time::sleep(EVENTS_RETRY).await,
            }
        }
    };
    let events = stream::once(subscribed).flatten().map(as_event).boxed();
    let feeds = dashboard.feeds.iter().map(|feed| feed.subscribe().boxed());
    dashboard.stream(stream::select_all(feeds.chain([events])).boxed())
}

fn as_event(page: EventsResponse) -> Event {
    Event::default().event("events").data(json!(page).to_string())
}

impl Dashboard {
    /// The cluster's events that match the filter. With `follow`, the stream stays open for new events.
    async fn events(&self, filter: EventFilter, follow: bool) -> Result<BoxStream<'static, EventsResponse>, ApiError> {
        let pages = self
            .admin
            .events(Request::new(EventsRequest { follow }))
            .await?
            .into_inner();
        // `flat_map` drops the errors of the stream. `told` is the event as its source reported it.
        let filtered = pages.flat_map(stream::iter).map(move |mut page| {
            page.events.retain(|event| {
                event
                    .told
                    .as_ref()
                    .is_some_and(|record| concerns(&event.source, record, filter.router.as_deref(), filter.since_ms))
            });
            page
        });
        Ok(filtered.boxed())
    }

    /// Responds with a stream of server-sent events, which ends when the controller stops.
    fn stream(&self, events: BoxStream<'static, Event>) -> Result<Response, ApiError> {
        let Ok(place) = self.streams.clone().try_acquire_owned() else {
            let message = format!("{STREAMS_MAX} clients follow this controller, which is its limit");
            return Err(ApiError::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too_many_streams",
                &message,
                "use another one",
            ));
        };
        // The stream keeps its place until it is dropped.
        let end = self.stop.clone().cancelled_owned().map(move |()| drop(place));
        Ok(Sse::new(events.take_until(end).map(Ok::<_, Infallible>)).into_response())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Action {
    action: Verb,
    controller: u64,
    dry_run: bool,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Transfer,
    Promote,
    Demote,
    Remove,
    Drain,
    Undrain,
}

/// Carries out an action, or only plans it for a dry run. Responds with the plan for a drain or an undrain, and for the
/// dry run of a membership change. Otherwise it responds with `null`.
async fn act(
    dashboard: Shared,
    extensions: Extensions,
    Json(Action {
        action,
        controller,
        dry_run,
    }): Json<Action>,
) -> Result<Json<Option<ChangePlan>>, ApiError> {
    // The request keeps the extensions, because they hold the caller whom the audit trail names.
    let request = Request::from_parts(MetadataMap::new(), extensions, ());
    let change = match action {
        Verb::Promote => Change::Promote(controller),
        Verb::Demote => Change::Demote(controller),
        Verb::Remove => Change::Remove(controller),
        Verb::Transfer => {
            if !dry_run {
                dashboard
                    .admin
                    .transfer(request.map(|()| TransferRequest { to: controller }))
                    .await?;
            }
            return Ok(Json(None));
        }
        Verb::Drain | Verb::Undrain => {
            let drain = DrainRequest {
                controller,
                lift: action == Verb::Undrain,
                dry_run,
                ..DrainRequest::default()
            };
            return Ok(Json(Some(
                dashboard.admin.drain(request.map(|()| drain)).await?.into_inner(),
            )));
        }
    };
    let request = request.map(|()| ChangeRequest {
        change: Some(change),
        ..ChangeRequest::default()
    });
    if dry_run {
        return Ok(Json(Some(dashboard.admin.plan_change(request).await?.into_inner())));
    }
    // Reading the progress to its end waits for the change, and returns its error.
    dashboard
        .admin
        .change(request)
        .await?
        .into_inner()
        .try_collect::<Vec<_>>()
        .await?;
    Ok(Json(None))
}
