//! Controllers that are cut off, stopped and restarted.

use std::backtrace::Backtrace;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pilothouse_controller::routers::SessionTimeouts;
use pilothouse_controller::{ControllerError, ControllerParts};
use pilothouse_domain::membership_change::Step;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_raft::Seams;
use pilothouse_rpc::client::AdminClient;
use pilothouse_rpc::list_codec::Codec;
use pilothouse_tls::Security;
use tokio_util::sync::CancellationToken;

use support::controllers::cluster::{Cluster, PATIENCE, endpoint, eventually};
use support::controllers::router::{Session, hello, register, registration, structured};

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_change_of_an_isolated_leader_reaches_no_router() {
    let cluster = Cluster::of(3).await;
    let leader = &cluster.controllers[cluster.leader().await];
    let id = leader.id().unwrap();
    let (mut session, _) = Session::welcomed(leader.router, hello("edge-1", 1)).await;
    let before = session.adopt().await;

    // The isolated leader still appends a change that would remove a controller's address.
    let node = leader.running().node().clone();
    let applied = node.read(|state| state.membership.clone()).unwrap();
    let mut member = applied.membership.member(id).unwrap().clone();
    member.router = vec!["http://192.0.2.1:9".parse().unwrap()];
    let last_log = leader.last_log().unwrap();
    cluster.network.cut(leader.peer.port());
    let change = tokio::spawn({
        let node = node.clone();
        async move { node.execute_step(&Step::ReplaceMember(member), applied.position).await }
    });
    eventually("the change is in its log", async || {
        (leader.last_log() > Some(last_log)).then_some(())
    })
    .await;

    // The others continue without it, and it comes back.
    let others = || {
        cluster
            .controllers
            .iter()
            .filter(|controller| controller.id() != Some(id))
    };
    let next = eventually("another controller leads", async || {
        others().find(|controller| controller.leads())
    })
    .await;
    register(next.router, registration("edge-2", 1, 1)).await.unwrap();
    cluster.network.heal(leader.peer.port());
    let written = next.last_log();
    eventually("it has caught up", async || {
        let applied = node.status().applied.map(|applied| applied.index);
        (applied >= written).then_some(())
    })
    .await;
    assert!(change.await.unwrap().is_err(), "the change was not committed");

    // The router may have received lists meanwhile, but none with the change.
    let (mut fresh, _) = Session::welcomed(leader.router, hello("edge-3", 1)).await;
    let after = fresh.adopt().await;
    assert_eq!(
        (&after.controllers, after.version),
        (&before.controllers, before.version)
    );
    session
        .say(pilothouse_proto::router::router_message::Kind::Heartbeat(
            Default::default(),
        ))
        .await;
    for _ in 0..3 {
        if let Some(Ok(Kind::Update(update))) = session.next().await {
            assert_eq!(structured(&update).controllers, before.controllers);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_controller_serves_no_session_before_it_caught_up() {
    let mut cluster = Cluster::of(3).await;
    let follower = cluster.follower().await;
    let controller = &cluster.controllers[follower];
    cluster.network.cut(controller.peer.port());
    cluster.restart(follower).await;
    let controller = &cluster.controllers[follower];
    let publisher = controller.running().publisher().clone();
    eventually("it has loaded the list from its disk", async || publisher.newest()).await;
    let refused = Session::open(controller.router, hello("edge-1", 1))
        .await
        .refused()
        .await;
    assert_eq!(refused.reason, "not_ready");
    cluster.network.heal(controller.peer.port());
    cluster.serves(follower).await;
    let (mut session, _) = Session::welcomed(cluster.controllers[follower].router, hello("edge-1", 1)).await;
    session.adopt().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_task_ends_the_controller_and_names_the_task() {
    let codec = Codec::with_encoder(|_, _| panic!("planted"));
    let mut cluster = Cluster::with(
        0,
        ControllerParts {
            codec,
            ..ControllerParts::default()
        },
    )
    .await;
    let controller = cluster.founder_alone().await;
    let ended = tokio::time::timeout(PATIENCE, cluster.take(controller).until(CancellationToken::new())).await;
    let ended = ended.expect("it ends by itself").unwrap_err();
    assert!(
        matches!(
            &ended,
            ControllerError::Panicked {
                task: "list publication"
            }
        ),
        "{ended}"
    );
    assert!(ended.to_string().contains("list publication"));
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_session_ends_the_controller() {
    let planted = Arc::new(AtomicBool::new(false));
    let random: Arc<dyn Fn() -> u32 + Send + Sync> = Arc::new({
        let planted = planted.clone();
        move || {
            // Other tasks draw numbers too.
            if planted.load(Ordering::Relaxed) && Backtrace::force_capture().to_string().contains("routers::session") {
                panic!("planted")
            } else {
                7
            }
        }
    });
    let raft = Seams {
        random,
        ..Seams::default()
    };
    let mut cluster = Cluster::with(
        1,
        ControllerParts {
            raft,
            ..ControllerParts::default()
        },
    )
    .await;
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    session.adopt().await;
    let running = cluster.take(0);
    planted.store(true, Ordering::Relaxed);
    // Each session picks a random moment to leave.
    running
        .publisher()
        .drain(pilothouse_controller::list_publisher::FAREWELL_SPREAD);
    let ended = tokio::time::timeout(PATIENCE, running.until(CancellationToken::new())).await;
    let ended = ended.expect("it ends by itself").unwrap_err();
    assert!(
        matches!(&ended, ControllerError::Panicked { task: "router session" }),
        "{ended}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_follower_does_not_name_its_former_leader() {
    let session_timeouts = SessionTimeouts {
        heartbeat: Duration::from_millis(100),
        ..SessionTimeouts::default()
    };
    let cluster = Cluster::with(
        3,
        ControllerParts {
            session_timeouts,
            ..ControllerParts::default()
        },
    )
    .await;
    let follower = &cluster.controllers[cluster.follower().await];
    let (mut session, welcome) = Session::welcomed(follower.router, hello("edge-1", 1)).await;
    assert_ne!(welcome.leader_hint, 0);
    cluster.network.cut(follower.peer.port());
    let hint = eventually("a heartbeat reports it", async || {
        session.say(Says::Heartbeat(Default::default())).await;
        match session.next().await {
            Some(Ok(Kind::Heartbeat(heartbeat))) => {
                let lost = heartbeat.leader_contact_age_ms > 5_000;
                assert!(
                    heartbeat.leader_contact_age_ms > 4_000 || heartbeat.leader_hint != 0,
                    "{heartbeat:?}"
                );
                lost.then_some(heartbeat.leader_hint)
            }
            _ => None,
        }
    })
    .await;
    assert_eq!(hint, 0);
    let (_fresh, welcome) = Session::welcomed(follower.router, hello("edge-2", 1)).await;
    assert_eq!(welcome.leader_hint, 0);
    // At the last permitted hop, the follower answers from its own state.
    let mut asked = AdminClient::forwarding(&[endpoint(follower.admin)], Security::default()).after_hops(3);
    assert_eq!(asked.status().await.unwrap().leader, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_never_pairs_a_former_leader_with_the_new_term() {
    let cluster = Cluster::of(3).await;
    let place = cluster.leader().await;
    let [leader, successor, mute] = [0, 1, 2].map(|next| &cluster.controllers[(place + next) % 3]);
    // The status waits a second for this member, after a majority has confirmed the leader.
    let hole = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster
        .network
        .redirect(mute.peer.port(), hole.local_addr().unwrap().port());
    cluster.network.cut(mute.peer.port());
    let (node, mut admin) = (leader.running().node(), leader.admin_client().await);
    let term = admin.status().await.unwrap().term;
    let mut status = std::pin::pin!(admin.status());
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut status)
            .await
            .is_err()
    );
    node.transfer_leadership(successor.id().unwrap()).await.unwrap();
    let status = status.await.unwrap();
    assert!(
        status.term == term || status.leader != leader.id().unwrap().get(),
        "{status:?}"
    );
}
