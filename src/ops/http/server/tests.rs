//! Real sockets: the fixed routes, and each limit.

use std::net::SocketAddr;

use axum::Router;
use axum::body::Bytes;
use axum::routing::{get, post};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;

use super::*;
use crate::Check;
use pilothouse_net::connect_to;

async fn started(service: HttpService) -> (SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    let task = tokio::spawn(serve(tcp(listener), service, stop.clone().cancelled_owned()));
    (at, stop, task)
}

/// Sends raw bytes and reads to the end of the connection.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &[u8]) -> String {
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut answer))
        .await
        .expect("it ends");
    String::from_utf8_lossy(&answer).into_owned()
}

async fn fetch(at: SocketAddr, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    exchange(connect_to(at).await.unwrap(), request.as_bytes()).await
}

#[tokio::test]
async fn serves_probes_and_metrics() {
    let mut registry = Registry::default();
    let counter: Counter = Counter::default();
    registry.register("pilothouse_turns", "Turns", counter.clone());
    counter.inc();
    let service = HttpService {
        registry: Arc::new(registry),
        alive: None,
        checks: vec![Check::new("leader", || Err("none is known".into()))],
        routes: Router::new().route("/api/v1/extra", get(|| async { "extra" })),
        alias_key: None,
    };
    let (at, _stop, _task) = started(service).await;

    assert!(fetch(at, "/livez").await.starts_with("HTTP/1.1 200"));
    let unready = fetch(at, "/readyz?verbose").await;
    assert!(
        unready.starts_with("HTTP/1.1 503") && unready.contains("[-] leader failed: none is known"),
        "{unready}"
    );
    let metrics = fetch(at, "/metrics").await;
    assert!(
        metrics.contains("text/plain; version=0.0.4") && metrics.contains("pilothouse_turns_total 1"),
        "{metrics}"
    );
    assert!(fetch(at, "/api/v1/extra").await.ends_with("extra"));
    assert!(fetch(at, "/nowhere").await.starts_with("HTTP/1.1 404"));
}

#[tokio::test]
async fn readyz_lists_the_checks_only_if_asked() {
    let (at, _stop, _task) = started(HttpService {
        checks: vec![Check::new("leader", || Ok(()))],
        ..HttpService::default()
    })
    .await;
    let terse = fetch(at, "/readyz").await;
    assert!(
        terse.starts_with("HTTP/1.1 200") && !terse.contains("leader"),
        "{terse}"
    );
    assert!(fetch(at, "/readyz?verbose").await.contains("[+] leader ok"));
}

#[tokio::test]
async fn serves_the_same_on_a_unix_socket() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("http.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let stop = CancellationToken::new();
    let task = tokio::spawn(serve(
        unix(listener),
        HttpService::default(),
        stop.clone().cancelled_owned(),
    ));
    let stream = UnixStream::connect(&path).await.unwrap();
    assert!(
        exchange(stream, b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            .await
            .contains("alive")
    );
    stop.cancel();
    task.await.unwrap();
}

#[tokio::test]
async fn rejects_large_bodies_and_garbage_without_harm_to_others() {
    let routes = Router::new().route("/take", post(|body: Bytes| async move { body.len().to_string() }));
    let (at, _stop, _task) = started(HttpService {
        routes,
        ..HttpService::default()
    })
    .await;

    let request = |length: usize| {
        format!("POST /take HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n")
    };
    let mut large = request(BODY_BYTES_MAX + 1).into_bytes();
    large.resize(large.len() + BODY_BYTES_MAX + 1, b'x');
    let refused = exchange(connect_to(at).await.unwrap(), &large).await;
    assert!(refused.starts_with("HTTP/1.1 413"), "{refused}");

    let garbage = exchange(connect_to(at).await.unwrap(), b"\x16\x03\x01garbage\r\n\r\n").await;
    assert!(garbage.starts_with("HTTP/1.1 400"), "{garbage}");
    let long = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(2 * HEADER_BYTES_MAX));
    let refused = exchange(connect_to(at).await.unwrap(), long.as_bytes()).await;
    assert!(refused.starts_with("HTTP/1.1 4"), "{refused}");

    assert!(fetch(at, "/livez").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn times_out_silent_clients_and_stuck_handlers() {
    let routes = Router::new().route("/hang", get(std::future::pending::<()>));
    let timeouts = Timeouts {
        header_read: Duration::from_millis(100),
        request: Duration::from_millis(100),
    };
    let server = Server::new(
        HttpService {
            routes,
            ..HttpService::default()
        },
        timeouts,
    );

    let (near, far) = tokio::io::duplex(1024);
    server.spawn(
        Client::LOCAL,
        Box::new(far),
        server.slots.clone().acquire_owned().await.unwrap(),
    );
    let hung = exchange(near, b"GET /hang HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert!(hung.starts_with("HTTP/1.1 503"), "{hung}");

    let (near, far) = tokio::io::duplex(1024);
    server.spawn(
        Client::LOCAL,
        Box::new(far),
        server.slots.clone().acquire_owned().await.unwrap(),
    );
    let silent = exchange(near, b"GET /livez HTT").await;
    assert!(!silent.contains("200"), "{silent}");
    server.connections.close();
    server.connections.wait().await;
    assert_eq!(
        server.slots.available_permits(),
        CONNECTIONS_MAX,
        "both slots are free again"
    );
}

#[tokio::test]
async fn livez_reports_why_the_process_is_stuck() {
    let alive = Some(Check::new("progress", || Err("Raft has not answered for 31 s".into())));
    let (at, _stop, _task) = started(HttpService {
        alive,
        ..HttpService::default()
    })
    .await;
    let stuck = fetch(at, "/livez").await;
    assert!(
        stuck.starts_with("HTTP/1.1 503") && stuck.ends_with("not alive: Raft has not answered for 31 s\n"),
        "{stuck}"
    );
}

#[tokio::test]
async fn limits_connections_and_closes_idle_ones_at_shutdown() {
    let (at, stop, task) = started(HttpService::default()).await;
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        let mut stream = connect_to(at).await.unwrap();
        stream
            .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
            .await
            .unwrap();
        let mut first = [0; 12];
        stream.read_exact(&mut first).await.unwrap();
        idle.push(stream);
    }
    let mut waiting = tokio::spawn(fetch(at, "/livez"));
    assert!(
        tokio::time::timeout(Duration::from_millis(200), &mut waiting)
            .await
            .is_err(),
        "the cap does not hold"
    );
    idle.pop();
    assert!(waiting.await.unwrap().starts_with("HTTP/1.1 200"));

    stop.cancel();
    tokio::time::timeout(DRAIN_MAX, task)
        .await
        .expect("idle connections do not hold up a stop")
        .unwrap();
}
