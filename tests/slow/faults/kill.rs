//! Controllers that are killed and restarted under a steady load of registrations: no acknowledged registration is
//! lost.

use std::collections::BTreeSet;

use serde_json::Value;

use support::fleet::Fleet;
use support::probe::Probe;
use support::{SOON, eventually, expect, http};

async fn registered(fleet: &Fleet) -> BTreeSet<String> {
    // Without a leader the command still prints a list, which may be outdated.
    let list = eventually("routers are listed", SOON, || async {
        let answer = fleet.cli(&["routers", "list", "-o", "json"]).await;
        let list = (answer.code == 0)
            .then(|| answer.json())
            .filter(|list| list["view"]["current"] == true);
        list.ok_or(answer.err)
    })
    .await;
    let routers = list["routers"].as_array().unwrap().iter();
    routers
        .filter(|router| router["registered"] == true)
        .map(|router| router["id"].as_str().unwrap().to_owned())
        .collect()
}

fn missing(acked: &BTreeSet<String>, registered: &BTreeSet<String>) -> Vec<String> {
    acked.difference(registered).cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_loses_no_registration() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let probe = Probe::start("probe", &fleet.router_ports());
    probe.continues().await;

    let leader = fleet.leader().await;
    fleet.controllers[leader].1.kill().await;
    fleet.settled(2).await;
    probe.continues().await;

    fleet.controllers[leader].1.run();
    fleet.settled(3).await;
    let acked = probe.stop();
    assert_eq!(
        missing(&acked, &registered(&fleet).await),
        Vec::<String>::new(),
        "of {}",
        acked.len()
    );
    fleet.routers_are_current().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_data_is_lost_when_all_controllers_are_killed() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let before = fleet.status().await;
    let probe = Probe::start("probe", &fleet.router_ports());
    probe.continues().await;
    for (_, unit) in &mut fleet.controllers {
        unit.kill().await;
    }
    let acked = probe.stop();

    // The router keeps running with its list while no controller responds.
    let (port, router) = &mut fleet.routers[0];
    let port = *port;
    assert!(router.process().is_running());
    let held = held(port).await;
    assert_eq!(held, before["list_version"]);

    for (_, unit) in &mut fleet.controllers {
        unit.run();
    }
    let after = fleet.settled(3).await;
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    assert_eq!(
        after["list_version"], before["list_version"],
        "an unchanged membership keeps its version"
    );
    assert_eq!(
        missing(&acked, &registered(&fleet).await),
        Vec::<String>::new(),
        "of {}",
        acked.len()
    );
    fleet.routers_are_current().await;
    assert_eq!(self::held(port).await, after["list_version"]);
}

/// The list that the router reports to hold.
async fn held(port: u16) -> Value {
    http::get_json(port, "/api/v1/status").await.unwrap()["held"]["version_text"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_runs_without_any_controller_and_recovers() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    fleet.router("edge-1");
    let port = fleet.routers[0].0;
    eventually("it reports that it is not ready, and why", SOON, || async {
        let (status, body) = http::get(port, "/readyz").await?;
        expect(status == 503 && body.contains("seeds"), || format!("{status} {body}"))
    })
    .await;
    assert!(fleet.routers[0].1.process().is_running());
    fleet.controllers[0].1.run();
    fleet.routers_are_current().await;
    let (status, _) = http::get(port, "/readyz").await.unwrap();
    assert_eq!(status, 200);
}
