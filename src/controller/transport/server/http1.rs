//! Serves HTTP/1.1 beside HTTP/2 on one socket, for the dashboard.

use std::io::Cursor;

use axum::response::IntoResponse as _;
use http::header::CONNECTION;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tower::Service as _;

use super::{ANSWER_WITHIN, ConnectionContext, HEADER_BYTES_MAX, Handler, KEEPALIVE, http2};
use pilothouse_ops::http::ByteStream;

/// How a client of HTTP/2 begins (RFC 9113, section 3.4). No other request has this method.
const HTTP2_BEGINS: [u8; 4] = *b"PRI ";

/// Serves one connection in the protocol that its first bytes show. HTTP/2 goes to `handler` as gRPC, and HTTP/1.1 goes
/// to `pages`.
pub(super) async fn serve_both(
    mut io: Box<dyn ByteStream>,
    context: ConnectionContext,
    handler: Handler,
    pages: axum::Router,
) {
    let mut first = [0; HTTP2_BEGINS.len()];
    let reading = timeout(KEEPALIVE, io.read_exact(&mut first));
    let Some(Ok(Ok(_))) = context.stop.run_until_cancelled(reading).await else {
        return;
    };
    // The bytes that have been read are put back in front of the stream.
    let (reader, writer) = tokio::io::split(io);
    let io = Box::new(tokio::io::join(Cursor::new(first).chain(reader), writer));
    if first == HTTP2_BEGINS {
        http2::serve(io, context, handler).await;
    } else if let Err(error) = serve(io, context, pages).await {
        tracing::debug!(%error, "a connection failed");
    }
}

async fn serve(io: Box<dyn ByteStream>, context: ConnectionContext, pages: axum::Router) -> hyper::Result<()> {
    let service = service_fn(|mut request: Request<Incoming>| {
        // This counts the request against the connection's limit of calls. `answered` keeps it from also counting as
        // cancelled.
        context.limits.begin().answered();
        request.extensions_mut().insert(context.caller.clone());
        let answer = (!context.limits.is_exceeded()).then(|| timeout(ANSWER_WITHIN, pages.clone().call(request)));
        async {
            let Some(answer) = answer else {
                return Ok((StatusCode::TOO_MANY_REQUESTS, [(CONNECTION, "close")]).into_response());
            };
            answer
                .await
                .unwrap_or_else(|_late| Ok(StatusCode::SERVICE_UNAVAILABLE.into_response()))
        }
    });
    let mut serving = Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .serve_connection(TokioIo::new(io), service);
    tokio::select! {
        ended = &mut serving => ended,
        () = context.stop.cancelled() => {
            std::pin::Pin::new(&mut serving).graceful_shutdown();
            serving.await
        }
    }
}
