//! Services that the cluster stores: `set`, `drain`, their guards, and what they outlast.

use std::fs;
use std::path::Path;

use axum::http::{StatusCode, Uri};
use futures::future::join_all;
use serde_json::json;
use tokio::net::TcpListener;

use super::checks::{Faults, finds, router_has, shows};
use super::forwarder::forward;
use super::{cli, published, reconfigure, router_shows, serving};
use support::application::{answering, application, connected_to, echoes, until_answering};
use support::fleet::{Fleet, run};
use support::ports::free_port;
use support::process::binary;

/// Starts a health port on three hosts. `/N?HOST` passes for the hosts whose last digit is in N.
async fn health_port() -> u16 {
    let port = free_port();
    let respond = async |uri: Uri| match uri.path().contains(uri.query().unwrap().chars().last().unwrap()) {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    for number in 1..=3 {
        let listener = TcpListener::bind(format!("127.0.0.{number}:{port}")).await.unwrap();
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    }
    port
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_server_keeps_its_clients_and_gets_no_new_ones() {
    let at = free_port();
    let _applications = [1, 2, 3].map(|number| application(number, at));
    let mut fleet = serving(3, at).await;
    let port = forward(&mut fleet, "", ", grace_s = 600").await;
    let mut kept = connected_to(2, port).await;
    let drain = format!("cluster services drain 127.0.0.2:{at}");
    let set = format!("cluster services set api 127.0.0.1:{at} 127.0.0.2:{at} 127.0.0.3:{at}");
    cli(&fleet, &drain).await.is(1, &set);
    cli(&fleet, &set).await.is(0, "hides services.api");
    assert_eq!(cli(&fleet, &format!("{set} -o json")).await.json()["changed"], false);
    shows(&fleet, "connections", [0, 0, 0, 1, 1, 1, 0, 0, 0].into()).await;

    cli(&fleet, &format!("{drain} --dry-run"))
        .await
        .is(0, "would be drained");
    assert_eq!(answering(port).await, [1, 2, 3]);
    cli(&fleet, &drain).await.is(0, "still open");
    assert_eq!(answering(port).await, [1, 3]);
    shows(&fleet, "connections", [0, 0, 0, 1, 0, 0, 0].into()).await;

    let leader = fleet.leader().await;
    reconfigure(&mut fleet, leader, str::to_owned).await;
    cli(&fleet, "cluster services show").await.is(0, &set).is(0, &drain);
    cli(&fleet, "cluster services").await.is(0, "drained for");
    cli(&fleet, &drain.replace("drain", "undrain"))
        .await
        .is(0, "is undrained");
    until_answering(port, &[1, 2, 3]).await;
    cli(&fleet, "cluster services unset api").await.is(0, "");
    published(&fleet, 3).await;
    assert!(echoes(&mut kept).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_is_refused_and_a_definition_outlasts_a_recovery() {
    let at = free_port();
    let _applications = [1, 2, 3].map(|number| application(number, at));
    let health = health_port().await;
    let check =
        |passing: &str| format!("--check {{url=http://{{host}}:{health}/{passing}?hunter2={{host}},timeout_s=20}}");
    let [first, second, third] = [1, 2, 3].map(|number| format!("127.0.0.{number}:{at}"));
    let mut fleet = Fleet::found(1).await;
    let set = format!("cluster services set api {first} {second} {third} --primary");
    cli(&fleet, &set).await.is(1, "needs a check");
    cli(&fleet, &format!("{set} {}", check("2")))
        .await
        .is(0, &format!("{second}  passes"));
    let port = forward(&mut fleet, "", "").await;
    assert_eq!(answering(port).await, [2]);

    for (line, reason) in [
        (format!("set api {}", check("9")), "fails this check"),
        (format!("set api {}", check("123")), "3 addresses pass"),
        (format!("set api {first} {third}"), "is its primary"),
        (
            format!("set api {first} {second} 127.0.0.3:1"),
            "accepts no connections",
        ),
        (format!("drain {second}"), "is its primary"),
        ("set api --no-primary".to_owned(), "could reach replicas"),
        ("set apii --primary".to_owned(), "there is no service"),
        ("drain 127.0.0.9:1".to_owned(), "no service has"),
        ("unset api".to_owned(), "no controller's file"),
    ] {
        cli(&fleet, &format!("cluster services {line}")).await.is(1, reason);
    }
    cli(&fleet, "cluster services set api --check {command=true1}")
        .await
        .is(2, "stores no command");
    let at_once = ["new", "newer", "newest"].map(|name| format!("cluster services set {name} 127.0.0.3:1"));
    for answer in join_all(at_once.iter().map(|line| cli(&fleet, line))).await {
        answer.is(0, "warning");
    }
    for line in ["events --audit -o json", "cluster services -o json"] {
        assert!(!cli(&fleet, line).await.is(0, "(hidden)").out.contains("hunter2"));
    }
    cli(
        &fleet,
        &format!("cluster services set api {} --accept-risk strand-routers", check("3")),
    )
    .await
    .is(0, "");
    // A client that connected at the moment of the switchover would rightly be reset.
    router_shows(&fleet, "status", |own| {
        own["outputs"][0]["addresses"][2]["primary"] == true
    })
    .await;
    assert_eq!(answering(port).await, [3]);

    fleet.controllers[0].1.kill().await;
    let config = fleet.controllers[0].1.config.to_str().unwrap();
    run(&["controller", "recover", "--yes", "--config", config], &[])
        .await
        .is(0, "");
    fleet.controllers[0].1.run();
    shows(&fleet, "state", json!(["standby", "standby", "working"])).await;
    assert_eq!(answering(port).await, [3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_removal_drops_the_last_copy_of_a_check() {
    let at = free_port();
    let _applications = [1, 2].map(|number| application(number, at));
    let faults = Faults::of(&[]);
    let mut fleet = serving(2, at).await;
    reconfigure(&mut fleet, 1, |config| format!("{config}{}", faults.table(""))).await;
    forward(&mut fleet, "", "").await;
    router_has(&fleet, 2, "passing").await;
    cli(&fleet, "cluster remove 2 --yes")
        .await
        .is(1, "only controller 2 has its health check");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_primary_outlasts_the_loss_of_its_check() {
    let at = free_port();
    let _applications = [1, 2].map(|number| application(number, at));
    let faults = Faults::of(&[1]);
    let check = faults.table("");
    let mut fleet = Fleet::found_by(Path::new(binary()), &check, 1).await;
    let set = format!("cluster services set api 127.0.0.1:{at} 127.0.0.2:{at} --primary");
    cli(&fleet, &set).await.is(0, "its check is not stored");
    shows(&fleet, "state", json!(["standby", "working"])).await;

    let config = &fleet.controllers[0].1.config;
    fs::write(config, fs::read_to_string(config).unwrap().replace(&check, "")).unwrap();
    run(&["controller", "reload", "--config", config.to_str().unwrap()], &[])
        .await
        .is(0, "");
    finds(&fleet, "no controller has a check for it").await;
    let port = forward(&mut fleet, "", "").await;
    assert_eq!(answering(port).await, [2]);
}
