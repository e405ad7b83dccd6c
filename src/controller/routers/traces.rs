//! Sends OpenTelemetry traces of routers that start. A trace shows the registration on its way through follower, leader
//! and log, and then the router's first list.
//!
//! The id of a trace is the router's boot id: the random id of this start of its process, which every controller sees
//! anyway. So no context travels in messages, also not in the batches that mix many routers, and all controllers sample
//! the same routers.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::config::{ControllerConfig, TracesConfig};
use crate::transport::tasks::Tasks;
use pilothouse_domain::command::Registration;
use pilothouse_domain::ids::{BootId, ControllerId, RouterId};
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_ops::LogThrottle;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::http::client::post_json;
use pilothouse_tls::connections::webhook_tls;

/// Most spans that wait for the collector. Further ones are dropped.
const SPANS_WAITING_MAX: usize = 4_096;
const EXPORT_EVERY: Duration = Duration::from_millis(500);
const EXPORT_WITHIN: Duration = Duration::from_secs(10);

/// Starts traces. It holds the queue of spans and the percentage of sampled routers, or `None` without a collector.
#[derive(Debug, Clone)]
pub(crate) struct Traces(Option<(mpsc::Sender<Value>, u8)>);

/// A place in a trace, under which spans begin.
#[derive(Debug, Clone)]
pub(crate) struct Parent {
    spans: mpsc::Sender<Value>,
    trace: u128,
    router: RouterId,
    /// The id of the span at this place; 0 at the top of the trace.
    id: u64,
}

/// An operation. It ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Span {
    /// The span's own place, under which its children begin.
    pub(crate) place: Parent,
    /// The id of the parent span; 0 if there is none.
    parent: u64,
    name: &'static str,
    began: Duration,
}

impl Traces {
    pub(crate) fn start(config: &ControllerConfig, tasks: &Tasks) -> Self {
        Self(config.traces.as_ref().map(|traces| {
            let (spans, waiting) = mpsc::channel(SPANS_WAITING_MAX);
            tasks.spawn_until_stop("traces", export(traces.clone(), config.name.to_string(), waiting));
            (spans, traces.percent)
        }))
    }

    /// The top of the trace of a router's start, if it is sampled.
    pub(crate) fn of(&self, router: &RouterId, boot: BootId) -> Option<Parent> {
        let (spans, percent) = self.0.as_ref()?;
        let trace = u128::from_be_bytes(boot.to_bytes());
        (trace % 100 < u128::from(*percent)).then(|| Parent {
            spans: spans.clone(),
            trace,
            router: router.clone(),
            id: 0,
        })
    }

    /// The place of the span `register` of the controller that the router called, whose id `called` returns. The span's
    /// id is made of that id and the registration's sequence number, so the leader derives the same place. Returns
    /// `None` if the router is not sampled, or if `called` returns `None`.
    pub(crate) fn of_registration(
        &self,
        registration: &Registration,
        called: impl FnOnce() -> Option<ControllerId>,
    ) -> Option<Parent> {
        let top = self.of(&registration.router, registration.boot)?;
        Some(Parent {
            id: registration.sequence << 32 | called()?.get(),
            ..top
        })
    }
}

impl Parent {
    /// Begins the span of this place itself, at the top of the trace.
    pub(crate) fn begin(self, name: &'static str) -> Span {
        Span {
            place: self,
            parent: 0,
            name,
            began: since_1970(),
        }
    }

    pub(crate) fn child(&self, name: &'static str) -> Span {
        Span {
            place: Self {
                id: rand::random::<u64>().max(1),
                ..self.clone()
            },
            parent: self.id,
            name,
            began: since_1970(),
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let Ok(room) = self.place.spans.try_reserve() else {
            return;
        };
        room.send(json!({
            "traceId": format!("{:032x}", self.place.trace),
            "spanId": format!("{:016x}", self.place.id),
            "parentSpanId": if self.parent == 0 { String::new() } else { format!("{:016x}", self.parent) },
            "name": self.name,
            "startTimeUnixNano": self.began.as_nanos().to_string(),
            "endTimeUnixNano": since_1970().as_nanos().to_string(),
            "attributes": [attribute("pilothouse.router", self.place.router.as_str())],
        }));
    }
}

fn attribute(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// How often spans are posted again after a failed connection, or a status that asks for that.
const RETRIES_MAX: u32 = 2;

/// Posts spans in the JSON encoding of OTLP. Those that the collector does not take are dropped.
async fn export(config: TracesConfig, controller: String, mut waiting: mpsc::Receiver<Value>) {
    let attributes = [
        attribute("service.name", "pilothouse"),
        attribute("service.instance.id", &controller),
    ];
    let mut spans = Vec::new();
    let throttle = LogThrottle::new();
    while waiting.recv_many(&mut spans, SPANS_WAITING_MAX).await > 0 {
        let resource = json!({ "resource": { "attributes": attributes }, "scopeSpans": [{ "spans": spans }] });
        spans.clear();
        let body = json!({ "resourceSpans": [resource] }).to_string();
        if let Err(failure) = post_with_retries(&config, body).await
            && throttle.allow()
        {
            tracing::warn!(url = %config.to, "dropped spans, check traces.url: {failure}");
        }
        tokio::time::sleep(EXPORT_EVERY).await;
    }
}

async fn post_with_retries(config: &TracesConfig, body: String) -> Result<(), String> {
    let mut attempt = 0;
    loop {
        let post = async {
            let stream = webhook_tls::dial(&config.to, config.ca.clone()).await?;
            post_json(stream, &config.to.authority(), "/v1/traces", body.clone()).await
        };
        let posted = tokio::time::timeout(EXPORT_WITHIN, post)
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let failure = match posted {
            Ok(status) if status.is_success() => return Ok(()),
            Ok(status) if !matches!(status.as_u16(), 429 | 502..=504) => return Err(status.to_string()),
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        if attempt == RETRIES_MAX {
            return Err(failure);
        }
        tokio::time::sleep(EXPORT_EVERY + delay(Backoff::DIAL, attempt + 2, rand::random())).await;
        attempt += 1;
    }
}
