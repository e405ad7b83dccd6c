//! `router reload` and `router upgrade` under an open connection.

use std::fs;

use nix::sys::signal::Signal;

use super::forwarder::{answering, application, connect, echoes, forward};
use super::{on_router, serving};
use crate::support::ports::free_port;
use crate::support::process::Successor;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_outlasts_a_reload_and_an_upgrade() {
    let at = free_port();
    let _application = application(1, at);
    let mut fleet = serving(1, at).await;
    let port = forward(&mut fleet, "", "").await;
    let (_, mut kept) = connect(port).await.unwrap();

    let added = free_port();
    let config = fleet.routers[0].1.config.clone();
    let both = format!("forward = [{{ service = 'api', listen = '{added}' }}, ");
    fs::write(
        &config,
        fs::read_to_string(&config).unwrap().replace("forward = [", &both),
    )
    .unwrap();
    on_router(&fleet, "router reload").await.is(0, "reloaded");
    assert!(echoes(&mut kept).await);
    assert_eq!(answering(added).await, [1]);

    let _successor = Successor::of(&on_router(&fleet, "router upgrade -o json").await.json());
    assert!(fleet.routers[0].1.ended().await.success());
    assert!(echoes(&mut kept).await);
    assert_eq!(answering(port).await, [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_router_repairs_its_emptied_list_file() {
    let at = free_port();
    let _application = application(1, at);
    let mut fleet = serving(1, at).await;
    let port = forward(&mut fleet, "", "").await;
    fleet.controllers[0].1.kill().await;
    let file = fleet.data("edge").join("list.current");
    let saved = fs::read(&file).unwrap();

    fs::write(&file, "").unwrap();
    fleet.routers[0].1.says("file_repaired").await;
    assert_eq!(fs::read(&file).unwrap(), saved, "at rest");

    fs::write(&file, "").unwrap();
    let config = &fleet.routers[0].1.config;
    fs::write(config, fs::read_to_string(config).unwrap().replace("north", "south")).unwrap();
    on_router(&fleet, "router reload").await.is(0, "reloaded");
    assert_eq!(answering(port).await, [1]);

    fs::remove_file(&file).unwrap();
    fleet.routers[0].1.process().signal(Signal::SIGTERM);
    fleet.routers[0].1.ended().await;
    assert_eq!(fs::read(&file).unwrap(), saved, "at a stop");
}
