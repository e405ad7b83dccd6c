//! Wrong clocks: they are reported, a leader does not write their time, and a wrong time in the log is set back.

use pilothouse_domain::ids::RouterId;
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::FinalizeUpgradeRequest;
use serde_json::Value;

use support::controllers::cluster::{Cluster, eventually};
use support::fleet::cli;

const HOUR_MS: u64 = 3_600_000;

fn time_ms(cluster: &Cluster, controller: usize) -> u64 {
    cluster.controllers[controller]
        .running()
        .node()
        .read(|state| state.time_ms)
}

/// Writes an entry through the leader, with the leader's time.
async fn write(cluster: &Cluster, router: &str) {
    let mut operator = cluster.controllers[cluster.leader().await].admin_client().await;
    operator.ban(&RouterId::new(router).unwrap()).await.unwrap();
}

async fn wait_for_condition(cluster: &Cluster, controller: usize, kind: Kind, wanted: bool) {
    let events = cluster.controllers[controller].running().events();
    let found = || {
        events
            .active_conditions()
            .iter()
            .any(|lasting| lasting.event.kind() == kind)
    };
    eventually(kind.as_str(), async || (found() == wanted).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_fast_clock_writes_the_time_of_the_others() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    cluster
        .clocks
        .set_ahead(cluster.controllers[leader].peer.port(), 2 * HOUR_MS);
    wait_for_condition(&cluster, leader, Kind::ClockOff, true).await;
    let before = time_ms(&cluster, leader);
    write(&cluster, "edge-1").await;
    let written = time_ms(&cluster, cluster.leader().await) - before;
    assert!(written < HOUR_MS, "{written} ms ahead");
    cluster.clocks.set_ahead(cluster.controllers[leader].peer.port(), 0);
    wait_for_condition(&cluster, leader, Kind::ClockOff, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_line_resets_a_time_that_a_wrong_clock_wrote() {
    let mut cluster = Cluster::of(1).await;
    let port = cluster.controllers[0].peer.port();
    let mut operator = cluster.controllers[0].admin_client().await;
    let mut finalizing = operator
        .finalize_upgrade(FinalizeUpgradeRequest { level: 0, wait: true })
        .await
        .unwrap();
    while finalizing.next().await.unwrap().is_some_and(|step| !step.done) {}
    // It starts with a wrong clock and has no other controller to compare it with.
    cluster.clocks.set_ahead(port, 48 * HOUR_MS);
    cluster.restart(0).await;
    write(&cluster, "edge-1").await;
    cluster.clocks.set_ahead(port, 0);
    cluster.restart(0).await;
    wait_for_condition(&cluster, 0, Kind::TimeAhead, true).await;

    let wrong = time_ms(&cluster, 0);
    let endpoint = format!("http://{}", cluster.controllers[0].admin);
    let answer = cli(&["cluster", "time", "reset", "-o", "json"], &endpoint).await;
    assert_eq!(answer.code, 0, "{answer:?}");
    assert_eq!(
        (&answer.json()["reset"], &answer.json()["before_ms"]),
        (&Value::from(true), &Value::from(wrong))
    );
    let state = cluster.controllers[0].running().node().read(ClusterState::clone);
    assert!(wrong - state.time_ms > 40 * HOUR_MS, "{} after {wrong}", state.time_ms);
    wait_for_condition(&cluster, 0, Kind::TimeAhead, false).await;
    let again = cli(&["cluster", "time", "reset", "-o", "json"], &endpoint).await;
    assert_eq!(again.json()["reset"], Value::from(false), "{again:?}");
}
