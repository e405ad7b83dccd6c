//! A router that a twin has superseded gets its id back, but only after that twin has gone.

use std::time::{Duration, Instant};

use pilothouse_controller::ControllerParts;
use pilothouse_controller::routers::SessionTimeouts;
use pilothouse_proto::router::RouterHeartbeat;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_rpc::status::reason_of;

use support::controllers::cluster::{Cluster, Controller, eventually};
use support::controllers::router::{Session, hello, register, registration};

/// Much longer than the pause between two heartbeats of the twin, even on a busy machine.
const TWIN_GONE: Duration = Duration::from_secs(4);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// Opens a session of one start. Returns it unless it is told at once that it is superseded.
async fn try_session(controller: &Controller, boot: u8) -> Option<Session> {
    let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", boot)).await;
    loop {
        match session.next().await.unwrap().unwrap() {
            Kind::Goodbye(goodbye) => {
                assert_eq!(goodbye.reason, "superseded");
                return None;
            }
            Kind::Heartbeat(_) => return Some(session),
            _ => {}
        }
    }
}

async fn refusal_of_the_original(controller: &Controller) -> String {
    let refused = register(controller.router, registration("edge-1", 1, 1))
        .await
        .unwrap_err();
    reason_of(&refused).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn superseded_router_returns_only_after_its_twin_has_gone() {
    let session_timeouts = SessionTimeouts {
        twin_gone: TWIN_GONE,
        ..SessionTimeouts::default()
    };
    let parts = ControllerParts {
        session_timeouts,
        ..ControllerParts::default()
    };
    let cluster = Cluster::with(2, parts).await;
    let [first, second] = [&cluster.controllers[0], &cluster.controllers[1]];
    let mut attempts = tokio::time::interval(ATTEMPT_INTERVAL);
    // A controller that has just started admits no superseded router anyway.
    tokio::time::sleep(TWIN_GONE).await;
    register(first.router, registration("edge-1", 1, 1)).await.unwrap();
    register(second.router, registration("edge-1", 2, 2)).await.unwrap();
    eventually("the first controller knows the later start", async || {
        let node = first.running().node();
        node.read(|state| state.routers.get("edge-1")?.history.superseded_boots.pop())
    })
    .await;
    // As in an upgrade, the later start has registered and has no session yet.
    assert!(try_session(first, 1).await.is_none());

    let mut twin = try_session(second, 2).await.unwrap();
    let began = Instant::now();
    attempts.reset();
    while began.elapsed() < TWIN_GONE + 2 * ATTEMPT_INTERVAL {
        twin.say(Says::Heartbeat(RouterHeartbeat::default())).await;
        assert!(try_session(first, 1).await.is_none(), "the twin is alive");
        // With `stale_registration`, the router would draw a new boot id, and take the id.
        assert_eq!(refusal_of_the_original(first).await, "superseded");
        attempts.tick().await;
    }

    // The twin's session stays open, as it does after a loss of power.
    let mut original = eventually("it is readmitted", async || {
        tokio::time::sleep(ATTEMPT_INTERVAL).await;
        try_session(first, 1).await
    })
    .await;
    assert_eq!(refusal_of_the_original(first).await, "stale_registration");
    register(first.router, registration("edge-1", 3, 1)).await.unwrap();
    assert_eq!(original.goodbye().await.reason, "draining");
    assert_eq!(twin.goodbye().await.reason, "superseded");
    assert!(try_session(first, 3).await.is_some());
}
