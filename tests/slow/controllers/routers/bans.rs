//! Banned routers: every controller closes their sessions and rejects them, and a lifted ban leaves nothing behind.

use std::time::Duration;

use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::ListRoutersRequest;
use pilothouse_proto::router::WatchRequest;
use pilothouse_proto::router::register_response::Effect;
use pilothouse_router::{Agent, AgentParts, Timing};
use pilothouse_rpc::status::reason_of;
use tonic::Code;

use support::controllers::cluster::{Cluster, Controller, eventually};
use support::controllers::router::{Session, client, hello, register, registration};

#[tokio::test(flavor = "multi_thread")]
async fn ban_ends_all_sessions_of_a_router_until_it_is_lifted() {
    let cluster = Cluster::of(3).await;
    let edge = RouterId::new("edge-1").unwrap();
    register(cluster.controllers[0].router, registration("edge-1", 1, 1))
        .await
        .unwrap();
    let (mut banned, mut others) = (Vec::new(), Vec::new());
    for (n, controller) in cluster.controllers.iter().enumerate() {
        let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
        session.adopt().await;
        banned.push(session);
        let (other, _) = Session::welcomed(controller.router, hello(&format!("other-{n}"), 1)).await;
        others.push(other);
    }

    let watch = WatchRequest {
        router_id: "edge-1".into(),
        protocol_min: 2,
        protocol_max: 2,
    };
    let mut watched = client(cluster.controllers[0].router)
        .await
        .watch(watch.clone())
        .await
        .unwrap()
        .into_inner();
    assert!(watched.message().await.unwrap().is_some());

    let mut operator = cluster.controllers[cluster.follower().await].admin_client().await;
    assert!(operator.ban(&edge).await.unwrap(), "the router was registered");
    for mut session in banned {
        let goodbye = session.goodbye().await;
        assert_eq!(goodbye.reason, "banned");
        assert!(
            goodbye.hint.contains("pilothouse routers unban") && goodbye.retry_after_ms > 0,
            "{goodbye:?}"
        );
    }
    assert_eq!(reason_of(&watched.message().await.unwrap_err()), Some("banned"));
    assert!(!operator.ban(&edge).await.unwrap(), "a repeated ban changes nothing");

    for controller in &cluster.controllers {
        rejects_and_shows_the_banned_router(controller, &watch).await;
    }
    for session in &mut others {
        session.adopt().await;
    }

    assert!(operator.allow(&edge).await.unwrap());
    assert!(!operator.allow(&edge).await.unwrap());
    for (n, controller) in (1..).zip(&cluster.controllers) {
        let lifted = || controller.running().node().read(|state| !state.banned.contains(&edge));
        eventually("the ban is lifted here too", async || lifted().then_some(())).await;
        let expected = if n == 1 { Effect::New } else { Effect::Updated };
        assert_eq!(
            register(controller.router, registration("edge-1", 2, n)).await.unwrap(),
            expected
        );
        let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", 2)).await;
        session.adopt().await;
    }
}

async fn rejects_and_shows_the_banned_router(controller: &Controller, watch: &WatchRequest) {
    let refused = register(controller.router, registration("edge-1", 2, 1))
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::PermissionDenied, Some("banned")),
        "{refused}"
    );
    assert!(refused.message().contains("pilothouse routers unban"), "{refused}");
    let refused = Session::open(controller.router, hello("edge-1", 2))
        .await
        .refused()
        .await;
    assert_eq!(refused.reason, "banned");
    let refused = client(controller.router).await.watch(watch.clone()).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some("banned"));
    let listed = controller
        .admin_client()
        .await
        .list_routers(ListRoutersRequest::default())
        .await
        .unwrap()
        .routers;
    let shown = listed.iter().find(|router| router.id == "edge-1").unwrap();
    assert!(
        shown.banned && !shown.registered && shown.controllers.is_empty(),
        "{shown:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_survives_a_restart_and_covers_unregistered_routers() {
    let mut cluster = Cluster::of(1).await;
    let edge = RouterId::new("edge-1").unwrap();
    let mut operator = cluster.controllers[0].admin_client().await;
    assert!(
        !operator.ban(&edge).await.unwrap(),
        "an unregistered router can be banned"
    );
    cluster.restart(0).await;
    cluster.serves(0).await;
    let refused = Session::open(cluster.controllers[0].router, hello("edge-1", 1))
        .await
        .refused()
        .await;
    assert_eq!(refused.reason, "banned");
    let only = ListRoutersRequest {
        only: "edge-1".into(),
        ..Default::default()
    };
    let mut operator = cluster.controllers[0].admin_client().await;
    assert!(operator.list_routers(only).await.unwrap().routers[0].banned);
}

#[tokio::test(flavor = "multi_thread")]
async fn banned_router_keeps_its_list_and_reconnects_after_the_ban() {
    let cluster = Cluster::of(3).await;
    let directory = tempfile::tempdir().unwrap();
    let file = cluster.router_file("edge-1", &directory, 0..3);
    let timing = Timing {
        retry_after_max: Duration::from_millis(300),
        ..Timing::DEFAULT
    };
    let parts = AgentParts {
        timing,
        ..AgentParts::default()
    };
    let router = Agent::start(file.validate().unwrap(), parts).await.unwrap();
    let status = router.status();
    eventually("it has its sessions", async || {
        (status.borrow().sessions.len() == 2).then_some(())
    })
    .await;
    let live = || {
        cluster
            .controllers
            .iter()
            .map(|controller| controller.running().publisher().session_count())
            .sum::<usize>()
    };
    eventually("on two controllers", async || {
        (live() == 2 && status.borrow().registered).then_some(())
    })
    .await;
    let held = || status.borrow().held.as_ref().map(|held| held.version_text.clone());
    let before = eventually("it holds a list", async || held()).await;

    let edge = RouterId::new("edge-1").unwrap();
    let mut operator = cluster.controllers[0].admin_client().await;
    assert!(operator.ban(&edge).await.unwrap());
    eventually("no session is left", async || (live() == 0).then_some(())).await;
    assert_eq!(held(), Some(before), "it keeps its list");
    let says_registered = async |expected| (status.borrow().registered == expected).then_some(());
    eventually("its status shows the loss of its record", || says_registered(false)).await;
    assert!(operator.allow(&edge).await.unwrap());
    eventually("it is back", async || (live() == 2).then_some(())).await;
    let registered = || {
        cluster.controllers[0]
            .running()
            .node()
            .read(|state| state.routers.contains(&edge))
    };
    eventually("and registered", async || registered().then_some(())).await;
    eventually("as its status says", || says_registered(true)).await;
    router.stop().await;
}
