//! What monitoring systems receive: health by service, traces, and alerts about backups.

use std::collections::BTreeMap;
use std::time::Duration;

use pilothouse_controller::config::{BackupConfig, TracesConfig};
use tokio::net::TcpListener;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::webhooks::posted;
use support::controllers::cluster::{Cluster, PATIENCE, endpoint, eventually};
use support::controllers::router::{Session, hello, register, registration};
use support::http::get;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_is_reported_by_service_and_by_check() {
    let mut cluster = Cluster::of(2).await;
    let (router, admin, http) = (
        cluster.controllers[1].router,
        cluster.controllers[1].admin,
        cluster.controllers[1].http,
    );
    let becomes = async |port, service: &str, status| {
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{port}"))
            .unwrap()
            .connect_lazy();
        let check = async || {
            HealthClient::new(channel.clone())
                .check(HealthCheckRequest {
                    service: format!("pilothouse.{service}"),
                })
                .await
        };
        eventually(service, async || {
            (check().await.ok()?.get_ref().status() == status).then_some(())
        })
        .await;
    };
    becomes(admin, "admin.v1.Admin", ServingStatus::Serving).await;
    becomes(router, "enrolment.v1.Enrolment", ServingStatus::NotServing).await;
    drop(cluster.take(0));
    becomes(admin, "admin.v1.Admin", ServingStatus::NotServing).await;
    becomes(router, "router.v1.RouterControl", ServingStatus::Serving).await;
    assert_eq!(get(http.port(), "/readyz?exclude=list").await.unwrap().0, 503);
    let (status, lines) = get(http.port(), "/readyz?verbose&exclude=list&exclude=leader")
        .await
        .unwrap();
    assert!(status == 200 && lines.contains("[+] leader excluded"), "{lines}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_trace_follows_a_router_through_follower_leader_and_log() {
    let (mut cluster, collector) = (Cluster::of(2).await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let traces = TracesConfig {
        to: endpoint(collector.local_addr().unwrap()),
        ca: None,
        percent: 100,
    };
    for controller in 0..2 {
        cluster
            .restart_with(controller, |config| config.traces = Some(traces.clone()))
            .await;
    }
    let follower = cluster.controllers[cluster.follower().await].router;
    register(follower, registration("edge-1", 0xab, 1)).await.unwrap();
    Session::welcomed(follower, hello("edge-1", 0xab)).await.0.adopt().await;

    let mut spans = BTreeMap::new();
    while spans.len() < 4 {
        let export = &tokio::time::timeout(PATIENCE, posted(&collector)).await.unwrap()["resourceSpans"][0];
        for span in export["scopeSpans"][0]["spans"].as_array().unwrap() {
            assert_eq!(span["traceId"], "ab".repeat(16));
            spans.insert(
                span["name"].as_str().unwrap().to_owned(),
                (span.clone(), export["resource"].clone()),
            );
        }
    }
    let [register, decide, commit, deliver] = [
        "register",
        "decide on the leader",
        "commit to the log",
        "deliver the list",
    ]
    .map(|name| &spans[name]);
    assert_eq!(
        (&decide.0["parentSpanId"], &commit.0["parentSpanId"]),
        (&register.0["spanId"], &decide.0["spanId"])
    );
    assert!(register.1 != decide.1 && register.1 == deliver.1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overdue_backup_fails_the_check() {
    let mut cluster = Cluster::of(1).await;
    let backup = BackupConfig {
        dir: "/nowhere".into(),
        every: Duration::from_secs(1),
        keep: 1,
        after_save: None,
    };
    cluster.restart_with(0, |config| config.backup = Some(backup)).await;
    cluster
        .shows(0, "check", "fail  backup_old")
        .await
        .is(1, "snapshot save");
}
