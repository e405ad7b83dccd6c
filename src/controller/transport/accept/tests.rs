//! Limits, deadlines and handles of connections.

use futures::{StreamExt, poll};
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::gates::has_left;
use super::*;
use pilothouse_net::connect_to;
use pilothouse_tls::{ListenerKind, Security};

/// Connections that a test opens.
struct TestListener(tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>);

/// Identifies every peer as this caller at once, or never.
#[derive(Clone)]
struct TestGate(Option<Caller>);

impl Gate for TestGate {
    type From = DuplexStream;
    type Io = DuplexStream;

    async fn open(&self, io: DuplexStream) -> io::Result<(DuplexStream, Caller)> {
        match &self.0 {
            Some(caller) => Ok((io, caller.clone())),
            None => std::future::pending().await,
        }
    }
}

const PLAIN: TestGate = TestGate(Some(Caller::Plain));

impl Listen for TestListener {
    type Io = DuplexStream;

    async fn accept_one(&self) -> io::Result<DuplexStream> {
        self.0
            .lock()
            .await
            .recv()
            .await
            .ok_or_else(|| io::Error::other("no more"))
    }
}

fn listener() -> (mpsc::Sender<DuplexStream>, TestListener) {
    let (dial, made) = mpsc::channel(8);
    (dial, TestListener(made.into()))
}

async fn dial(to: &mpsc::Sender<DuplexStream>) -> DuplexStream {
    let (here, there) = duplex(64);
    to.send(there).await.unwrap();
    here
}

#[tokio::test(start_paused = true)]
async fn closes_silent_connections_but_not_active_ones() {
    let (to, made) = listener();
    let connections = Connections::new(
        Limits {
            first_bytes: Duration::from_millis(50),
            ..Limits::of(8)
        },
        Counter::default(),
    );
    let mut incoming = std::pin::pin!(connections.incoming(made, PLAIN));
    let _silent = dial(&to).await;
    let mut first = incoming.next().await.unwrap().unwrap();
    let mut talking = dial(&to).await;
    let mut second = incoming.next().await.unwrap().unwrap();
    talking.write_all(b"hello").await.unwrap();
    let mut said = [0; 5];
    second.read_exact(&mut said).await.unwrap();
    let closed = soon(first.read_u8()).await.unwrap_err();
    assert_eq!(closed.kind(), io::ErrorKind::TimedOut);
    assert!(poll!(Box::pin(second.read_u8())).is_pending());
}

#[tokio::test]
async fn accepts_no_more_connections_than_there_are_places() {
    let (to, made) = listener();
    let connections = Connections::new(Limits::of(1), Counter::default());
    let mut incoming = std::pin::pin!(connections.incoming(made, PLAIN));
    let mut talking = dial(&to).await;
    let mut first = incoming.next().await.unwrap().unwrap();
    talking.write_all(b"1").await.unwrap();
    first.read_u8().await.unwrap();
    let _second = dial(&to).await;
    assert!(poll!(incoming.next()).is_pending());
    assert_eq!(connections.count(), 1);
    assert!(!is_closed(&mut first).await, "an active connection makes no room");
    drop(first);
    assert!(incoming.next().await.unwrap().is_ok());
}

#[tokio::test]
async fn a_handle_closes_its_connection() {
    let (to, made) = listener();
    let connections = Connections::new(Limits::of(8), Counter::default());
    let mut incoming = std::pin::pin!(connections.incoming(made, PLAIN));
    let _dialled = dial(&to).await;
    let mut connection = incoming.next().await.unwrap().unwrap();
    connections.close_all();
    assert_eq!(
        connection.read_u8().await.unwrap_err().kind(),
        io::ErrorKind::ConnectionAborted
    );
    drop(connection);
    assert_eq!(connections.count(), 0);
}

fn router(id: &str) -> Caller {
    Caller::Verified(format!("spiffe://x/router/{id}").parse().unwrap(), 0)
}

fn bearer(caller: &Caller) -> Bearer {
    caller.bearer().unwrap()
}

/// A connection whose gate identifies the peer as `caller`.
async fn through(connections: &Connections, caller: Caller) -> (DuplexStream, Connection<DuplexStream>) {
    let (to, made) = listener();
    let here = dial(&to).await;
    let mut incoming = std::pin::pin!(connections.incoming(made, TestGate(Some(caller))));
    (here, incoming.next().await.unwrap().unwrap())
}

/// Awaited events take milliseconds. The timeout only keeps a failing test from hanging.
async fn soon<T>(awaited: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(5), awaited)
        .await
        .expect("timed out")
}

async fn is_closed(connection: &mut Connection<DuplexStream>) -> bool {
    poll!(Box::pin(connection.read_u8())).is_ready()
}

#[tokio::test]
async fn closes_only_the_connections_of_a_replaced_certificate() {
    let connections = Connections::new(Limits::of(8), Counter::default());
    let made = |made_s| Caller::Verified("spiffe://x/router/edge-1".parse().unwrap(), made_s);
    let (_old, mut old) = through(&connections, made(1)).await;
    let (_new, mut new) = through(&connections, made(2)).await;
    assert_eq!(connections.close(&bearer(&made(1))), 1);
    assert!(is_closed(&mut old).await && !is_closed(&mut new).await);
}

#[tokio::test]
async fn closes_only_the_connections_of_one_identity() {
    let connections = Connections::new(Limits::of(8), Counter::default());
    let mut accepted = Vec::new();
    for caller in [router("edge-1"), router("edge-2"), router("edge-1"), Caller::Plain] {
        accepted.push(through(&connections, caller).await);
    }
    assert_eq!(connections.close(&bearer(&router("edge-1"))), 2);
    assert_eq!(connections.close(&bearer(&router("edge-9"))), 0);
    for (number, (_, connection)) in accepted.iter_mut().enumerate() {
        assert_eq!(
            is_closed(connection).await,
            [0, 2].contains(&number),
            "connection {number}"
        );
    }
    accepted.clear();
    assert_eq!(
        connections.close(&bearer(&router("edge-1"))),
        0,
        "ended connections do not count"
    );
}

#[tokio::test]
async fn one_identity_keeps_only_its_newest_connections() {
    let connections = Connections::new(
        Limits {
            per_identity: 2,
            ..Limits::of(8)
        },
        Counter::default(),
    );
    let mut accepted = Vec::new();
    for caller in ["edge-1", "edge-2", "edge-1", "edge-1"].map(router) {
        accepted.push(through(&connections, caller).await);
    }
    for (number, (_, connection)) in accepted.iter_mut().enumerate() {
        assert_eq!(is_closed(connection).await, number == 0, "connection {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn limits_connections_time_and_bytes_without_a_certificate() {
    let anonymous = Anonymous {
        connections: 1,
        age: Duration::from_millis(50),
        bytes: 4,
    };
    let limits = Limits {
        anonymous: Some(anonymous),
        ..Limits::of(8)
    };
    let connections = Connections::new(limits, Counter::default());
    let (_first, mut displaced) = through(&connections, Caller::Anonymous).await;
    let (mut talker, mut second) = through(&connections, Caller::Anonymous).await;
    assert!(is_closed(&mut displaced).await);
    talker.write_all(b"12345678").await.unwrap();
    let mut said = [0; 4];
    second.read_exact(&mut said).await.unwrap();
    assert_eq!(
        second.read_u8().await.unwrap_err().kind(),
        io::ErrorKind::ConnectionAborted,
        "its bytes are used up"
    );

    let (mut alive, mut slow) = through(&connections, Caller::Anonymous).await;
    alive.write_all(b"1").await.unwrap();
    slow.read_u8().await.unwrap();
    assert_eq!(
        soon(slow.read_u8()).await.unwrap_err().kind(),
        io::ErrorKind::ConnectionAborted,
        "its time is over"
    );
    let (_quiet, mut verified) = through(&connections, router("edge-1")).await;
    assert!(!is_closed(&mut verified).await, "a verified caller has neither limit");
}

#[tokio::test]
async fn a_flood_of_silent_connections_closes_its_own_oldest() {
    let (to, made) = listener();
    let limits = Limits {
        silent: 2,
        ..Limits::of(8)
    };
    let connections = Connections::new(limits, Counter::default());
    let mut incoming = std::pin::pin!(connections.incoming(made, PLAIN));
    let mut talking = dial(&to).await;
    let mut spoke = incoming.next().await.unwrap().unwrap();
    talking.write_all(b"1").await.unwrap();
    spoke.read_u8().await.unwrap();
    let mut flood = Vec::new();
    for _ in 0..4 {
        let here = dial(&to).await;
        flood.push((here, incoming.next().await.unwrap().unwrap()));
    }
    for (number, (_, connection)) in flood.iter_mut().enumerate() {
        assert_eq!(is_closed(connection).await, number < 2, "connection {number}");
    }
    assert!(
        !is_closed(&mut spoke).await,
        "an active connection is not part of the flood"
    );
}

#[tokio::test]
async fn the_oldest_silent_connection_makes_room_when_all_places_are_taken() {
    let (to, made) = listener();
    let connections = Connections::new(
        Limits {
            silent: 8,
            ..Limits::of(2)
        },
        Counter::default(),
    );
    let mut incoming = std::pin::pin!(connections.incoming(made, PLAIN));
    let _first = dial(&to).await;
    let mut first = incoming.next().await.unwrap().unwrap();
    let _second = (dial(&to).await, incoming.next().await.unwrap().unwrap());
    let _third = dial(&to).await;
    assert!(poll!(incoming.next()).is_pending());
    assert!(is_closed(&mut first).await);
    drop(first);
    assert!(incoming.next().await.unwrap().is_ok());
}

#[tokio::test]
async fn closes_a_connection_whose_peer_accepts_no_data() {
    let connections = Connections::new(
        Limits {
            taken: Duration::from_millis(50),
            ..Limits::of(8)
        },
        Counter::default(),
    );
    let (_here, mut connection) = through(&connections, router("edge-1")).await;
    let written = tokio::time::timeout(Duration::from_secs(5), connection.write_all(&[0; 1024])).await;
    let written = written.expect("the write ends").unwrap_err();
    assert_eq!(
        written.kind(),
        io::ErrorKind::TimedOut,
        "64 bytes fit, and the peer reads none"
    );
    let (_here, mut connection) = through(&connections, router("edge-2")).await;
    connections.close(&bearer(&router("edge-2")));
    // An HTTP/2 server that cannot write does not read, so the handle has to end writes, too.
    assert_eq!(
        connection.write_all(b"1").await.unwrap_err().kind(),
        io::ErrorKind::ConnectionAborted
    );
    connection.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn delays_only_the_identity_that_connects_too_often() {
    let pace = Rate {
        burst: 2,
        every_ms: 200,
    };
    let connections = Connections::new(Limits::of(16).with_pace(pace), Counter::default());
    let (began, mut open) = (tokio::time::Instant::now(), Vec::new());
    for caller in ["edge-1", "edge-1", "edge-2", "edge-2"].map(router) {
        open.push(through(&connections, caller).await);
    }
    for plain in [Caller::Plain, Caller::Local(0), Caller::Anonymous] {
        through(&connections, plain).await;
    }
    assert_eq!(began.elapsed(), Duration::ZERO, "both have two at once");
    open.push(through(&connections, router("edge-1")).await);
    assert!(began.elapsed() >= Duration::from_millis(200), "the third waits");
}

#[tokio::test]
async fn closes_a_connection_that_would_be_delayed_too_long() {
    let pace = Rate {
        burst: 1,
        every_ms: 60_000,
    };
    let connections = Connections::new(Limits::of(16).with_pace(pace), Counter::default());
    through(&connections, router("edge-1")).await;
    let (to, made) = listener();
    let mut here = dial(&to).await;
    let incoming = connections.incoming(made, TestGate(Some(router("edge-1"))));
    let task = tokio::spawn(async move { std::pin::pin!(incoming).next().await.map(drop) });
    let closed = tokio::time::timeout(TURN_WITHIN * 3, here.read(&mut [0])).await;
    assert_eq!(closed.expect("the connection is closed").unwrap(), 0);
    task.abort();
}

#[tokio::test]
async fn an_unfinished_handshake_gives_its_place_back() {
    let (to, made) = listener();
    let limits = Limits {
        handshake: Duration::from_millis(50),
        ..Limits::of(1)
    };
    let connections = Connections::new(limits, Counter::default());
    let incoming = connections.incoming(made, TestGate(None));
    let task = tokio::spawn(async move { std::pin::pin!(incoming).next().await.map(drop) });
    let mut here = dial(&to).await;
    assert_eq!(soon(here.read(&mut [0])).await.unwrap(), 0, "closed after its time");
    assert_eq!(connections.count(), 0);
    task.abort();
}

#[tokio::test]
async fn silent_connections_occupy_no_handshake() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connections = Connections::new(
        Limits {
            handshakes: 1,
            ..Limits::of(8)
        },
        Counter::default(),
    );
    let to = listener.local_addr().unwrap();
    let gate = SecuredTcp(Security::default(), ListenerKind::Router);
    let mut incoming = std::pin::pin!(connections.incoming(listener, gate));
    let mut silent = Vec::new();
    for _ in 0..4 {
        silent.push(connect_to(to).await.unwrap());
        assert!(
            tokio::time::timeout(Duration::from_millis(20), incoming.next())
                .await
                .is_err()
        );
    }
    let mut talking = connect_to(to).await.unwrap();
    talking.write_all(b"1").await.unwrap();
    assert!(soon(incoming.next()).await.unwrap().is_ok());
    drop(silent);
}

#[tokio::test(start_paused = true)]
async fn a_slow_handshake_makes_way_and_is_closed_only_in_a_flood() {
    let (to, made) = listener();
    let limits = Limits {
        handshakes: 1,
        silent: 2,
        unfinished: 2,
        handshake: Duration::from_secs(60),
        ..Limits::of(8)
    };
    let connections = Connections::new(limits, Counter::default());
    let incoming = connections.incoming(made, TestGate(None));
    let task = tokio::spawn(async move { std::pin::pin!(incoming).next().await.map(drop) });
    let stays_open = async |slow: &mut DuplexStream, time| tokio::time::timeout(time, slow.read_u8()).await.is_err();
    let mut slow = dial(&to).await;
    assert!(stays_open(&mut slow, Duration::from_millis(1)).await);
    soon(through(&connections, router("edge-1"))).await;
    let _silent = (
        through(&connections, Caller::Plain).await,
        through(&connections, Caller::Plain).await,
    );
    assert!(stays_open(&mut slow, HANDSHAKE_WITHIN).await);
    let _flood = (dial(&to).await, dial(&to).await);
    assert!(!stays_open(&mut slow, HANDSHAKE_WITHIN).await);
    task.abort();
}

#[tokio::test]
async fn no_flood_displaces_a_finished_handshake() {
    let connections = Connections::new(
        Limits {
            silent: 1,
            ..Limits::of(8)
        },
        Counter::default(),
    );
    let (_here, mut verified) = through(&connections, router("edge-1")).await;
    let _flood = (
        through(&connections, Caller::Plain).await,
        through(&connections, Caller::Plain).await,
    );
    assert!(!is_closed(&mut verified).await);
}

#[tokio::test(start_paused = true)]
async fn stalled_handshakes_make_room_on_a_full_port() {
    let (to, made) = listener();
    let connections = Connections::new(
        Limits {
            silent: 2,
            handshake: Duration::MAX,
            ..Limits::of(2)
        },
        Counter::default(),
    );
    let incoming = connections.incoming(made, TestGate(None));
    let task = tokio::spawn(async move { std::pin::pin!(incoming).next().await.map(drop) });
    let (mut first, _second) = (dial(&to).await, dial(&to).await);
    assert!(tokio::time::timeout(HANDSHAKE_WITHIN, first.read_u8()).await.is_err());
    soon(through(&connections, router("edge-1"))).await;
    task.abort();
}

#[tokio::test]
async fn notices_a_closed_socket_before_the_runtime_has_polled_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for leaves in [false, true] {
        let mut client = connect_to(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        if leaves {
            client.shutdown().await.unwrap();
        }
        assert_eq!(has_left(&listener.accept_one().await.unwrap()), leaves);
    }
}
