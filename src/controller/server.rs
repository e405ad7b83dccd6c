//! The HTTP server for routers and operators, with all its limits. It does not know the services.
//!
//! It uses hyper directly, because tonic's server has a task for each stream and six layers for each call.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _};
use http::{HeaderMap, Request, Response};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;

use super::accept::Connection;
use super::call_limits::{CallLimits, CertificateCalls};
use super::connection_task;
use super::router_service::STREAMS_PER_CONNECTION_MAX;

/// Longest time until a response begins; longer than anything that waits for an election.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// A silent connection is pinged after this time, and has as long again to respond. It exceeds the longest heartbeat
/// interval, so that a session needs no pings.
const KEEPALIVE: Duration = Duration::from_secs(12);
const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// Bytes that a client may send on a stream before they are read: a quarter of the largest message.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// The same for all streams of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 256 * 1024;
/// Streams that a client may open and reset before they are accepted.
const PENDING_RESETS_MAX: usize = 32;

/// Answers a request, which has its `Caller` as an extension.
pub(super) type Handler =
    Arc<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> + Send + Sync>;

#[derive(Clone, Copy)]
pub(super) enum Protocols {
    Http2,
    /// Also HTTP/1.1, for the dashboard.
    Both,
}

/// Serves connections until `stop`, and then waits for their open streams. Connections have no maximum age, because a
/// session lives as long as its router.
pub(super) async fn serve<Io: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    incoming: impl Stream<Item = io::Result<Connection<Io>>>,
    handler: Handler,
    protocols: Protocols,
    stop: CancellationToken,
) {
    let (builder, open) = (Arc::new(builder(protocols)), TaskTracker::new());
    let calls = Arc::new(CertificateCalls::default());
    let mut incoming = Box::pin(incoming.take_until(stop.clone().cancelled_owned()));
    while let Some(connection) = incoming.next().await {
        let Ok(connection) = connection else { continue };
        // Each has its own token, because every poll locks it.
        let serving = serve_one(
            builder.clone(),
            connection.call_limits(calls.clone()),
            Box::new(connection),
            handler.clone(),
            stop.child_token(),
        );
        tokio::spawn(connection_task::run(Box::pin(open.track_future(serving))));
    }
    // Closes the listener, so that new clients go elsewhere at once.
    drop(incoming);
    open.close();
    open.wait().await;
}

async fn serve_one<Io: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    builder: Arc<Builder<SameTask>>,
    limits: Arc<CallLimits>,
    connection: Box<Connection<Io>>,
    handler: Handler,
    stop: CancellationToken,
) {
    let caller = connection.caller().clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        // Counted here, because a cancelled call may never be polled.
        let call = limits.begin();
        let within = client_timeout(request.headers()).map_or(ANSWER_WITHIN, |asked| asked.min(ANSWER_WITHIN));
        request.extensions_mut().insert(caller.clone());
        let answer = handler(request);
        async move {
            let Ok(Ok(response)) = tokio::time::timeout(within, answer).await else {
                return Ok::<_, Infallible>(Status::cancelled(tonic::TimeoutExpired(()).to_string()).into_http());
            };
            // A call that was reset before its request arrived ends with an error. hyper notices the reset, and drops
            // this future, only while it is pending.
            if response.headers().contains_key("grpc-status") {
                tokio::task::yield_now().await;
            }
            call.answered();
            Ok(response)
        }
    });
    let mut serving = pin!(builder.serve_connection(TokioIo::new(connection), service));
    let ended = tokio::select! {
        ended = &mut serving => ended,
        () = stop.cancelled() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection failed");
    }
}

fn builder(protocols: Protocols) -> Builder<SameTask> {
    let mut builder = Builder::new(SameTask);
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX);
    match protocols {
        Protocols::Http2 => builder.http2_only(),
        Protocols::Both => builder,
    }
}

/// How long the client waits, from `grpc-timeout` as "gRPC over HTTP2" defines it; `None` if absent or malformed.
fn client_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

#[derive(Clone)]
struct SameTask;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for SameTask {
    fn execute(&self, stream: F) {
        connection_task::spawn(Box::pin(stream));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_timeout_of_a_client() {
        let read = |text| {
            let request = Request::builder().header("grpc-timeout", text).body(()).unwrap();
            client_timeout(request.headers()).map(|timeout| timeout.as_millis())
        };
        let valid = ["1H", "2M", "3S", "4m", "5000u", "6000000n"];
        assert_eq!(valid.map(read), [3_600_000, 120_000, 3_000, 4, 5, 6].map(Some));
        assert_eq!(["", "S", "1", "-1S", "1s", "99999999999H"].map(read), [None; 6]);
    }
}
