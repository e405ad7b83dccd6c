//! Controllers leave, rest and return, and routers and leadership move as operators have configured.

use pilothouse_controller::ControllerParts;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_raft::Seams;
use pilothouse_router::config::RouterFile;
use pilothouse_router::{self, Agent};
use tempfile::TempDir;

use support::controllers::cluster::{Cluster, endpoint, eventually, fast_reports};
use support::controllers::router::{Session, hello, register, registration};
use support::fleet::{Answer, Fleet, steady};
use support::process::{binary, command, write_script};

async fn start(file: RouterFile) -> Agent {
    Agent::start(file.validate().unwrap(), pilothouse_router::AgentParts::default())
        .await
        .unwrap()
}

async fn is_on(agent: &Agent, expected: impl Fn(&[u64]) -> bool) {
    let reached = || agent.status().borrow().reached().map(|id| id.get()).collect::<Vec<_>>();
    eventually("the router has its sessions", async || {
        expected(&reached()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_strand_a_recent_router_is_refused() {
    let mut cluster = Cluster::of(3).await;
    register(cluster.controllers[2].router, registration("edge-1", 1, 1))
        .await
        .unwrap();
    drop(Session::welcomed(cluster.controllers[2].router, hello("edge-1", 1)).await);
    cluster.shows(1, "routers list --state disconnected", "edge-1").await;

    cluster
        .run(1, "cluster remove 3 --yes")
        .await
        .is(1, "router edge-1 reaches no controller in service except controller 3");
    cluster
        .run(1, "cluster drain 3 --yes")
        .await
        .is(1, "--accept-risk strand-routers");
    cluster
        .run(1, "cluster remove 3 --dry-run --accept-risk strand-routers")
        .await
        .is(0, "removing controller 3");

    cluster.restart(2).await;
    cluster.serves(2).await;
    cluster.run(1, "cluster remove 3 --yes").await.is(1, "has just started");

    let _elsewhere = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    for change in ["drain", "demote", "remove"] {
        let unconfirmed = cluster.run(1, &format!("cluster {change} 3")).await;
        unconfirmed.is(2, "1 now, 0 afterwards").is(2, "confirm with --yes");
    }
    cluster.run(1, "cluster remove 3 --yes").await.is(0, "was removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demotion_that_lowers_the_tolerance_asks_on_a_terminal() {
    let cluster = Cluster::of(3).await;
    let at = cluster.at(cluster.controllers[0].admin).to_string();
    for (typed, code) in [("n\n", 1), ("y\n", 0)] {
        let terminal = nix::pty::openpty(None, None).unwrap();
        nix::unistd::write(&terminal.master, typed.as_bytes()).unwrap();
        let mut demote = tokio::process::Command::from(command(binary().as_ref()));
        demote.args(["cluster", "demote", "3", "--insecure", "--endpoint", &at]);
        Answer::from(demote.stdin(terminal.slave).output().await.unwrap()).is(code, "continue? [y/N]");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_controller_stays_empty_and_gets_routers_back_later() {
    let (mut cluster, data, mut agents) = (Cluster::of(3).await, TempDir::new().unwrap(), Vec::new());
    for number in 0..6 {
        agents.push(start(cluster.router_file(&format!("edge-{number}"), &data, 0..3)).await);
        is_on(&agents[number], |reached| reached.len() == 2).await;
    }
    cluster.run(1, "cluster drain 1").await.is(2, "1 now, 0 afterwards");
    cluster.run(1, "cluster drain 1 --yes").await.is(0, "may be stopped");
    assert!(!cluster.controllers[0].leads() && cluster.controllers[0].running().publisher().session_count() == 0);
    cluster
        .run(1, "cluster drain 2 --yes")
        .await
        .is(1, "this would leave only 1");
    cluster
        .run(1, "cluster remove 3 --yes")
        .await
        .is(1, "this would leave only 1");
    cluster.run(1, "cluster transfer --to 1").await.is(1, "is drained");

    cluster.stop(0).await;
    cluster.run(1, "check").await.is(1, "controller-1 does not respond");
    cluster.restart(0).await;
    cluster
        .shows(0, "status", "up, drained")
        .await
        .is(0, "failure tolerance  0");
    for agent in &agents {
        is_on(agent, |reached| reached.len() == 2 && !reached.contains(&1)).await;
    }
    cluster.run(1, "cluster undrain 1").await.is(0, "serves again");
    cluster.serves(0).await;
    cluster
        .run(1, "cluster rebalance")
        .await
        .is(0, "controller 1: 4 sessions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_controller_serves_when_it_is_the_last_one() {
    let mut cluster = Cluster::of(3).await;
    cluster.run(0, "cluster drain 3 --yes").await.is(0, "");
    eventually("it rests", async || {
        (!cluster.controllers[2].running().serves()).then_some(())
    })
    .await;
    drop((cluster.take(0), cluster.take(1)));
    cluster.serves(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_replaces_a_dead_controller() {
    let (mut cluster, data) = (Cluster::of(3).await, TempDir::new().unwrap());
    cluster.stop(2).await;
    let agent = start(cluster.router_file("edge-1", &data, 0..3)).await;
    is_on(&agent, |reached| reached.len() == 2).await;
    let new = cluster.newcomer("controller-4").await;
    let replace = format!("cluster replace 3 --peer {}", endpoint(cluster.controllers[new].peer));
    cluster
        .run(1, &format!("{replace} --dry-run"))
        .await
        .is(0, "as learner 4");
    assert_eq!(cluster.controllers[new].id(), None);
    cluster
        .run(1, &format!("{replace} --wait-routers 100%"))
        .await
        .is(0, "1 of 1 connected routers");
    assert_eq!(
        cluster.run(0, "status --json").await.json()["voters"],
        serde_json::json!([1, 2, 4])
    );
    let mistaken = format!(
        "cluster replace 2 --yes --peer {}",
        endpoint(cluster.controllers[new].peer)
    );
    cluster.run(0, &mistaken).await.is(1, "votes already");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_prefers_its_zone_and_does_not_depend_on_it() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    cluster
        .restart_with(2, |config| config.zone = "north".parse().ok())
        .await;
    let file = RouterFile {
        zone: Some("north".into()),
        sessions: Some(1),
        ..cluster.router_file("edge-1", &data, [0])
    };
    let agent = start(file).await;
    is_on(&agent, |reached| reached == [3]).await;
    cluster.run(0, "members").await.is(0, "north");

    cluster.stop(2).await;
    is_on(&agent, |reached| matches!(reached, [1 | 2])).await;
    cluster
        .shows(0, "routers show edge-1 --live", "Connection refused")
        .await;
    cluster.restart(2).await;
    is_on(&agent, |reached| reached == [3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_returns_to_the_voter_with_the_highest_priority() {
    let mut cluster = Cluster::with(3, fast_reports()).await;
    for _ in 0..2 {
        cluster.restart_with(2, |config| config.priority = 5).await;
        eventually("it leads", async || cluster.controllers[2].leads().then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zones_and_maintenance_wait_for_their_feature_level() {
    let raft = Seams {
        initial_level: FeatureLevel::FIVE,
        ..Seams::default()
    };
    let mut cluster = Cluster::with(3, ControllerParts { raft, ..fast_reports() }).await;
    cluster
        .restart_with(2, |config| (config.zone, config.priority) = ("north".parse().ok(), 1))
        .await;
    // The task that moves the leadership has looked at the zones before.
    eventually("it leads", async || cluster.controllers[2].leads().then_some(())).await;
    assert!(!cluster.run(0, "members").await.out.contains("north"));
    cluster
        .run(0, "cluster drain 2 --yes")
        .await
        .is(1, "needs feature level 6");
    cluster
        .run(0, "token revoke 9b2f6c1e-4d3a-4f0b-8e57-1c6a2d9f7b40")
        .await
        .is(1, "needs feature level 6");
    cluster.run(0, "cluster upgrade finalize --wait").await.is(0, "");
    cluster.shows(0, "members", "north").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crowded_controller_sends_its_oldest_routers_to_one_with_room() {
    let folder = TempDir::new().unwrap();
    let small = folder.path().join("small");
    // That leaves room for 64 sessions.
    write_script(&small, &format!("ulimit -n 256; exec {} \"$@\"", binary()));
    let fleet = Fleet::found_by(&small, &steady(), 2).await;
    let (at, mut sessions) = (([127, 0, 0, 1], fleet.controllers[0].0.router).into(), Vec::new());
    for number in 0..45 {
        sessions.push(Session::welcomed(at, hello(&format!("edge-{number}"), 1)).await.0);
    }
    let goodbye = sessions[0].farewell().await;
    assert_eq!((goodbye.reason.as_str(), goodbye.move_to), ("draining", 2));
}
