//! Webhooks never delay the router: it adopts and rejects lists while its webhook hangs or is down.

use pilothouse_ops::config::AlertsConfig;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_router::Agent;
use pilothouse_router::config::RouterConfig;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use super::scripted::{CLUSTER, Controller, Manner, offer};
use super::{becomes, config, holds, parts};
use support::SOON;
use support::ports::free_port;

async fn lists_are_judged_at_once(alerts: AlertsConfig) {
    let dir = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    let me = (1, &controller.endpoint);
    let config = RouterConfig {
        alerts: vec![alerts],
        ..config(dir.path(), &[&controller.endpoint], 1)
    };
    let agent = Agent::start(config, parts()).await.unwrap();
    controller.offers(offer(1, CLUSTER, 5, &[me]));
    controller.hears_ack(1).await;
    for nonce in 2..10 {
        controller.says_once(Kind::Update(offer(nonce, CLUSTER, 9, &[])));
        controller.hears_nack(nonce).await;
    }
    let before = agent.events().kept().len();
    assert!(before >= 8, "each refusal is an event");
    controller.offers(offer(10, CLUSTER, 9, &[me]));
    becomes(&agent, "it holds the newer list", |status| holds(status, "1.9")).await;
    let mut metrics = String::new();
    prometheus_client::encoding::text::encode(&mut metrics, agent.registry()).unwrap();
    assert!(
        !metrics.contains("posts_failed_total{reason=\"late\"} 1"),
        "it waited for the timeout of a post"
    );
}

#[tokio::test]
async fn hanging_webhook_delays_no_list() {
    let hangs = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", hangs.local_addr().unwrap());
    let listening = tokio::spawn(async move {
        let (mut stream, _) = hangs.accept().await.unwrap();
        let mut begun = [0; 4];
        stream.read_exact(&mut begun).await.unwrap();
        (begun, stream)
    });
    lists_are_judged_at_once(AlertsConfig::to(url.parse().unwrap())).await;
    let (begun, _) = tokio::time::timeout(SOON, listening).await.unwrap().unwrap();
    assert_eq!(&begun, b"POST", "the webhook was called and did not respond");
}

#[tokio::test]
async fn failing_webhook_delays_no_list() {
    let gone = format!("http://127.0.0.1:{}", free_port());
    lists_are_judged_at_once(AlertsConfig::to(gone.parse().unwrap())).await;
}
