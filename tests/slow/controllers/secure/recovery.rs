//! Recovery after a permanent loss of the majority, or of everything but a snapshot: one controller continues in a
//! later epoch, new ones join it, and routers follow. Controllers that return later are ignored.

use std::path::Path;

use pilothouse_controller::lifecycle::recovering::{RecoveryError, Surveyed, plan_recovery, plan_restore, survey};
use pilothouse_domain::endorsement::Rank;
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{AddMember, SaveSnapshotRequest};
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};
use tempfile::TempDir;

use support::controllers::cluster::{Cluster, eventually};

async fn agent(cluster: &Cluster, data: &TempDir, seeds: &[usize]) -> Agent {
    let file = cluster.router_file("edge-1", data, seeds.iter().copied());
    Agent::start(file.validate().unwrap(), AgentParts::default())
        .await
        .unwrap()
}

/// Waits until the router is registered and holds a list of these controllers with several signatures.
async fn holds(agent: &Agent, controllers: &[u64]) -> u32 {
    eventually("the router holds the cluster's list", async || {
        let status = agent.status().borrow().clone();
        let held = status
            .held
            .filter(|held| held.rank == Rank::Majority && status.registered)?;
        let ids: Vec<_> = held.controllers.iter().map(|id| id.get()).collect();
        (ids == controllers).then_some(held.version.epoch.get())
    })
    .await
}

/// Adds a new controller as a voter, through this one.
async fn joins(cluster: &mut Cluster, through: usize, id: u64) -> usize {
    let newcomer = cluster.newcomer(&format!("controller-{id}")).await;
    let peer = cluster.at(cluster.controllers[newcomer].peer).to_string();
    cluster.change(through, Change::Add(AddMember { peer })).await.unwrap();
    cluster.change(through, Change::Promote(id)).await.unwrap();
    newcomer
}

#[tokio::test(flavor = "multi_thread")]
async fn routers_follow_the_survivor_of_a_lost_majority() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    let router = agent(&cluster, &data, &[0, 1, 2]).await;
    let before = holds(&router, &[1, 2, 3]).await;

    cluster.stop_and_unlock(2).await;
    let refused = plan_recovery(cluster.config(2), Default::default()).await.unwrap_err();
    assert!(
        matches!(&refused, RecoveryError::Answering(live) if live.len() == 2),
        "{refused}"
    );
    cluster.stop_and_unlock(0).await;
    cluster.stop_and_unlock(1).await;
    let Surveyed { id, state, .. } = survey(cluster.data_dir(2), None, Default::default()).unwrap();
    assert_eq!((id.map(|id| id.get()), state.routers.len()), (Some(3), 1));

    let recovered = plan_recovery(cluster.config(2), Default::default())
        .await
        .unwrap()
        .carry_out()
        .await
        .unwrap();
    assert!(
        recovered
            .kept
            .is_some_and(|kept| survey(&kept, None, Default::default()).is_ok()),
        "the old data is kept"
    );
    cluster.restart(2).await;
    cluster.serves(2).await;
    joins(&mut cluster, 2, 4).await;
    let after = holds(&router, &[3, 4]).await;
    assert!(after > before, "{after} is not later than {before}");

    // The lost controllers return, and the cluster ignores them.
    cluster.restart(0).await;
    cluster.restart(1).await;
    joins(&mut cluster, 2, 5).await;
    assert_eq!(holds(&router, &[3, 4, 5]).await, after);
    router.stop().await;
}

async fn save(cluster: &Cluster, to: &Path) {
    let mut pieces = cluster
        .admin_of(1)
        .await
        .snapshot(SaveSnapshotRequest::default())
        .await
        .unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.next().await.unwrap() {
        bytes.extend(piece.content);
    }
    std::fs::write(to, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn routers_follow_a_cluster_restored_from_a_snapshot() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    let (router, snapshot) = (agent(&cluster, &data, &[0, 1, 2]).await, data.path().join("saved"));
    let before = holds(&router, &[1, 2, 3]).await;
    save(&cluster, &snapshot).await;
    let founder = cluster.newcomer("controller-4").await;
    cluster.stop_and_unlock(founder).await;
    let refused = plan_restore(cluster.config(founder), &snapshot, false)
        .await
        .unwrap_err();
    assert!(
        matches!(&refused, RecoveryError::Answering(live) if live.len() == 3),
        "{refused}"
    );
    for controller in 0..3 {
        cluster.stop_and_unlock(controller).await;
    }
    let taken = plan_restore(cluster.config(0), &snapshot, false).await.unwrap_err();
    assert!(matches!(taken, RecoveryError::NotBlank { .. }), "{taken}");

    let good = std::fs::read(&snapshot).unwrap();
    for bad in [
        good[..good.len() / 2].to_vec(),
        good.iter().map(|byte| byte ^ 1).collect(),
        Vec::new(),
    ] {
        let path = data.path().join("bad");
        std::fs::write(&path, bad).unwrap();
        assert!(plan_restore(cluster.config(founder), &path, false).await.is_err());
    }

    plan_restore(cluster.config(founder), &snapshot, false)
        .await
        .unwrap()
        .carry_out()
        .await
        .unwrap();
    cluster.restart(founder).await;
    cluster.serves(founder).await;
    joins(&mut cluster, founder, 5).await;
    // The router knows no controller of the restored cluster, so its operator configures one.
    router.stop().await;
    let router = agent(&cluster, &data, &[founder]).await;
    assert!(holds(&router, &[4, 5]).await > before);
    router.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn separately_recovered_clusters_report_each_other() {
    let mut cluster = Cluster::secure(3).await;
    for controller in 0..3 {
        cluster.stop_and_unlock(controller).await;
    }
    for controller in [0, 2] {
        plan_recovery(cluster.config(controller), Default::default())
            .await
            .unwrap()
            .carry_out()
            .await
            .unwrap();
    }
    for controller in [0, 2] {
        cluster.restart(controller).await;
        cluster.serves(controller).await;
    }
    for (controller, other) in [(0, "controller 3"), (2, "controller 1")] {
        let events = cluster.controllers[controller].running().events().clone();
        eventually("it reports the other controller", async || {
            let lasting = events
                .active_conditions()
                .into_iter()
                .filter(|one| one.event.kind() == Kind::EpochsDiffer);
            lasting
                .map(|one| one.event.subject().to_string())
                .find(|subject| subject == other)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trust_reset_needs_permission_in_the_routers_configuration() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    let router = agent(&cluster, &data, &[0, 1, 2]).await;
    holds(&router, &[1, 2, 3]).await;
    for controller in 0..3 {
        cluster.stop_and_unlock(controller).await;
    }
    plan_recovery(cluster.config(2), Default::default())
        .await
        .unwrap()
        .carry_out()
        .await
        .unwrap();
    cluster.restart(2).await;
    cluster.serves(2).await;

    let ask = async || {
        eventually("the router is asked", async || {
            let answer = cluster
                .admin_of(2)
                .await
                .reset_trust(vec!["edge-1".into()])
                .await
                .unwrap();
            (answer.offered == ["edge-1"]).then_some(())
        })
        .await;
    };
    let held = |agent: &Agent| {
        let held = agent.status().borrow().held.clone().unwrap();
        held.controllers.iter().map(|id| id.get()).collect::<Vec<_>>()
    };
    ask().await;
    let refuses = |agent: &Agent| {
        agent
            .events()
            .kept()
            .iter()
            .any(|one| one.event.kind() == Kind::OfferRefused)
    };
    eventually("it refuses the list that one controller signed", async || {
        refuses(&router).then_some(())
    })
    .await;
    assert_eq!(held(&router), [1, 2, 3]);
    router.stop().await;

    let allowed = RouterFile {
        allow_trust_reset: Some(true),
        ..cluster.router_file("edge-1", &data, [2])
    };
    let router = Agent::start(allowed.validate().unwrap(), AgentParts::default())
        .await
        .unwrap();
    ask().await;
    eventually("it follows the cluster of one", async || {
        (held(&router) == [3]).then_some(())
    })
    .await;
    router.stop().await;
    let router = agent(&cluster, &data, &[2]).await;
    assert_eq!(held(&router), [3], "also after a restart");
    router.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trust_reset_counts_a_repeated_id_once() {
    let cluster = Cluster::secure(3).await;
    let data = TempDir::new().unwrap();
    let router = agent(&cluster, &data, &[0, 1, 2]).await;
    eventually("the cluster knows that the router holds its list", async || {
        let answer = cluster.run(0, "routers trust-reset edge-1").await;
        (answer.code == 0).then_some(())
    })
    .await;

    cluster
        .run(0, "routers trust-reset edge-1 edge-1")
        .await
        .is(0, "edge-1");
    let with_unknown = cluster.run(0, "routers trust-reset edge-1 unknown edge-1").await;
    with_unknown.is(1, "1 of 2 routers");
    router.stop().await;
}
