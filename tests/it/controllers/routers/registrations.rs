//! Registrations through any controller, with and without faults.

use pilothouse_controller::transport::rate_limits::REGISTRATIONS_PER_ROUTER;
use pilothouse_proto::admin::ListRoutersRequest;
use pilothouse_proto::router::register_response::Effect;
use pilothouse_rpc::status::{reason_of, retry_after_of};
use tonic::Code;

use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::{client, register, registration};

#[tokio::test(flavor = "multi_thread")]
async fn every_controller_accepts_and_shows_registrations() {
    let cluster = Cluster::of(3).await;
    for (n, controller) in cluster.controllers.iter().enumerate() {
        assert_eq!(
            register(controller.router, registration(&format!("edge-{n}"), 1, 1))
                .await
                .unwrap(),
            Effect::New
        );
    }
    for controller in &cluster.controllers {
        let listed = controller
            .admin_client()
            .await
            .list_routers(ListRoutersRequest::default())
            .await
            .unwrap();
        let ids: Vec<_> = listed.routers.iter().map(|router| router.id.as_str()).collect();
        assert_eq!(ids, ["edge-0", "edge-1", "edge-2"]);
        assert!(
            listed
                .routers
                .iter()
                .all(|router| router.registered && router.registered_ms > 0)
        );
        assert!(!listed.more && listed.unreachable.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_identical_registration_writes_no_log_entry() {
    let cluster = Cluster::of(3).await;
    let leader = &cluster.controllers[cluster.leader().await];
    assert_eq!(
        register(leader.router, registration("edge-1", 1, 1)).await.unwrap(),
        Effect::New
    );
    // The controllers announce themselves in the log: wait until the last one has.
    let announced = |state: &pilothouse_domain::state::ClusterState| state.announcements.len();
    let node = leader.running().node();
    eventually("all controllers are announced", async || {
        (node.read(announced) == 3).then_some(())
    })
    .await;

    let applied = || node.read(|state| state.applied.unwrap());
    let before = applied();
    for controller in cluster.controllers.iter().cycle().take(9) {
        assert_eq!(
            register(controller.router, registration("edge-1", 1, 1)).await.unwrap(),
            Effect::Unchanged
        );
    }
    assert_eq!(applied(), before, "identical registrations wrote log entries");
    assert_eq!(
        register(leader.router, registration("edge-1", 1, 2)).await.unwrap(),
        Effect::Updated
    );
    assert!(applied().index > before.index);
}

/// On the leader they share log entries, and on a follower also the calls to the leader.
#[tokio::test(flavor = "multi_thread")]
async fn registrations_at_the_same_time_share_log_entries_but_not_outcomes() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    register(cluster.controllers[leader].router, registration("known", 1, 5))
        .await
        .unwrap();
    for through in [leader, cluster.follower().await] {
        let before = cluster.controllers[leader].last_log().unwrap();
        let mut joined = tokio::task::JoinSet::new();
        let channel = client(cluster.controllers[through].router).await;
        for n in 0..100 {
            let mut channel = channel.clone();
            let request = match n {
                50 => registration("known", 1, 4),
                _ => registration(&format!("edge-{through}-{n}"), 1, 1),
            };
            joined.spawn(async move { (n, channel.register(request).await) });
        }
        while let Some(answer) = joined.join_next().await {
            match answer.unwrap() {
                (50, refused) => assert_eq!(reason_of(&refused.unwrap_err()), Some("stale_registration")),
                (_, registered) => assert_eq!(registered.unwrap().into_inner().effect(), Effect::New),
            }
        }
        let entries = cluster.controllers[leader].last_log().unwrap() - before;
        assert!(
            entries < 60,
            "{entries} entries for 100 registrations through controller {through}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registration_during_an_election_waits_for_the_next_leader() {
    let cluster = Cluster::of(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.network.cut(cluster.controllers[leader].peer.port());
    let effect = register(cluster.controllers[follower].router, registration("edge-1", 1, 1))
        .await
        .unwrap();
    assert!(matches!(effect, Effect::New | Effect::Unchanged), "{effect:?}");
    assert_ne!(
        cluster
            .controllers
            .iter()
            .enumerate()
            .filter(|(n, s)| *n != leader && s.leads())
            .count(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registration_whose_reply_was_lost_can_be_repeated() {
    let cluster = Cluster::of(3).await;
    let follower = &cluster.controllers[cluster.follower().await];
    // Twice as many registrations as one router may send in a burst.
    for sequence in 1..=u64::from(REGISTRATIONS_PER_ROUTER.burst / 2) {
        let mut channel = client(follower.router).await;
        // The router disconnects before the answer arrives, so it is unknown whether the entry was written.
        let mut lost = std::pin::pin!(channel.register(registration("edge-1", 1, sequence)));
        tokio::select! {
            biased;
            _ = &mut lost => {}
            () = tokio::task::yield_now() => {}
        }
        let effect = register(follower.router, registration("edge-1", 1, sequence))
            .await
            .unwrap();
        assert_ne!(effect, Effect::Unspecified);
    }
    let listed = follower
        .admin_client()
        .await
        .list_routers(ListRoutersRequest::default())
        .await
        .unwrap();
    assert_eq!(listed.routers.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_older_registration_is_refused_on_every_controller() {
    let cluster = Cluster::of(3).await;
    let controller = &cluster.controllers[0];
    register(controller.router, registration("edge-1", 1, 5)).await.unwrap();
    register(controller.router, registration("edge-1", 2, 1)).await.unwrap();
    register(controller.router, registration("edge-1", 2, 3)).await.unwrap();
    for controller in &cluster.controllers {
        for older in [registration("edge-1", 2, 2), registration("edge-1", 1, 9)] {
            let refused = register(controller.router, older).await.unwrap_err();
            assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
            assert_eq!(reason_of(&refused), Some("stale_registration"));
        }
        let mut other = registration("edge-1", 2, 3);
        other.labels.clear();
        let refused = register(controller.router, other).await.unwrap_err();
        assert_eq!(reason_of(&refused), Some("registration_conflict"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_registrations_with_a_clear_status() {
    let cluster = Cluster::of(1).await;
    let controller = &cluster.controllers[0];
    for (router, says) in [
        ("", "router id is empty"),
        (&*"x".repeat(10_240), "10240 bytes"),
        ("a b", "' '"),
    ] {
        let refused = register(controller.router, registration(router, 1, 1))
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(says), "{refused}");
    }
    let mut heavy = registration("edge-1", 1, 1);
    heavy.labels = [("k".to_owned(), "v".repeat(5_000))].into();
    let refused = register(controller.router, heavy).await.unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::InvalidArgument, Some("over_limit"))
    );
    assert_eq!(
        register(controller.router, registration("edge-1", 1, 1)).await.unwrap(),
        Effect::New
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limits_a_router_that_registers_too_often() {
    let cluster = Cluster::of(3).await;
    let (controller, other) = (&cluster.controllers[0], &cluster.controllers[1]);
    register(controller.router, registration("edge-1", 1, 1)).await.unwrap();
    let refused = eventually("it is limited", async || {
        // In bursts, because the pauses of this wait would keep it below the rate.
        let burst = (0..10).map(|_| register(controller.router, registration("edge-1", 1, 1)));
        futures::future::try_join_all(burst).await.err()
    })
    .await;
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::ResourceExhausted, Some("too_fast")),
        "{refused}"
    );
    let retry_after = retry_after_of(&refused).unwrap();
    assert!(retry_after.as_millis() > 0, "{refused}");
    assert!(
        retry_after.as_millis() <= REGISTRATIONS_PER_ROUTER.every_ms.into(),
        "{refused}"
    );
    register(controller.router, registration("edge-2", 1, 1))
        .await
        .expect("another router");
    register(other.router, registration("edge-1", 1, 1))
        .await
        .expect("another controller");
    eventually("it is accepted after a while", async || {
        register(controller.router, registration("edge-1", 1, 1)).await.ok()
    })
    .await;
}
