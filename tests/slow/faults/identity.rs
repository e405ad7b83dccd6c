//! Controllers with a wrong identity: a second one with the same id, a wiped one, a majority of wiped ones, one with
//! the data of another cluster. The cluster continues undisturbed, and no second cluster ever forms.

use std::fs;

use serde_json::Value;

use support::fleet::Fleet;
use support::probe::{Probe, client, registration};
use support::{SOON, eventually, expect, http};

/// What must not change because of an intruder.
fn identity(status: &Value) -> [Value; 4] {
    ["cluster_id", "term", "leader", "list_version"].map(|key| status[key].clone())
}

/// Checks the cluster after an intruder has tried to take part: nothing changes for this controller, and writes continue.
async fn undisturbed(fleet: &Fleet, before: &Value, honest: usize) {
    let probe = Probe::start("probe", &fleet.router_ports());
    probe.continues().await;
    assert_eq!(identity(&fleet.status_of(honest).await), identity(before));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_controller_with_an_id_in_use_never_joins() {
    let fleet = Fleet::found(3).await;
    let before = fleet.settled(3).await;
    // The founder's id is the most dangerous one: only the founder may form a cluster.
    for (place, name) in [(0, "second-controller-1"), (1, "second-controller-2")] {
        let (own, mut second) = fleet.double(place, name);
        second.says("belongs to cluster").await;
        undisturbed(&fleet, &before, 2).await;
        // It stays blank: no router gets a list from it, and it accepts no write.
        assert!(second.process().is_running());
        let refused = client(own.router).register(registration("edge-1")).await.unwrap_err();
        assert!(!refused.message().is_empty());
        let (ready, why) = http::get(own.http, "/readyz").await.unwrap();
        assert_eq!(ready, 503, "{why}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_controller_does_not_return_with_its_old_id() {
    let mut fleet = Fleet::found(3).await;
    let leader = fleet.leader().await;
    let wiped = (leader + 1) % 3;
    fleet.controllers[wiped].1.kill().await;
    fs::remove_dir_all(fleet.data(&format!("controller-{}", wiped + 1))).unwrap();
    fleet.settled(2).await;
    let before = fleet.status().await;
    fleet.controllers[wiped].1.run();
    fleet.controllers[wiped].1.says("cluster remove").await;
    undisturbed(&fleet, &before, leader).await;
    let after = fleet.status().await;
    let member = &after["members"][wiped];
    assert_ne!(
        member["state"], "up",
        "it must not count as the voter that it was: {after}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_wiped_controllers_of_three_form_no_second_cluster() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let before = fleet.status().await;
    let wiped = ["controller-1", "controller-2"];
    for (place, name) in wiped.iter().enumerate() {
        fleet.controllers[place].1.kill().await;
        fs::rename(fleet.data(name), fleet.data(&format!("{name}-kept"))).unwrap();
    }
    fleet.controllers[2].1.kill().await;
    // The wiped controllers start first, while no other one can tell them about the cluster.
    for place in 0..2 {
        fleet.controllers[place].1.run();
    }
    fleet.controllers[0].1.says("waiting for controller 3").await;
    fleet.controllers[2].1.run();
    fleet.controllers[0].1.says("so no new one is formed").await;
    let own = ["cluster", "status", "-o", "json"];
    for place in 0..3 {
        let alone = fleet.cli_at(place, &own).await;
        assert_eq!(alone.code, 1, "no controller leads: {alone:?}");
        let alone: Value = serde_json::from_str(&alone.out).unwrap_or(Value::Null);
        assert!(alone["leader"].is_null(), "{alone}");
        assert!(
            alone["cluster_id"].is_null() || alone["cluster_id"] == before["cluster_id"],
            "{alone}"
        );
    }
    // The router still holds its list.
    let status = http::get_json(fleet.routers[0].0, "/api/v1/status").await.unwrap();
    assert_eq!(status["held"]["version_text"], before["list_version"]);

    for (place, name) in wiped.iter().enumerate() {
        fleet.controllers[place].1.kill().await;
        fs::remove_dir_all(fleet.data(name)).unwrap();
        fs::rename(fleet.data(&format!("{name}-kept")), fleet.data(name)).unwrap();
        fleet.controllers[place].1.run();
    }
    let after = fleet.settled(3).await;
    assert_eq!(
        (&after["cluster_id"], &after["list_version"]),
        (&before["cluster_id"], &before["list_version"])
    );
    fleet.routers_are_current().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_with_data_of_another_cluster_never_joins() {
    let (mut fleet, mut other) = (Fleet::found(3).await, Fleet::found(3).await);
    let foreign = (fleet.leader().await + 1) % 3;
    let name = format!("controller-{}", foreign + 1);
    fleet.controllers[foreign].1.kill().await;
    other.controllers[foreign].1.kill().await;
    fs::remove_dir_all(fleet.data(&name)).unwrap();
    fs::rename(other.data(&name), fleet.data(&name)).unwrap();
    fleet.settled(2).await;
    let before = fleet.status().await;
    let theirs = other.settled(2).await;
    fleet.controllers[foreign].1.run();
    fleet.controllers[foreign]
        .1
        .says("this controller belongs to cluster")
        .await;
    undisturbed(&fleet, &before, (foreign + 1) % 3).await;
    eventually("the other cluster keeps its own id", SOON, || async {
        let status = other.status().await;
        expect(
            status["cluster_id"] == theirs["cluster_id"] && status["leader"].is_u64(),
            || status.to_string(),
        )
    })
    .await;
    assert_ne!(before["cluster_id"], theirs["cluster_id"]);
    assert_ne!(
        fleet.status_of((foreign + 1) % 3).await["members"][foreign]["state"],
        "up"
    );
}
