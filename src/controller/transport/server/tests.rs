//! Tests of single connections, in memory and with a paused clock.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::client::SendRequest;
use http::{Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::*;
use crate::transport::call_limits::{CALLS_PER_CONNECTION, CANCELLED_CALLS};
use pilothouse_proto::router::{ListUpdate, WatchRequest};

const PIPE_BYTES: usize = 1024 * 1024;
/// The preface of a client, and empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const EMPTY_MESSAGE: &[u8] = &[0; 5];
const SEND_WITHIN: Duration = Duration::from_secs(1);

struct CountedWrites<W>(W, Arc<AtomicUsize>);

impl<W: AsyncWrite + Unpin> AsyncWrite for CountedWrites<W> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// What a test sees of the server's side.
struct Served {
    writes: Arc<AtomicUsize>,
    limits: Arc<CallLimits>,
}

fn connect<F: Future<Output = ()> + Send + 'static>(
    answer: impl Fn(Call) -> F + Send + Sync + 'static,
) -> (DuplexStream, Served) {
    let (ours, theirs) = duplex(PIPE_BYTES);
    let writes = Arc::<AtomicUsize>::default();
    let limits = CallLimits::new(Arc::default(), None, CALLS_PER_CONNECTION);
    let context = ConnectionContext {
        caller: Caller::Anonymous,
        limits: limits.clone(),
        stop: CancellationToken::new(),
    };
    let (reader, writer) = tokio::io::split(theirs);
    let io = Box::new(tokio::io::join(reader, CountedWrites(writer, writes.clone())));
    let handler = Arc::new(move |call| connection_task::spawn(answer(call).boxed()));
    tokio::spawn(connection_task::run(http2::serve(io, context, handler).boxed()));
    (ours, Served { writes, limits })
}

async fn echo(call: Call) {
    call.unary(PIPE_BYTES, async |_, request: WatchRequest| Ok(request))
        .await;
}

async fn client(io: DuplexStream) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    let (client, connection) = builder
        .initial_connection_window_size(1 << 24)
        .handshake(io)
        .await
        .unwrap();
    tokio::spawn(connection);
    client
}

async fn call(client: &mut SendRequest<Bytes>, encoding: &str, body: &[u8]) -> Response<h2::RecvStream> {
    try_call(client, encoding, body).await.unwrap()
}

async fn try_call(
    client: &mut SendRequest<Bytes>,
    encoding: &str,
    body: &[u8],
) -> Result<Response<h2::RecvStream>, h2::Error> {
    let request = Request::post("http://test/call")
        .header("grpc-encoding", encoding)
        .header("content-type", "application/grpc");
    let (response, mut stream) = client.send_request(request.body(()).unwrap(), false)?;
    stream.send_data(Bytes::copy_from_slice(body), true)?;
    response.await
}

async fn code(mut response: Response<h2::RecvStream>) -> Code {
    while response.body_mut().data().await.transpose().unwrap().is_some() {}
    let trailers = response.body_mut().trailers().await.unwrap();
    let status = Status::from_header_map(trailers.as_ref().unwrap_or(response.headers()));
    status.unwrap().code()
}

fn list(bytes: usize) -> ListUpdate {
    ListUpdate {
        list: vec![1; bytes].into(),
        ..Default::default()
    }
}

async fn replies(call: Call) -> Replies {
    let admitted = call.server_streaming(0, async |_, _: WatchRequest| Ok(())).await;
    admitted.unwrap().1
}

#[tokio::test(start_paused = true)]
async fn client_that_stops_responding_is_closed() {
    for (sent, closed_after) in [(&PREFACE[..5], KEEPALIVE), (PREFACE, 2 * KEEPALIVE)] {
        let ((mut io, _), began) = (connect(echo), Instant::now());
        io.write_all(sent).await.unwrap();
        let closed = timeout(3 * KEEPALIVE, io.read_to_end(&mut Vec::new())).await.is_ok();
        assert_eq!((closed, began.elapsed().as_secs()), (true, closed_after.as_secs()));
    }
}

#[tokio::test(start_paused = true)]
async fn pings_only_a_silent_client() {
    let (io, served) = connect(echo);
    let (mut client, writes) = (client(io).await, || served.writes.load(Ordering::Relaxed));
    for (pause, pings) in [[(KEEPALIVE * 3 / 4, 0); 3], [(KEEPALIVE * 7 / 2, 3); 3]].concat() {
        assert_eq!(code(call(&mut client, "identity", EMPTY_MESSAGE).await).await, Code::Ok);
        let before = writes();
        tokio::time::timeout(pause, std::future::pending::<()>())
            .await
            .unwrap_err();
        assert_eq!(writes() - before, pings);
    }
}

#[tokio::test(start_paused = true)]
async fn rejects_compressed_missing_extra_or_oversized_messages() {
    let mut client = client(connect(echo).0).await;
    let cases = [
        ("gzip", EMPTY_MESSAGE, Code::Unimplemented),
        ("identity", &[], Code::Unimplemented),
        ("identity", &[0; 10], Code::Unimplemented),
        ("identity", &[0, 0, 0, 0, 2, 8], Code::Internal),
        ("identity", &[0, 255, 0, 0, 0], Code::ResourceExhausted),
    ];
    for (encoding, body, expected) in cases {
        assert_eq!(
            code(call(&mut client, encoding, body).await).await,
            expected,
            "{body:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn answers_other_protocols_with_an_http_error() {
    let mut client = client(connect(echo).0).await;
    for (method, kind) in [("GET", "application/grpc"), ("POST", "text/plain")] {
        let request = Request::builder()
            .method(method)
            .uri("http://test/readyz")
            .header("content-type", kind);
        let (response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
        assert_eq!(response.await.unwrap().status(), 415);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_ends_at_the_deadline_of_its_client() {
    let watch = async |call: Call| {
        let admit = async |_, _: WatchRequest| Ok(());
        call.server_streaming(0, admit).await.unwrap().1.cancelled().await;
    };
    let mut client = client(connect(watch).0).await;
    let request = Request::post("http://test/call").header("content-type", "application/grpc");
    let (response, mut stream) = client
        .send_request(request.header("grpc-timeout", "5S").body(()).unwrap(), false)
        .unwrap();
    stream.send_data(Bytes::from_static(EMPTY_MESSAGE), true).unwrap();
    assert_eq!(code(response.await.unwrap()).await, Code::DeadlineExceeded);
}

#[tokio::test(start_paused = true)]
async fn call_without_an_answer_ends_at_its_deadline_and_counts_as_cancelled() {
    let never = |_, _: WatchRequest| std::future::pending::<Result<(), _>>();
    let (io, served) = connect(move |call| call.unary(0, never));
    let mut client = client(io).await;
    for _ in 0..CANCELLED_CALLS.burst {
        let (began, response) = (Instant::now(), call(&mut client, "identity", EMPTY_MESSAGE).await);
        assert_eq!(code(response).await, Code::DeadlineExceeded);
        assert_eq!(began.elapsed().as_secs(), ANSWER_WITHIN.as_secs());
    }
    // The limit refills in real time.
    for _ in 0..10 * CANCELLED_CALLS.burst {
        if try_call(&mut client, "identity", EMPTY_MESSAGE).await.is_err() {
            break;
        }
    }
    assert!(served.limits.is_exceeded());
}

#[tokio::test(start_paused = true)]
async fn call_that_was_reset_before_its_refusal_counts_as_cancelled() {
    let (mut io, served) = connect(async |call: Call| call.refuse(Status::permission_denied("no")));
    io.write_all(PREFACE).await.unwrap();
    for id in (1_u32..)
        .step_by(2)
        .take(2 * CANCELLED_CALLS.burst as usize)
        .map(u32::to_be_bytes)
    {
        // `POST http://…/`, and then CANCEL.
        let frames = [
            &[0, 0, 3, 1, 4][..],
            &id,
            &[0x83, 0x86, 0x84],
            &[0, 0, 4, 3, 0],
            &id,
            &[0, 0, 0, 8],
        ];
        _ = io.write_all(&frames.concat()).await;
        tokio::task::yield_now().await;
    }
    assert!(served.limits.is_exceeded());
}

#[tokio::test(start_paused = true)]
async fn client_with_too_many_calls_learns_why_its_connection_ends() {
    let (io, served) = connect(echo);
    let (mut client, connection) = h2::client::handshake(io).await.unwrap();
    let connection = tokio::spawn(connection);
    assert_eq!(code(call(&mut client, "identity", EMPTY_MESSAGE).await).await, Code::Ok);
    while !served.limits.is_exceeded() {
        served.limits.begin().answered();
    }
    let _unanswered = client.send_request(Request::post("http://test/call").body(()).unwrap(), true);
    let end = connection.await.unwrap().unwrap_err();
    assert_eq!(
        (end.is_go_away(), end.reason()),
        (true, Some(h2::Reason::ENHANCE_YOUR_CALM))
    );
}

#[tokio::test(start_paused = true)]
async fn generated_service_takes_exactly_one_message() {
    let routes = Routes::new(tonic_health::server::health_reporter().1).prepare();
    let mut client = client(connect(move |call| call.pass_to(routes.clone())).0).await;
    for (messages, expected) in [(0, Code::Unimplemented), (1, Code::Ok), (2, Code::Unimplemented)] {
        let request =
            Request::post("http://test/grpc.health.v1.Health/Check").header("content-type", "application/grpc");
        let (response, mut stream) = client.send_request(request.body(()).unwrap(), false).unwrap();
        for byte in EMPTY_MESSAGE.repeat(messages) {
            stream.send_data(vec![byte].into(), false).unwrap();
        }
        stream.send_data(Bytes::new(), true).unwrap();
        assert_eq!(code(response.await.unwrap()).await, expected, "{messages} messages");
    }
}

#[tokio::test(start_paused = true)]
async fn messages_do_not_pile_up_for_a_client_that_does_not_read() {
    let (report, mut reports) = mpsc::channel(1);
    let flood = move |call| {
        let report = report.clone();
        async move {
            let (mut replies, mut sent) = (replies(call).await, 0);
            while sent < 100 && replies.send(&list(10_000), SEND_WITHIN).await.is_ok() {
                sent += 1;
            }
            report.send(sent).await.unwrap();
        }
    };
    let unread = call(&mut client(connect(flood).0).await, "identity", EMPTY_MESSAGE).await;
    // The window has 65,535 bytes.
    assert_eq!(reports.recv().await, Some(7));
    let mut unread = unread.into_body();
    let end = loop {
        let next = timeout(SEND_WITHIN, unread.data()).await.expect("the stream ends");
        if let Err(end) = next.unwrap() {
            break end;
        }
    };
    assert_eq!(end.reason(), Some(h2::Reason::CANCEL));
}

#[tokio::test(start_paused = true)]
async fn small_lists_share_a_write_and_a_large_one_needs_only_one() {
    const STREAMS: usize = 20;
    let (sizes, followed) = watch::channel(0);
    let (io, served) = connect(move |call| {
        let mut sizes = followed.clone();
        async move {
            let mut replies = replies(call).await;
            while sizes.changed().await.is_ok() {
                let list = list(*sizes.borrow());
                replies.send(&list, SEND_WITHIN).await.unwrap();
            }
        }
    });
    let (mut client, mut streams) = (client(io).await, Vec::new());
    for _ in 0..STREAMS {
        streams.push(call(&mut client, "identity", EMPTY_MESSAGE).await.into_body());
    }
    for (bytes, writes) in [(600, 1), (2_000, STREAMS)] {
        served.writes.store(0, Ordering::Relaxed);
        sizes.send_replace(bytes);
        for stream in &mut streams {
            assert!(stream.data().await.unwrap().unwrap().len() > bytes);
        }
        assert_eq!(served.writes.load(Ordering::Relaxed), writes, "{bytes} bytes");
    }
}
