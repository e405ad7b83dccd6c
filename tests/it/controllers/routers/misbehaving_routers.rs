//! Routers that break the protocol or a limit of their session: only that session ends or slows down.

use std::time::Duration;

use pilothouse_controller::ControllerParts;
use pilothouse_controller::routers::SessionTimeouts;
use pilothouse_ops::events::Event;
use pilothouse_proto::admin::{AddMember, change_request::Change};
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_proto::router::{Ack, Hello, Nack, RouterHeartbeat};
use pilothouse_rpc::status::reason_of;
use tonic::Code;

use super::sessions::short_timeouts;
use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::{Session, hello, register, registration};

#[tokio::test(flavor = "multi_thread")]
async fn missing_hello_ends_the_stream_with_a_reason() {
    let mut parts = ControllerParts::default();
    parts.session_timeouts.hello = Duration::from_millis(200);
    let cluster = Cluster::with(1, parts).await;
    let mut session = Session::silent(cluster.controllers[0].router).await;
    let refused = session.refused().await;
    assert_eq!(refused.reason, "no_hello");
    assert!(session.next().await.is_none());
    assert_eq!(cluster.controllers[0].running().publisher().session_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_hellos_with_a_protocol_message() {
    let cluster = Cluster::of(1).await;
    let port = cluster.controllers[0].router;
    for (router, says) in [
        ("", "router id is empty"),
        (&*"x".repeat(10_240), "10240 bytes"),
        ("a/b", "'/'"),
    ] {
        let refused = Session::open(port, hello(router, 1)).await.refused().await;
        assert_eq!(refused.reason, "invalid");
        assert!(refused.message.contains(says), "{}", refused.message);
    }
    let newer = Hello {
        protocol_min: 7,
        protocol_max: 9,
        ..hello("edge-1", 1)
    };
    let refused = Session::open(port, newer).await.refused().await;
    assert_eq!(
        (refused.reason.as_str(), refused.supported_min, refused.supported_max),
        ("no_common_protocol", 1, 2)
    );
    assert!(refused.message.contains("7 to 9") && !refused.hint.is_empty());
    assert_eq!((refused.offered_min, refused.offered_max), (7, 9));
    let needy = Hello {
        required_capabilities: vec!["endorsed-lists".into()],
        ..hello("edge-1", 1)
    };
    let refused = Session::open(port, needy).await.refused().await;
    assert_eq!(
        (refused.reason.as_str(), refused.supported_min, refused.supported_max),
        ("missing_capability", 1, 2)
    );
    assert_eq!(refused.missing_capabilities, ["endorsed-lists"]);
    assert!(
        refused.message.contains("endorsed-lists") && !refused.hint.is_empty(),
        "{refused:?}"
    );
    let many = Hello {
        required_capabilities: (0..65).map(|n| n.to_string()).collect(),
        ..hello("edge-1", 1)
    };
    assert_eq!(Session::open(port, many).await.refused().await.reason, "invalid");

    let mut early = Session::silent(port).await;
    early.say(Says::Heartbeat(RouterHeartbeat::default())).await;
    assert_eq!(early.refused().await.reason, "invalid");

    let (mut twice, _) = Session::welcomed(port, hello("edge-1", 1)).await;
    twice.adopt().await;
    twice.say(Says::Hello(hello("edge-1", 1))).await;
    assert_eq!(twice.refused().await.reason, "invalid");
    assert!(twice.next().await.is_none());
}

/// A controller with this time limit for sending, and the session of a router that does not read.
async fn with_a_stuck_router(send: Duration) -> (Cluster, Session) {
    let session_timeouts = SessionTimeouts {
        send,
        // The router's silence must not end the session first.
        heartbeat: send.min(Duration::from_secs(10)),
        ..SessionTimeouts::default()
    };
    let parts = ControllerParts {
        session_timeouts,
        ..ControllerParts::default()
    };
    let cluster = Cluster::with(1, parts).await;
    let port = cluster.controllers[0].router;
    // The router reads a few bytes and then stops, so every later message to it waits.
    let narrow = tonic::transport::Endpoint::from_shared(format!("http://{port}")).unwrap();
    let channel = narrow.initial_stream_window_size(8).connect().await.unwrap();
    let stuck = Session::over(channel).await;
    stuck.say(Says::Hello(hello("stuck", 1))).await;
    let publisher = cluster.controllers[0].running().publisher().clone();
    eventually("its session is open", async || {
        (publisher.session_count() == 1).then_some(())
    })
    .await;
    (cluster, stuck)
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_router_is_disconnected() {
    let (cluster, _stuck) = with_a_stuck_router(Duration::from_secs(2)).await;
    let publisher = cluster.controllers[0].running().publisher();
    eventually("its session is closed", async || {
        (publisher.session_count() == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_router_delays_no_other() {
    let (mut cluster, _stuck) = with_a_stuck_router(Duration::from_secs(600)).await;
    let port = cluster.controllers[0].router;
    let mut others = Vec::new();
    for n in 0..20 {
        let (mut session, _) = Session::welcomed(port, hello(&format!("edge-{n}"), 1)).await;
        session.adopt().await;
        others.push(session);
    }
    let newcomer = cluster.newcomer("controller-9").await;
    let peer = format!("http://{}", cluster.controllers[newcomer].peer);
    cluster.change(0, Change::Add(AddMember { peer })).await.unwrap();
    for session in &mut others {
        session.adopt_until(&[1, 2]).await;
    }
    let sessions = cluster.controllers[0].running().publisher().sessions();
    assert!(sessions.iter().any(|session| session.router.as_str() == "stuck"));
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_message_ends_only_its_stream() {
    let cluster = Cluster::of(1).await;
    let port = cluster.controllers[0].router;
    let (mut other, _) = Session::welcomed(port, hello("edge-2", 1)).await;
    let (mut session, _) = Session::welcomed(port, hello("edge-1", 1)).await;
    session.adopt().await;
    let heartbeat = RouterHeartbeat {
        source: "x".repeat(300 * 1024),
        ..Default::default()
    };
    session.say(Says::Heartbeat(heartbeat)).await;
    let status = loop {
        match session.next().await.expect("the stream ends with a status") {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert!(status.message().contains("256 KiB"), "{status}");
    other.adopt().await;
    let mut heavy = registration("edge-3", 1, 1);
    heavy.software_version = "x".repeat(300 * 1024);
    assert_eq!(register(port, heavy).await.unwrap_err().code(), Code::ResourceExhausted);
    register(port, registration("edge-3", 1, 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_session_is_closed_and_an_active_one_stays_open() {
    let cluster = Cluster::with(1, short_timeouts()).await;
    let port = cluster.controllers[0].router;
    let (talking, _) = Session::welcomed(port, hello("edge-1", 1)).await;
    let (mut mute, _) = Session::welcomed(port, hello("edge-2", 1)).await;
    let ended = eventually("the mute session is closed", async || {
        talking.say(Says::Heartbeat(RouterHeartbeat::default())).await;
        mute.next().await.expect("with a status").err()
    })
    .await;
    assert_eq!(
        (ended.code(), reason_of(&ended)),
        (Code::DeadlineExceeded, Some("mute")),
        "{ended}"
    );
    let publisher = cluster.controllers[0].running().publisher().clone();
    eventually("its slot is free", async || {
        (publisher.session_count() == 1).then_some(())
    })
    .await;
    assert_eq!(publisher.sessions()[0].router.as_str(), "edge-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn nack_without_an_offer_ends_the_session_without_an_event() {
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    let refusals = || {
        let kept = controller.running().events().kept();
        kept.iter()
            .filter(|e| matches!(e.event, Event::RouterRefused { .. }))
            .count()
    };
    for (nonces, events) in [(vec![0], 0), (vec![99], 0), (vec![1, 1, 1], 1)] {
        let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
        assert_eq!(session.update().await.nonce, 1);
        let before = refusals();
        for nonce in &nonces {
            session
                .say(Says::Nack(Nack {
                    nonce: *nonce,
                    reason: "stale".into(),
                    ..Nack::default()
                }))
                .await;
        }
        let ended = eventually("the session ends", async || {
            session.next().await.expect("with a status").err()
        })
        .await;
        assert_eq!(
            (ended.code(), reason_of(&ended)),
            (Code::InvalidArgument, Some("invalid")),
            "{ended}"
        );
        assert_eq!(refusals() - before, events, "{nonces:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_beyond_the_burst_are_read_slowly() {
    let cluster = Cluster::of(1).await;
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    session.adopt().await;
    let began = std::time::Instant::now();
    for _ in 0..260 {
        session.say(Says::Ack(Ack::default())).await;
    }
    session.say(Says::Hello(hello("edge-1", 1))).await;
    session.refused().await;
    assert!(began.elapsed() > Duration::from_secs(1), "{:?}", began.elapsed());
}
