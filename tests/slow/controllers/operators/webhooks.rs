//! Webhooks never delay a controller: it registers routers and offers them lists while its webhook hangs.

use std::net::SocketAddr;
use std::time::Duration;

use pilothouse_domain::ids::RouterId;
use pilothouse_ops::alerts::FIRING_MIN;
use pilothouse_proto::router::register_response::Effect;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_proto::router::{Conditions, EventReport, Nack, ReportedEvent, RouterHeartbeat};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use support::controllers::cluster::{Cluster, PATIENCE, eventually};
use support::controllers::router::{Session, hello, register, registration};
use support::http::get;

#[tokio::test(flavor = "multi_thread")]
async fn hanging_webhook_delays_no_registration_and_no_list() {
    let hangs = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", hangs.local_addr().unwrap());
    let mut cluster = Cluster::of(1).await;
    cluster.restart_with_webhook(0, &url).await;
    let controller = &cluster.controllers[0];
    let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
    let nonce = session.update().await.nonce;
    session
        .say(Says::Nack(Nack {
            nonce,
            reason: "foreign_cluster".into(),
            ..Nack::default()
        }))
        .await;
    let (mut stream, _) = tokio::time::timeout(PATIENCE, hangs.accept()).await.unwrap().unwrap();
    let mut begun = [0; 4];
    stream.read_exact(&mut begun).await.unwrap();
    assert_eq!(&begun, b"POST", "a post has begun and gets no answer");

    for number in 2..4 {
        let request = registration(&format!("edge-{number}"), 1, 1);
        assert_eq!(register(controller.router, request).await.unwrap(), Effect::New);
    }
    let (mut other, _) = Session::welcomed(controller.router, hello("edge-2", 1)).await;
    other.update().await;
    let (_, metrics) = get(controller.http.port(), "/metrics").await.unwrap();
    assert!(
        !metrics.contains("posts_failed_total{reason=\"late\"} 1"),
        "it waited for the timeout of the post"
    );
}

/// Answers the next request and returns its alerts.
pub(crate) async fn posted(webhook: &TcpListener) -> serde_json::Value {
    let (mut stream, _) = webhook.accept().await.unwrap();
    let mut read = String::new();
    loop {
        let mut chunk = [0; 4096];
        let length = stream.read(&mut chunk).await.unwrap();
        read.push_str(std::str::from_utf8(&chunk[..length]).unwrap());
        let Some((head, body)) = read.split_once("\r\n\r\n") else {
            continue;
        };
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
            .unwrap();
        if body.len() == length.parse::<usize>().unwrap() {
            stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                .await
                .unwrap();
            return serde_json::from_str(body).unwrap();
        }
    }
}

/// The next alerts on behalf of routers. A slow disk raises alerts of the controller's own.
async fn posted_for_routers(webhook: &TcpListener) -> serde_json::Value {
    loop {
        let mut alerts = posted(webhook).await;
        let all = alerts.as_array_mut().unwrap();
        all.retain(|alert| alert["labels"]["instance"].as_str().unwrap().starts_with("router "));
        if !all.is_empty() {
            return alerts;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_alerts_on_behalf_of_its_routers() {
    let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", webhook.local_addr().unwrap());
    let mut cluster = Cluster::of(1).await;
    cluster.restart_with_webhook(0, &url).await;
    let (session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    let sent = [
        event(1, "once", "info", "removed"),
        event(2, "began", "error", "not_saved"),
    ];
    let report = EventReport {
        instance: 7,
        dropped: 0,
        events: sent.into(),
    };
    session.say(Says::Events(report.clone())).await;
    let alerts = tokio::time::timeout(PATIENCE, posted_for_routers(&webhook))
        .await
        .unwrap();
    assert_eq!(
        alerts.as_array().unwrap().len(),
        1,
        "events without a condition raise no alert: {alerts}"
    );
    let labels = &alerts[0]["labels"];
    assert_eq!(
        (&labels["alertname"], &labels["instance"]),
        (&"NotSaved".into(), &"router edge-1".into()),
        "{alerts}"
    );
}

fn event(number: u64, phase: &str, severity: &str, code: &str) -> ReportedEvent {
    ReportedEvent {
        number,
        at_ms: 1_700_000_000_000,
        phase: phase.into(),
        severity: severity.into(),
        code: code.into(),
        subject: "router edge-9".into(),
        message: "adopted a list in memory only".into(),
        ..ReportedEvent::default()
    }
}

/// The heartbeat of a router with an active condition.
fn active_condition() -> Says {
    let events = vec![event(2, "began", "error", "not_saved")];
    Says::Heartbeat(RouterHeartbeat {
        conditions: Some(Conditions { instance: 7, events }),
        ..Default::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn short_condition_of_a_router_fires_for_a_minimum_time() {
    let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", webhook.local_addr().unwrap());
    let mut cluster = Cluster::of(1).await;
    cluster.restart_with_webhook(0, &url).await;
    let (session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    let sent = ["began", "over"].map(|phase| event(1 + u64::from(phase == "over"), phase, "error", "not_reachable"));
    session
        .say(Says::Events(EventReport {
            instance: 7,
            dropped: 0,
            events: sent.into(),
        }))
        .await;
    let alerts = tokio::time::timeout(PATIENCE, posted_for_routers(&webhook))
        .await
        .unwrap();
    assert_eq!(&alerts[0]["labels"]["alertname"], "NotReachable");
    let seen = (OffsetDateTime::now_utc() + FIRING_MIN).format(&Rfc3339).unwrap();
    assert!(alerts[0]["endsAt"].as_str().unwrap() > seen.as_str(), "{alerts}");
    // The resolve does not follow at once.
    let end = tokio::time::timeout(Duration::from_secs(2), posted_for_routers(&webhook)).await;
    assert!(end.is_err(), "{end:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_controller_alerts_on_active_conditions_of_its_routers() {
    let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", webhook.local_addr().unwrap());
    let mut cluster = Cluster::of(1).await;
    let mut alerts = Vec::new();
    for _ in 0..2 {
        cluster.restart_with_webhook(0, &url).await;
        let (session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
        // The event that started the condition was reported long ago, maybe to another controller.
        session.say(active_condition()).await;
        alerts.push(
            tokio::time::timeout(PATIENCE, posted_for_routers(&webhook))
                .await
                .unwrap(),
        );
    }
    assert_eq!(&alerts[0][0]["labels"]["instance"], "router edge-1");
    for name in ["labels", "startsAt"] {
        assert_eq!(alerts[0][0][name], alerts[1][0][name], "it is the same alert");
    }
}

/// Keeps the session of a router with an active condition open until the task is aborted.
async fn keep_session(controller: SocketAddr, router: &'static str) {
    let (session, _) = Session::welcomed(controller, hello(router, 1)).await;
    // Conditions are sent once, as routers do.
    session.say(active_condition()).await;
    session.keep_open().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_for_a_router_move_with_its_session() {
    let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", webhook.local_addr().unwrap());
    let posts = tokio::spawn(async move { while posted(&webhook).await.is_array() {} });
    let mut cluster = Cluster::of(3).await;
    cluster.restart_with_webhook(0, &url).await;
    let controllers = &cluster.controllers;
    let mut here = Vec::new();
    for router in ["moves", "away", "both"] {
        assert_eq!(
            register(controllers[0].router, registration(router, 1, 1))
                .await
                .unwrap(),
            Effect::New
        );
        here.push(tokio::spawn(keep_session(controllers[0].router, router)));
    }
    let alarms = |count: u64| async move {
        eventually(&format!("{count} alerts are active"), async || {
            let metrics = get(controllers[0].http.port(), "/metrics").await.ok()?.1;
            metrics
                .lines()
                .any(|line| line == format!("pilothouse_alerts_waiting {count}"))
                .then_some(())
        })
        .await;
    };
    alarms(3).await;
    let both = tokio::spawn(keep_session(controllers[1].router, "both"));
    here.drain(..2).for_each(|session| session.abort());
    let moved = tokio::spawn(keep_session(controllers[1].router, "moves"));
    alarms(2).await;
    assert!(
        controllers[0]
            .admin_client()
            .await
            .forget(&RouterId::new("away").unwrap())
            .await
            .unwrap()
    );
    alarms(1).await;
    here.drain(..).for_each(|session| session.abort());
    alarms(0).await;
    for task in [both, moved, posts] {
        task.abort();
    }
}
