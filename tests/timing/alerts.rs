//! A fault of 10,000 routers at once is one alert. The test takes all processors.

use std::sync::{Arc, Mutex};

use axum::Json;
use pilothouse_conformance::client::FakeRouter;
use pilothouse_proto::router::router_message::Kind;
use pilothouse_proto::router::{Conditions, Hello, ReportedEvent, RouterHeartbeat};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::net::TcpListener;
use tonic::transport::Channel;

use support::fleet::Fleet;
use support::process::binary;
use support::{SOON, eventually, expect};

const CONNECTIONS: usize = 100;
const ROUTERS_PER_CONNECTION: usize = 100;

/// An Alertmanager that keeps the alerts about the routers' fault.
async fn alertmanager() -> (String, Arc<Mutex<Vec<Value>>>) {
    let (listener, alerts) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        Arc::<Mutex<Vec<Value>>>::default(),
    );
    let (url, kept) = (format!("http://{}", listener.local_addr().unwrap()), alerts.clone());
    let keep = async move |Json(posted): Json<Vec<Value>>| {
        kept.lock().unwrap().extend(
            posted
                .into_iter()
                .filter(|alert| alert["labels"]["alertname"] == "NotSaved"),
        )
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(keep)).into_future());
    (url, alerts)
}

async fn router_with_a_full_disk(channel: Channel, router_id: String) -> FakeRouter {
    let fault = ReportedEvent {
        number: 1,
        phase: "began".into(),
        severity: "error".into(),
        code: "not_saved".into(),
        subject: format!("router {router_id}"),
        ..ReportedEvent::default()
    };
    let hello = Hello {
        router_id,
        capabilities: vec!["paced".into()],
        ..Hello::default()
    };
    let heartbeat = RouterHeartbeat {
        conditions: Some(Conditions {
            instance: 1,
            events: vec![fault],
        }),
        ..Default::default()
    };
    let router = FakeRouter::open(channel, Some(hello)).await.unwrap();
    assert!(router.outgoing().send(Kind::Heartbeat(heartbeat)));
    router
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_of_10_000_routers_is_one_alert_that_stays_active() {
    let _alone = crate::ALONE.lock().await;
    let (hangs, (url, alerts)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), alertmanager().await);
    let table = format!(
        "[alerts]\nurl = \"http://{}\"\nmore_urls = [\"{url}\"]\n",
        hangs.local_addr().unwrap()
    );
    let fleet = Fleet::found_by(binary().as_ref(), &table, 1).await;
    let mut sessions = Vec::new();
    for connection in 0..CONNECTIONS {
        let endpoint = Channel::from_shared(format!("http://127.0.0.1:{}", fleet.router_ports()[0])).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let open = |number| router_with_a_full_disk(channel.clone(), format!("edge-{connection}-{number}"));
        sessions.push(futures::future::join_all((0..ROUTERS_PER_CONNECTION).map(open)).await);
    }
    eventually("the alert counts all routers", 3 * SOON, || async {
        let last = alerts.lock().unwrap().last().map(Value::to_string).unwrap_or_default();
        expect(last.contains("10000 routers, among them"), || last)
    })
    .await;
    let now = OffsetDateTime::now_utc().format(&Rfc3339).unwrap();
    for alert in alerts.lock().unwrap().iter() {
        assert!(
            alert["labels"]["instance"] == "many routers" && alert["endsAt"].as_str() > Some(&now),
            "{alert}"
        );
    }
}
