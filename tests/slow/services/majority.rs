//! A majority decides what is healthy, and a failing server that still responds finishes its work.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};
use tokio::net::TcpListener;

use super::checks::{Faults, finds, router_has, shows};
use super::forwarder::forward;
use super::{cli, published, reconfigure};
use support::application::{answering, application, connected_to, echoes, is_reset, until_answering};
use support::fleet::{Fleet, run};
use support::ports::free_port;
use support::process::binary;
use support::{SOON, http};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_wrong_controller_is_named_and_changes_nothing() {
    let at = free_port();
    let faults = Faults::of(&[1, 3]);
    let _applications = [1, 2, 3].map(|number| application(number, at));
    let mut fleet = faults.cluster(at, ", primary = true").await;
    let port = forward(&mut fleet, "sessions = 3", "").await;
    router_has(&fleet, 1, "passing").await;
    let mut writer = connected_to(2, port).await;

    // The leader now passes the replicas, and fails the primary.
    let leader = fleet.leader().await;
    let config = &fleet.controllers[leader].1.config;
    std::fs::write(config, std::fs::read_to_string(config).unwrap().replace("! cat", "cat")).unwrap();
    run(&["controller", "reload", "--config", config.to_str().unwrap()], &[])
        .await
        .is(0, "");
    finds(
        &fleet,
        &format!("controller {} has a problem with a health check", leader + 1),
    )
    .await;
    assert!(echoes(&mut writer).await);
    assert_eq!(answering(port).await, [2]);
    shows(&fleet, "state", ["standby", "working", "standby"].into()).await;
    cli(&fleet, "cluster remove 2 --yes")
        .await
        .is(1, "is its primary: switch over first");

    faults.set(&[1, 2]);
    assert!(is_reset(&mut writer).await);
    assert_eq!(answering(port).await, [3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_outlasts_a_restart_and_reaches_an_embedded_router() {
    let at = free_port();
    let faults = Faults::of(&[1]);
    let _applications = [1, 2].map(|number| application(number, at));
    let tables = format!(
        "{}[services]\napi = '127.0.0.1:{at}, 127.0.0.2:{at}'\n",
        faults.table(", primary = true")
    );
    let mut fleet = Fleet::found_by(Path::new(binary()), &tables, 1).await;
    shows(&fleet, "primary", [false, true].into()).await;
    faults.set(&[1, 2]);
    shows(&fleet, "verdict", ["failing", "failing"].into()).await;
    reconfigure(&mut fleet, 0, str::to_owned).await;

    let file = RouterFile {
        id: Some("embedded".to_owned()),
        data_dir: Some(fleet.data("embedded")),
        seeds: vec![format!("http://127.0.0.1:{}", fleet.router_ports()[0])],
        tls: pilothouse_tls::TlsFile::plain(),
        ..RouterFile::default()
    };
    let agent = Agent::start(file.validate().unwrap(), AgentParts::default())
        .await
        .unwrap();
    let mut changes = agent.verdict_changes();
    tokio::time::timeout(SOON, agent.lists().wait_for(Option::is_some))
        .await
        .unwrap()
        .unwrap();
    let second = || serde_json::json!(agent.view())["services"]["api"][1].clone();
    while second()["verdict"] != "failing" {
        tokio::time::timeout(SOON, changes.changed()).await.unwrap().unwrap();
    }
    assert_eq!(second()["primary"], true);
    agent.stop().await;
}

const READY: u8 = 0;
const STOPPING: u8 = 1;
const BROKEN: u8 = 2;
const FROZEN: u8 = 3;

/// The health port of all servers. The first is always ready, and the second has this state.
async fn health(State(state): State<Arc<AtomicU8>>, uri: Uri) -> StatusCode {
    match (state.load(SeqCst), uri.path()) {
        _ if uri.query() == Some("127.0.0.1") => StatusCode::OK,
        (READY, _) | (STOPPING, "/livez") => StatusCode::OK,
        (FROZEN, _) => std::future::pending().await,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_dead_or_broken_server_loses_its_connections() {
    let state = Arc::new(AtomicU8::new(READY));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(health).with_state(state.clone())).into_future());
    let at = free_port();
    let _applications = [1, 2].map(|number| application(number, at));
    let tables = format!(
        "[services]\napi = ['127.0.0.1:{at}', '127.0.0.2:{at}']\n\
         [checks]\napi = {{ url = '{url}/readyz?{{host}}', liveness_url = '{url}/livez?{{host}}', timeout_s = 2 }}\n"
    );
    let mut fleet = Fleet::found_by(Path::new(binary()), &tables, 1).await;
    published(&fleet, 2).await;
    let port = forward(&mut fleet, "", ", grace_s = 600").await;
    router_has(&fleet, 2, "passing").await;
    let mut kept = connected_to(2, port).await;

    state.store(STOPPING, SeqCst);
    until_answering(port, &[1]).await;
    finds(&fleet, "status 503").await;
    assert!(echoes(&mut kept).await);

    for (fault, reason) in [(BROKEN, "not_live"), (FROZEN, "dead")] {
        state.store(fault, SeqCst);
        assert!(is_reset(&mut kept).await);
        fleet.routers[0]
            .1
            .says(&format!("reason=\"{reason}\" connections=1"))
            .await;
        let (_, metrics) = http::get(fleet.routers[0].0, "/metrics").await.unwrap();
        assert!(
            metrics.contains(&format!("127.0.0.2:{at}\",reason=\"{reason}\"}} 1")),
            "{metrics}"
        );
        state.store(READY, SeqCst);
        kept = connected_to(2, port).await;
    }
}
