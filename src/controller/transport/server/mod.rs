//! The gRPC server for routers and operators, with all its limits. It passes each call to a `Handler`, and does not
//! know the gRPC services.
//!
//! h2 implements HTTP/2. The gRPC servers of hyper and tonic are not used: they put a channel, a buffer and two futures
//! between a session and its stream, and none of these is in the processor's cache when a list goes to 10,000 routers.

mod call;
pub(crate) mod connection_task;
mod http1;
mod http2;
mod streams;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

pub(crate) use self::call::Call;
pub(crate) use self::streams::{Replies, StreamEnded};
use super::accept::Connection;
use super::call_limits::{CallLimits, CertificateCalls};
use pilothouse_domain::access::Caller;
use pilothouse_ops::http::ByteStream;

/// Longest time until a response begins; longer than anything that waits for an election.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// A silent connection is pinged after this time, and has as long again to respond. It exceeds the longest heartbeat
/// interval, so that a session needs no pings.
const KEEPALIVE: Duration = Duration::from_secs(12);
const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// Starts to answer a call, with [`connection_task::spawn`].
pub(crate) type Handler = Arc<dyn Fn(Call) + Send + Sync>;

/// A handler that passes all calls to generated services. Each request has its `Caller` as an extension.
pub(crate) fn handler(routes: Routes) -> Handler {
    let routes = routes.prepare();
    Arc::new(move |call| connection_task::spawn(Box::pin(call.pass_to(routes.clone()))))
}

/// What the calls of one connection share.
struct ConnectionContext {
    caller: Caller,
    limits: Arc<CallLimits>,
    stop: CancellationToken,
}

/// Serves connections until `stop`, and then waits for their open streams. Connections have no maximum age, because a
/// session lives as long as its router. Clients of HTTP/1.1 get `pages`, which is the dashboard. With `None`, the port
/// speaks only HTTP/2.
pub(crate) async fn serve<Io: ByteStream>(
    incoming: impl Stream<Item = io::Result<Connection<Io>>>,
    handler: Handler,
    pages: Option<axum::Router>,
    stop: CancellationToken,
) {
    let calls = Arc::new(CertificateCalls::default());
    let open = TaskTracker::new();
    let mut incoming = Box::pin(incoming.take_until(stop.clone().cancelled_owned()));
    while let Some(connection) = incoming.next().await {
        let Ok(connection) = connection else { continue };
        let context = ConnectionContext {
            caller: connection.caller().clone(),
            limits: connection.call_limits(calls.clone()),
            // Each has its own token, because every poll locks it.
            stop: stop.child_token(),
        };
        let io = Box::new(connection);
        let handler = handler.clone();
        let serving = match pages.clone() {
            None => open.track_future(http2::serve(io, context, handler)).boxed(),
            Some(pages) => open
                .track_future(http1::serve_both(io, context, handler, pages))
                .boxed(),
        };
        tokio::spawn(connection_task::run(serving));
    }
    // Closes the listener, so that new clients go elsewhere at once.
    drop(incoming);
    open.close();
    open.wait().await;
}

#[cfg(test)]
mod tests;
