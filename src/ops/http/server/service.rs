//! The routes of the HTTP server, as an axum router.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, RawQuery, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use flate2::Compression;
use flate2::write::GzEncoder;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

use super::aliases::{AliasKey, hide_addresses};
use super::{BODY_BYTES_MAX, Client};
use crate::health::check::{self, Check};

const CLASSIC_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Default)]
pub struct HttpService {
    pub registry: Arc<Registry>,
    /// With a key, `/metrics` shows a [`Client`] that is a stranger only aliases of the servers.
    pub alias_key: Option<AliasKey>,
    /// The check behind `/livez`. Without it, `/livez` always succeeds.
    pub alive: Option<Check>,
    /// The checks behind `/readyz`.
    pub checks: Vec<Check>,
    /// Additional routes, with the same limits.
    pub routes: Router,
}

impl std::fmt::Debug for HttpService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpService").finish_non_exhaustive()
    }
}

impl HttpService {
    /// Builds the router. `timeout` applies to each request.
    pub(super) fn into_router(self, timeout: Duration) -> Router {
        let checks: Arc<[Check]> = self.checks.into();
        Router::new()
            .route("/livez", get(livez).with_state(self.alive))
            .route("/readyz", get(readyz).with_state(checks))
            .route("/metrics", get(metrics).with_state((self.registry, self.alias_key)))
            .merge(self.routes)
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(middleware::from_fn(move |request, next| {
                answer_within(timeout, request, next)
            }))
    }
}

/// Answers 200, or 503 with the reason if the process is stuck and should be restarted.
async fn livez(State(alive): State<Option<Check>>) -> (StatusCode, String) {
    match alive.map_or(Ok(()), |alive| (alive.run)()) {
        Ok(()) => (StatusCode::OK, "alive\n".into()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not alive: {reason}\n")),
    }
}

/// Answers 200 or 503. With `?verbose`, or after a failed check, lists one line per check. `exclude=NAME` leaves a
/// check out.
async fn readyz(State(checks): State<Arc<[Check]>>, RawQuery(query): RawQuery) -> (StatusCode, String) {
    let query = query.unwrap_or_default();
    let excluded: Vec<_> = query
        .split('&')
        .filter_map(|key| key.strip_prefix("exclude="))
        .collect();
    let (left_out, checks): (Vec<_>, Vec<_>) = checks.iter().cloned().partition(|check| excluded.contains(&check.name));
    let (ready, lines) = check::report(&checks);
    let lines = left_out
        .iter()
        .map(|check| format!("[+] {} excluded\n", check.name))
        .chain([lines])
        .collect();
    let verbose = query
        .split('&')
        .any(|key| key == "verbose" || key.starts_with("verbose="));
    match (ready, verbose) {
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, lines),
        (true, true) => (StatusCode::OK, lines),
        (true, false) => (StatusCode::OK, "ready\n".into()),
    }
}

/// The quality that `Accept` or `Accept-Encoding` gives to a name; 0 if the name is absent.
fn quality(accept: &str, name: &str) -> f32 {
    let ranges = accept.split(',').filter(|range| range.trim().starts_with(name));
    ranges
        .map(|range| stated_quality(range).unwrap_or(1.0))
        .fold(0.0, f32::max)
}

/// The parameter `q` of one item of such a header, as in `gzip;q=0.5`.
fn stated_quality(range: &str) -> Option<f32> {
    range
        .split(';')
        .find_map(|part| part.trim().strip_prefix("q=")?.parse().ok())
}

/// Whether a scraper names OpenMetrics in `Accept`, with no lower quality than the classic text format.
fn prefers_open_metrics(accept: &str) -> bool {
    let open = quality(accept, "application/openmetrics-text");
    open > 0.0 && open >= quality(accept, "text/plain")
}

/// Compresses a body if the request accepts gzip.
fn compressed(body: String, request: &HeaderMap) -> Response {
    let accepted = request
        .get(header::ACCEPT_ENCODING)
        .and_then(|accepted| accepted.to_str().ok());
    if accepted.is_none_or(|accepted| quality(accepted, "gzip") <= 0.0) {
        return body.into_response();
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let bytes = encoder.write_all(body.as_bytes()).and_then(|()| encoder.finish());
    (
        [(header::CONTENT_ENCODING, "gzip")],
        bytes.expect("writing to memory cannot fail"),
    )
        .into_response()
}

async fn metrics(
    State((registry, alias_key)): State<(Arc<Registry>, Option<AliasKey>)>,
    Extension(client): Extension<Client>,
    headers: HeaderMap,
) -> Response {
    let mut body = String::new();
    let encoded = if headers
        .get(header::ACCEPT)
        .is_some_and(|accept| accept.to_str().is_ok_and(prefers_open_metrics))
    {
        text::encode(&mut body, &registry).map(|()| OPEN_METRICS)
    } else {
        prometheus_text::encode(&mut body, &registry).map(|()| CLASSIC_TEXT)
    };
    if let Some(key) = alias_key.filter(|_| client.is_stranger()) {
        body = hide_addresses(&body, &key());
    }
    match encoded {
        Ok(format) => (
            [
                (header::CONTENT_TYPE, format),
                (header::VARY, "accept, accept-encoding"),
            ],
            compressed(body, &headers),
        )
            .into_response(),
        Err(error) => {
            tracing::error!(%error, "could not encode the metrics; report this, with the version");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

async fn answer_within(deadline: Duration, request: Request, next: Next) -> Response {
    tokio::time::timeout(deadline, next.run(request))
        .await
        .unwrap_or_else(|_| (StatusCode::SERVICE_UNAVAILABLE, "not answered in time\n").into_response())
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::family::Family;
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;
    use pilothouse_domain::access::Caller;

    #[tokio::test]
    async fn only_a_stranger_on_another_host_gets_aliases() {
        let gauges = Family::<Vec<(&str, &str)>, Gauge>::default();
        gauges
            .get_or_create(&vec![("service", "db"), ("address", "secret:1")])
            .set(1);
        let mut registry = Registry::default();
        registry.register("up", "", gauges);
        let key: AliasKey = Arc::new(Vec::new);
        let state = State((Arc::new(registry), Some(key)));
        for (caller, is_on_loopback, is_shown) in [
            (Caller::Anonymous, false, false),
            (Caller::Anonymous, true, true),
            (Caller::Plain, false, true),
        ] {
            let client = Client { caller, is_on_loopback };
            let response = metrics(state.clone(), Extension(client), HeaderMap::new()).await;
            let body = axum::body::to_bytes(response.into_body(), BODY_BYTES_MAX)
                .await
                .unwrap();
            assert_eq!(str::from_utf8(&body).unwrap().contains("secret:1"), is_shown);
        }
    }

    #[tokio::test]
    async fn compresses_metrics_only_for_scrapers_that_accept_gzip() {
        let scrape = |encodings| {
            let headers = [(header::ACCEPT, OPEN_METRICS), (header::ACCEPT_ENCODING, encodings)];
            metrics(
                State(Default::default()),
                Extension(Client::LOCAL),
                headers
                    .into_iter()
                    .map(|(name, value)| (name, value.parse().unwrap()))
                    .collect(),
            )
        };
        assert!(
            !scrape("br, gzip;q=0")
                .await
                .headers()
                .contains_key(header::CONTENT_ENCODING)
        );
        let (head, body) = scrape("br, gzip").await.into_parts();
        assert_eq!(head.headers[header::CONTENT_ENCODING], "gzip");
        assert_eq!(head.headers[header::CONTENT_TYPE], OPEN_METRICS);
        let bytes = axum::body::to_bytes(body, BODY_BYTES_MAX).await.unwrap();
        assert_eq!(
            std::io::read_to_string(flate2::read::GzDecoder::new(&bytes[..])).unwrap(),
            "# EOF\n"
        );
    }
}
