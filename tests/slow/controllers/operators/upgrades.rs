//! The feature level of a running cluster: what blocks a higher level, how it is raised, and how differing states stop
//! it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pilothouse_controller::ControllerParts;
use pilothouse_controller::admin::upgrade::watching::SoakIntervals;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::Event;
use pilothouse_proto::admin::{FinalizeUpgradeRequest, UpgradeRequest, UpgradeResponse};
use pilothouse_raft::Seams;
use pilothouse_raft::state::snapshot;
use pilothouse_rpc::client::ClientError;
use pilothouse_storage::Directory;

use support::controllers::cluster::{Cluster, Controller, eventually};
use support::controllers::router::{register, registration};
use support::http;

/// The newest feature level of this build.
const NEWEST: u32 = FeatureLevel::SUPPORTED.get();

/// A cluster that an older build founded.
fn founded_by_older_build() -> ControllerParts {
    ControllerParts {
        raft: Seams {
            initial_level: FeatureLevel::ONE,
            ..Seams::default()
        },
        ..ControllerParts::default()
    }
}

fn fast_checks() -> ControllerParts {
    let soak_intervals = SoakIntervals {
        look_every: Duration::from_millis(50),
        blocked_patience: Duration::ZERO,
        ..SoakIntervals::default()
    };
    ControllerParts {
        soak_intervals,
        ..founded_by_older_build()
    }
}

/// A cluster with one follower whose state has a single different, well-formed record, as a faulty disk, memory or
/// build might cause. Returns the leader and that follower.
async fn with_different_state(parts: ControllerParts) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::with(3, parts).await;
    let (leader, wrong) = (cluster.leader().await, cluster.follower().await);
    register(cluster.controllers[leader].router, registration("edge-1", 1, 1))
        .await
        .unwrap();
    announced(&cluster, leader).await;
    let copy = eventually("it has applied the registration", async || {
        let state = cluster.controllers[wrong].running().node().read(ClusterState::clone);
        state.routers.contains("edge-1").then_some(state)
    })
    .await;
    cluster.stop(wrong).await;
    let directory = eventually("the directory is free", async || {
        Directory::open(cluster.data_dir(wrong)).ok()
    })
    .await;
    // The stop may have saved a newer snapshot, and the start uses only the newest.
    let saved = directory
        .snapshots()
        .newest()
        .map(|file| snapshot::read(&file).unwrap());
    let mut other = saved.filter(|saved| saved.applied > copy.applied).unwrap_or(copy);
    let mut record = other.routers.get("edge-1").unwrap();
    record.history.updated_ms += 1;
    other.routers.insert(&record.registration(), &record.history);
    snapshot::write(&directory.snapshots(), &other).unwrap();
    drop(directory);
    cluster.restart(wrong).await;
    cluster.serves(wrong).await;
    (cluster, leader, wrong)
}

async fn report(cluster: &Cluster, through: usize, plan: bool) -> UpgradeResponse {
    cluster.controllers[through]
        .admin_client()
        .await
        .upgrade(UpgradeRequest { level: 0, plan })
        .await
        .unwrap()
}

/// Finalizes through a controller. Returns the level and the progress messages.
async fn finalize(cluster: &Cluster, through: usize, wait: bool) -> Result<(u32, Vec<String>), ClientError> {
    let mut client = cluster.controllers[through].admin_client().await;
    let mut progress = client
        .finalize_upgrade(FinalizeUpgradeRequest { level: 0, wait })
        .await?;
    let mut said = Vec::new();
    while let Some(step) = progress.next().await? {
        if step.done {
            return Ok((step.feature_level, said));
        }
        said.push(step.message);
    }
    panic!("the stream ended early, after {said:?}");
}

fn level(cluster: &Cluster, controller: usize) -> Option<FeatureLevel> {
    cluster.controllers[controller]
        .running()
        .node()
        .read(|state| state.level)
}

fn events(cluster: &Cluster, controller: usize, code: &str) -> usize {
    let kept = cluster.controllers[controller].running().events().kept();
    kept.iter().filter(|recorded| recorded.event.code() == code).count()
}

async fn announced(cluster: &Cluster, through: usize) {
    eventually("all builds are announced", async || {
        let info = report(cluster, through, false).await;
        info.blockers
            .iter()
            .all(|blocker| blocker.reason == "not_compared")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_finalized_through_any_controller_while_writes_go_on() {
    let cluster = Cluster::with(3, founded_by_older_build()).await;
    let follower = cluster.follower().await;
    announced(&cluster, follower).await;
    let before = report(&cluster, follower, true).await;
    assert_eq!(
        (before.feature_level, before.target, before.builds.len()),
        (1, NEWEST, 3)
    );
    assert!(
        before
            .builds
            .iter()
            .all(|build| build.running && build.level_max == NEWEST),
        "{:?}",
        before.builds
    );
    let plan = before.plan.unwrap();
    assert!(
        plan.trials.len() == 3 && plan.trials.iter().all(|trial| trial.failure.is_empty()),
        "{:?}",
        plan.trials
    );
    assert_eq!((plan.refused, plan.changed), (0, 0));
    assert!(
        (0..3).all(|controller| level(&cluster, controller) == Some(FeatureLevel::ONE)),
        "a plan changes nothing"
    );

    let stop = Arc::new(AtomicBool::new(false));
    let (router, stopped) = (cluster.controllers[follower].router, stop.clone());
    let writing = tokio::spawn(async move {
        let mut acknowledged = 0;
        while !stopped.load(Ordering::Relaxed) {
            acknowledged += 1;
            register(router, registration(&format!("edge-{acknowledged}"), 1, 1))
                .await
                .unwrap();
        }
        acknowledged
    });
    let (raised, _) = finalize(&cluster, follower, false).await.unwrap();
    assert_eq!(raised, NEWEST);
    stop.store(true, Ordering::Relaxed);
    assert!(writing.await.unwrap() > 0);
    for controller in 0..3 {
        eventually("the level is raised here too", async || {
            (level(&cluster, controller) == Some(FeatureLevel::SUPPORTED)).then_some(())
        })
        .await;
    }
    let after = report(&cluster, follower, false).await;
    assert_eq!((after.feature_level, after.blockers.len()), (NEWEST, 0));
    assert!(
        after
            .builds
            .iter()
            .all(|build| build.state == "equal" && build.compared_at > 0),
        "{:?}",
        after.builds
    );
    let counted: u64 = after.router_builds.iter().map(|kind| kind.count).sum();
    assert!(counted > 0);
    assert_eq!(
        finalize(&cluster, follower, false).await.unwrap().0,
        NEWEST,
        "a repeated command changes nothing"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_that_is_down_blocks_an_upgrade_until_it_returns() {
    let mut cluster = Cluster::with(3, fast_checks()).await;
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    announced(&cluster, leader).await;
    let id = cluster.controllers[away].id().unwrap().get();
    cluster.stop(away).await;

    let refused = finalize(&cluster, leader, false).await.unwrap_err();
    let ClientError::Refused { reason, message, .. } = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(reason, "upgrade_blocked");
    assert!(
        message.contains(&format!("controller {id} does not answer")),
        "{message}"
    );
    assert_eq!(level(&cluster, leader), Some(FeatureLevel::ONE));
    eventually("the blocked upgrade is reported", async || {
        (events(&cluster, leader, "upgrade_blocked") > 0).then_some(())
    })
    .await;

    let mut client = cluster.controllers[leader].admin_client().await;
    let mut progress = client
        .finalize_upgrade(FinalizeUpgradeRequest { level: 0, wait: true })
        .await
        .unwrap();
    let first = progress.next().await.unwrap().unwrap();
    assert!(first.message.contains("does not answer") && !first.done, "{first:?}");
    cluster.restart(away).await;
    let done = async {
        loop {
            match progress.next().await.unwrap() {
                Some(step) if step.done => return step.feature_level,
                Some(_) => {}
                None => panic!("it ended early"),
            }
        }
    };
    assert_eq!(
        tokio::time::timeout(support::controllers::cluster::PATIENCE, done)
            .await
            .unwrap(),
        NEWEST
    );
    let blocked = |event: &Event| event.code() == "upgrade_blocked";
    eventually("the condition ends on every controller", async || {
        let lasts = |controller: &Controller| {
            controller
                .running()
                .events()
                .active_conditions()
                .iter()
                .any(|lasting| blocked(&lasting.event))
        };
        (!cluster.controllers.iter().any(lasts)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_exports_leader_metrics() {
    let cluster = Cluster::with(3, fast_checks()).await;
    let (leader, next) = (cluster.leader().await, cluster.follower().await);
    let newest = async |controller: usize| {
        let (_, text) = http::get(cluster.controllers[controller].http.port(), "/metrics")
            .await
            .unwrap();
        let shown = text
            .lines()
            .find_map(|line| line.strip_prefix("pilothouse_feature_level_newest "));
        shown.unwrap().to_owned()
    };
    eventually("the leader shows it", async || {
        (newest(leader).await == NEWEST.to_string()).then_some(())
    })
    .await;
    let id = cluster.controllers[next].id();
    assert_eq!(
        cluster.controllers[leader]
            .admin_client()
            .await
            .transfer(id)
            .await
            .unwrap(),
        id
    );
    for (controller, shown) in [(next, NEWEST), (leader, 0)] {
        eventually("only the leader shows it", async || {
            (newest(controller).await == shown.to_string()).then_some(())
        })
        .await;
    }
}

/// A level cannot be lowered again, so it must not rise after the operator has interrupted the command.
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_wait_cancels_the_upgrade() {
    let mut cluster = Cluster::with(3, fast_checks()).await;
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let other = (0..3)
        .find(|controller| *controller != leader && *controller != away)
        .unwrap();
    announced(&cluster, leader).await;
    cluster.stop(away).await;
    // Sent to the leader, and through a follower that forwards it.
    for through in [leader, other] {
        let mut client = cluster.controllers[through].admin_client().await;
        let mut progress = client
            .finalize_upgrade(FinalizeUpgradeRequest { level: 0, wait: true })
            .await
            .unwrap();
        assert!(
            progress
                .next()
                .await
                .unwrap()
                .unwrap()
                .message
                .contains("does not answer")
        );
        drop((progress, client));
    }
    cluster.restart(away).await;
    cluster.serves(away).await;
    announced(&cluster, leader).await;
    let possible = Instant::now();
    eventually("three checks have passed", async || {
        assert!(
            (0..3).all(|controller| level(&cluster, controller) == Some(FeatureLevel::ONE)),
            "it rose without a command"
        );
        (possible.elapsed() > Duration::from_secs(3)).then_some(())
    })
    .await;
    assert_eq!(
        finalize(&cluster, leader, false).await.unwrap().0,
        NEWEST,
        "the upgrade was possible all the time"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn different_state_is_an_event_and_blocks_finalizing() {
    let (cluster, leader, wrong) = with_different_state(fast_checks()).await;
    let id = cluster.controllers[wrong].id().unwrap().get();

    let refused = finalize(&cluster, leader, false).await.unwrap_err();
    assert!(
        refused
            .to_string()
            .contains(&format!("state of controller {id} differs")),
        "{refused}"
    );
    assert_eq!(level(&cluster, leader), Some(FeatureLevel::ONE));
    eventually("it is recorded", async || {
        (events(&cluster, leader, "state_differs") == 1).then_some(())
    })
    .await;
    let info = report(&cluster, leader, false).await;
    let build = info.builds.iter().find(|build| build.id == id).unwrap();
    assert_eq!(build.state, "differs", "{build:?}");
    let waited = finalize(&cluster, leader, true).await.unwrap_err();
    assert!(
        waited.to_string().contains("differs"),
        "it returns without waiting: {waited}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_is_finalized_automatically_after_its_soak_time() {
    // This soak time outlasts the test.
    let patient = Cluster::finalizing(1, fast_checks(), 3_600).await;
    let soaking = eventually("it soaks", async || {
        let info = report(&patient, 0, false).await;
        (info.soaked_ms.is_some_and(|soaked| soaked > 500) || info.feature_level == NEWEST).then_some(info)
    })
    .await;
    assert_eq!(
        (soaking.feature_level, soaking.soak_ms),
        (1, Some(3_600_000)),
        "the soak time has not passed yet"
    );
    let cluster = Cluster::finalizing(3, fast_checks(), 1).await;
    for controller in 0..3 {
        eventually("it is finalized", async || {
            (level(&cluster, controller) == Some(FeatureLevel::SUPPORTED)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_is_not_finalized_automatically_without_a_soak_time() {
    let cluster = Cluster::with(1, fast_checks()).await;
    eventually("the upgrade is possible", async || {
        let info = report(&cluster, 0, false).await;
        (info.blockers.is_empty() && info.soaked_ms.is_some_and(|soaked| soaked > 500)).then_some(())
    })
    .await;
    assert_eq!(level(&cluster, 0), Some(FeatureLevel::ONE));
}

#[tokio::test(flavor = "multi_thread")]
async fn different_state_is_detected_in_the_background() {
    let fast_checks = fast_checks();
    let soak_intervals = SoakIntervals {
        hash_every: Duration::from_millis(500),
        ..fast_checks.soak_intervals
    };
    let (cluster, leader, _) = with_different_state(ControllerParts {
        soak_intervals,
        ..fast_checks
    })
    .await;
    eventually("it is recorded", async || {
        (events(&cluster, leader, "state_differs") == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_controller_at_a_members_address_blocks_an_upgrade() {
    let mut cluster = Cluster::with(3, founded_by_older_build()).await;
    let (leader, wiped) = (cluster.leader().await, cluster.follower().await);
    announced(&cluster, leader).await;
    let id = cluster.controllers[wiped].id().unwrap().get();
    cluster.stop(wiped).await;
    let wipe = || std::fs::remove_dir_all(cluster.data_dir(wiped)).ok();
    eventually("the directory is no longer in use", async || wipe()).await;
    cluster.restart(wiped).await;
    let info = report(&cluster, leader, false).await;
    let blocked: Vec<_> = info
        .blockers
        .iter()
        .map(|blocker| (blocker.reason.as_str(), blocker.controller))
        .collect();
    assert!(blocked.contains(&("down", id)), "{blocked:?}");
}
