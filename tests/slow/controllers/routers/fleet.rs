//! Commands for many routers: filters, counts, convergence and bulk changes.

use pilothouse_proto::router::Nack;
use pilothouse_proto::router::router_message::Kind as Says;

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
        .shows(1, "check --routers", "router edge-2 refuses the newest list (stale)")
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
    cluster.shows(0, "check", "router edge-1 has been disconnected").await;

    cluster.run(0, "cluster transfer --to 2").await.is(0, "");
    cluster
        .shows(0, "check", "for minutes (reported by controller-2)")
        .await;
    assert!(
        !cluster.run(0, "events").await.out.contains("resolved: router edge-1"),
        "a new leader changes nothing"
    );
    let _session = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    cluster
        .shows(0, "events", "resolved: router edge-1 has been disconnected")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_routers_are_named_newest_first_and_stay_lost_over_a_restart() {
    let mut cluster = Cluster::with(1, fast_reports()).await;
    let port = cluster.controllers[0].router;
    for id in ["old-1", "old-2", "old-3", "recent"] {
        register(port, registration(id, 1, 1)).await.unwrap();
    }
    let (mut session, _) = Session::welcomed(port, hello("recent", 1)).await;
    cluster.shows(0, "events", "3 routers (old-").await;
    session.adopt().await;
    drop(session);
    cluster.shows(0, "check", "4 routers (recent, old-").await;

    cluster.restart_with(0, |_| {}).await;
    cluster.shows(0, "check", "4 routers (recent, old-").await;
    let events = cluster.run(0, "events").await;
    assert!(
        !events
            .out
            .lines()
            .any(|line| line.contains("resolved:") && line.contains("disconnected")),
        "{events:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_select_by_prefix_and_say_what_they_cannot_know() {
    let mut cluster = Cluster::of(1).await;
    for id in ["web-1", "web-2", "no-web-1"] {
        register(cluster.controllers[0].router, registration(id, 1, 1))
            .await
            .unwrap();
    }
    cluster
        .run(0, "routers forget --prefix web-* --yes")
        .await
        .is(2, "--prefix");
    assert_eq!(ids(&cluster, 0, "list --prefix web- --limit 1").await, ["web-1"]);
    cluster
        .run(0, "routers forget --prefix web- --yes")
        .await
        .is(0, "2 routers forgotten");
    cluster.shows(0, "routers list --silent-for 1s", "no-web-1").await;

    cluster.restart_with(0, |_| {}).await;
    let selected = cluster.run(0, "routers forget --silent-for 1h --yes").await;
    selected.is(0, "cannot know for how long they have been silent");
    cluster.run(0, "routers show no-web-1").await.is(0, "over ");
    cluster
        .run(0, "routers ban --prefix no- --yes")
        .await
        .is(0, "1 router banned");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_routers_text_stays_text_in_every_command() {
    const TEXT: &str = "0.9\x1b[2J\nOWN LINE";
    let cluster = Cluster::of(1).await;
    let port = cluster.controllers[0].router;
    let mut odd = registration("odd", 1, 1);
    odd.software_version = TEXT.into();
    odd.labels.insert(TEXT.into(), TEXT.into());
    register(port, odd).await.unwrap();
    let mut greeting = hello("odd", 1);
    greeting.software_version = TEXT.into();
    let (mut session, _) = Session::welcomed(port, greeting).await;
    let nack = Nack {
        nonce: session.update().await.nonce,
        reason: TEXT.into(),
        message: TEXT.into(),
        ..Nack::default()
    };
    session.say(Says::Nack(nack)).await;
    cluster.shows(0, "routers list --state refusing", "odd").await;
    for command in [
        "routers list -o wide",
        "routers list --summary",
        "routers show odd",
        "routers convergence",
        "routers convergence --wait 100% --timeout 1s",
        "routers forget --prefix odd --dry-run",
        "cluster status",
        "cluster upgrade status",
        "cluster upgrade plan",
        "check --routers",
        "events",
    ] {
        let answer = cluster.run(0, command).await;
        let printed = answer.out + &answer.err;
        assert!(
            !printed.contains('\x1b') && !printed.contains("\nOWN"),
            "{command}: {printed}"
        );
    }
}
