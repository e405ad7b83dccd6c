//! Commands for many routers: filters, counts, convergence and bulk changes.

use pilothouse::proto::router::Nack;
use pilothouse::proto::router::router_message::Kind as Says;

use support::controllers::cluster::{Cluster, fast_reports};
use support::controllers::router::{Session, client, hello, register, registration};

async fn ids(cluster: &Cluster, through: usize, command: &str) -> Vec<String> {
    let found = cluster.run(through, &format!("routers {command} --json")).await.json();
    found["routers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|router| router["id"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn convergence_names_the_routers_that_refuse_and_waits_for_a_share() {
    let cluster = Cluster::of(3).await;
    let (mut good, _) = Session::welcomed(cluster.controllers[1].router, hello("edge-1", 1)).await;
    let (mut bad, _) = Session::welcomed(cluster.controllers[2].router, hello("edge-2", 1)).await;
    good.adopt().await;
    let nonce = bad.update().await.nonce;
    bad.say(Says::Nack(Nack {
        nonce,
        reason: "stale".into(),
        ..Nack::default()
    }))
    .await;

    cluster
        .run(1, "routers convergence --wait 50%")
        .await
        .is(0, "1 of 2 connected routers hold list 1.1");
    cluster
        .shows(
            1,
            "check --routers",
            "1 router refusing the list as stale, among them edge-2",
        )
        .await
        .is(1, "fail");
    cluster
        .run(1, "routers convergence --wait 100% --timeout 2s")
        .await
        .is(1, "1 of 2");
    assert_eq!(ids(&cluster, 2, "list --held 1.1").await, ["edge-1"]);
    assert_eq!(
        ids(&cluster, 1, "list --controller 3 --state refusing").await,
        ["edge-2"]
    );
    cluster
        .run(0, "events --router edge-2 --since 1h")
        .await
        .is(0, "refused a list");
    cluster.run(0, "events --router edge-1").await.is(0, "no such events");
    cluster
        .run(0, "events --router edge-2 --since 0s")
        .await
        .is(0, "no such events");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_changes_need_consent_and_touch_only_the_selected_routers() {
    let mut cluster = Cluster::of(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let routers = client(cluster.controllers[leader].router).await;
    let each = (0..520).map(async |n| {
        routers
            .clone()
            .register(registration(&format!("edge-{n:03}"), 1 + u8::from(n < 3), 1))
            .await
    });
    futures::future::try_join_all(each).await.unwrap();

    assert_eq!(
        ids(&cluster, follower, "list -l boot=2 --after edge-000 --limit 1").await,
        ["edge-001"]
    );
    // A first page asks only for the sessions in its range, also those of routers without a registration.
    let session = Session::welcomed(cluster.controllers[follower].router, hello("edge-0001", 1)).await;
    assert_eq!(ids(&cluster, leader, "list --limit 2").await, ["edge-000", "edge-0001"]);
    drop(session);
    assert_eq!(ids(&cluster, follower, "forget -l boot=1 --dry-run").await.len(), 517);
    cluster
        .run(follower, "routers forget -l boot=1")
        .await
        .is(2, "517 routers will be forgotten");
    cluster
        .run(follower, "routers forget --silent-for 0s --yes")
        .await
        .is(2, "every router");
    cluster
        .run(follower, "routers forget -l boot=1 --yes")
        .await
        .is(0, "517 routers forgotten");
    cluster
        .shows(leader, "routers list --silent-for 1s -o wide", "boot=2")
        .await;

    // The routers might be connected to a controller that does not report.
    cluster.stop(follower).await;
    cluster
        .run(leader, "routers forget --state disconnected --yes")
        .await
        .is(1, "by mistake");
    assert!(ids(&cluster, leader, "list --silent-for 1s").await.is_empty());
    cluster
        .run(leader, "routers ban -l boot=2 --yes")
        .await
        .is(0, "3 routers banned");
    cluster.run(leader, "routers list --summary").await.is(0, "banned  3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_is_reported_when_it_registers_and_while_it_is_lost() {
    let cluster = Cluster::with(2, fast_reports()).await;
    register(cluster.controllers[1].router, registration("edge-1", 1, 1))
        .await
        .unwrap();
    cluster
        .shows(0, "events --router edge-1", "router edge-1 registered")
        .await;
    cluster
        .shows(0, "check", "without a session: 1, among them edge-1")
        .await;

    cluster.run(0, "cluster transfer --to 2").await.is(0, "");
    cluster.shows(0, "check", "edge-1 (reported by controller-2)").await;
    assert!(
        !cluster.run(0, "events").await.out.contains("resolved: registered"),
        "a new leader changes nothing"
    );
    let _session = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    cluster.shows(0, "events", "resolved: registered routers without").await;
}
