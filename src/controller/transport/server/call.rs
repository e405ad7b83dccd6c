//! One call, from its header to the beginning of its response, as "gRPC over HTTP2" defines it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Body as _;
use prost::Message;
use tokio::time::Instant;
use tonic::codec::Codec as _;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataValue};
use tonic::service::Routes;
use tonic::{Code, Status, Streaming};
use tower::Service as _;

use super::streams::{Replies, RequestBody, copy, not_one_message, too_late};
use super::{ANSWER_WITHIN, ConnectionContext};
use crate::transport::call_limits::PendingCall;
use pilothouse_domain::access::Caller;
use pilothouse_proto::codec::Codec;
use pilothouse_proto::elements::Schema;

/// A call that has no response yet.
pub(crate) struct Call {
    request: Request<RequestBody>,
    pub(crate) caller: Caller,
    responder: Responder,
}

/// The side of a call that responds.
struct Responder {
    response: SendResponse<Bytes>,
    /// `None` once the call has been counted as cancelled.
    counted: Option<PendingCall>,
    /// When the client stops waiting.
    deadline: Option<Instant>,
}

impl Call {
    pub(super) fn new(
        request: Request<RecvStream>,
        response: SendResponse<Bytes>,
        context: &ConnectionContext,
    ) -> Self {
        Self {
            responder: Responder {
                response,
                counted: Some(context.limits.begin()),
                deadline: client_timeout(request.headers()).and_then(|asked| Instant::now().checked_add(asked)),
            },
            request: request.map(RequestBody::new),
            caller: context.caller.clone(),
        }
    }

    /// Answers anything but gRPC with an HTTP error, because gRPC's own errors have the status 200.
    pub(super) fn only_grpc(self) -> Option<Self> {
        let kind = self.request.headers().get(CONTENT_TYPE);
        if self.request.method() == Method::POST
            && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
        {
            return Some(self);
        }
        let mut head = Response::new(());
        *head.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        self.responder.begin(head, true);
        None
    }

    pub(crate) fn path(&self) -> &str {
        self.request.uri().path()
    }

    pub(crate) fn refuse(self, error: Status) {
        self.responder.refuse(error);
    }

    /// Answers a request of at most `bytes_max` with one message.
    pub(crate) async fn unary<M: RequestMessage, F: Future<Output = Result<impl Message, Status>>>(
        self,
        bytes_max: usize,
        answer: impl FnOnce(Caller, M) -> F,
    ) {
        if let Some((message, replies)) = self.server_streaming(bytes_max, answer).await {
            replies.finish_with(&message);
        }
    }

    /// Lets `admit` decide on a request of at most `bytes_max`, and begins the response if it agrees.
    pub(crate) async fn server_streaming<M: RequestMessage, T, F: Future<Output = Result<T, Status>>>(
        self,
        bytes_max: usize,
        admit: impl FnOnce(Caller, M) -> F,
    ) -> Option<(T, Replies)> {
        let mut responder = self.responder;
        let admitted = pin!(async {
            let request = only_message(self.request, bytes_max).await?;
            admit(self.caller, request).await
        });
        match responder.wait_for(admitted).await? {
            Ok(admitted) => Some((admitted, responder.accept()?)),
            Err(error) => {
                responder.refuse(error);
                None
            }
        }
    }

    /// Begins the response at once. Each message of the client may have `bytes_max`.
    pub(crate) fn bidirectional<M: RequestMessage>(self, bytes_max: usize) -> Option<(Streaming<M>, Replies)> {
        match messages(self.request, bytes_max) {
            Ok(messages) => Some((messages, self.responder.accept()?)),
            Err(error) => {
                self.responder.refuse(error);
                None
            }
        }
    }

    /// Lets a generated service answer.
    pub(super) async fn pass_to(mut self, mut routes: Routes) {
        // Of the generated services, only reflection takes a stream.
        if !self.path().starts_with("/grpc.reflection.") {
            self.request.body_mut().expect_one_message();
        }
        self.request.extensions_mut().insert(self.caller);
        let answer = pin!(async {
            let Ok(response) = routes.call(self.request).await;
            Ok(response)
        });
        match self.responder.wait_for(answer).await {
            Some(Ok(response)) => {
                let (mut head, body) = response.into_parts();
                if let Some(error) =
                    Status::from_header_map(&head.headers).filter(|error| error.code() == Code::OutOfRange)
                {
                    _ = as_specified(error).add_header(&mut head.headers);
                }
                let (end_of_stream, deadline) = (body.is_end_stream(), self.responder.deadline);
                let stream = self.responder.begin(Response::from_parts(head, ()), end_of_stream);
                if let Some(stream) = stream.filter(|_| !end_of_stream) {
                    // If it fails, dropping the stream resets it.
                    let _ = copy(body, stream, deadline).await;
                }
            }
            Some(Err(late)) => self.responder.refuse(late),
            None => {}
        }
    }
}

impl Responder {
    /// Waits for an answer until the deadline of the call; `None` if the client has cancelled it.
    async fn wait_for<T>(
        &mut self,
        answer: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Option<Result<T, Status>> {
        let latest = Instant::now() + ANSWER_WITHIN;
        let deadline = self.deadline.map_or(latest, |asked| asked.min(latest));
        let late = |_| {
            // Otherwise a tiny timeout would abandon work as a reset does, but without its limit.
            self.counted = None;
            Err(too_late())
        };
        tokio::select! {
            biased;
            _ = poll_fn(|cx| self.response.poll_reset(cx)) => None,
            answer = tokio::time::timeout_at(deadline, answer) => Some(answer.unwrap_or_else(late)),
        }
    }

    fn accept(self) -> Option<Replies> {
        let mut head = Response::new(());
        head.headers_mut().reserve(1);
        head.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        let deadline = self.deadline;
        self.begin(head, false).map(|stream| Replies::new(stream, deadline))
    }

    fn refuse(self, error: Status) {
        self.begin(error.into_http(), true);
    }

    /// Sends the header of the response. That fails if the client has reset the stream, and the call counts as cancelled.
    fn begin(mut self, head: Response<()>, end_of_stream: bool) -> Option<SendStream<Bytes>> {
        let stream = self.response.send_response(head, end_of_stream).ok()?;
        self.counted.into_iter().for_each(PendingCall::answered);
        Some(stream)
    }
}

/// A message that can be decoded within the limits of [`Codec`].
pub(crate) trait RequestMessage: Message + Schema + Default + 'static {}

impl<M: Message + Schema + Default + 'static> RequestMessage for M {}

fn messages<M: RequestMessage>(request: Request<RequestBody>, bytes_max: usize) -> Result<Streaming<M>, Status> {
    if request
        .headers()
        .get("grpc-encoding")
        .is_some_and(|name| name != "identity")
    {
        let mut error = Status::unimplemented("compressed messages are not supported: send them uncompressed");
        let accepted = MetadataValue::from_static("identity");
        error.metadata_mut().insert("grpc-accept-encoding", accepted);
        return Err(error);
    }
    let decoder = Codec::<(), M>::default().decoder();
    Ok(Streaming::new_request(
        decoder,
        request.into_body(),
        None,
        Some(bytes_max),
    ))
}

/// tonic has another code than gRPC for a message that is too large.
fn as_specified(error: Status) -> Status {
    match error.code() {
        Code::OutOfRange => Status::resource_exhausted(error.message()),
        _ => error,
    }
}

/// Waits for the end of the request too, so that the response need not reset the stream.
async fn only_message<M: RequestMessage>(request: Request<RequestBody>, bytes_max: usize) -> Result<M, Status> {
    let mut messages = messages(request, bytes_max)?;
    match (
        messages.message().await.map_err(as_specified)?,
        messages.message().await?,
    ) {
        (Some(message), None) => Ok(message),
        _ => Err(not_one_message()),
    }
}

/// How long the client waits, from `grpc-timeout`; `None` if absent or malformed.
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
