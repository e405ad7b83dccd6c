//! Rejected routers keep their list and retry, no more often than the controller allows.

use std::time::Duration;

use pilothouse_proto::router::Goodbye;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_rpc::status::{refusal, temporary_refusal};
use tonic::Code;

use super::scripted::{CLUSTER, Controller, Manner, offer};
use super::{agent, becomes, holds, open};

#[tokio::test]
async fn rate_limited_router_waits_for_the_requested_time() {
    let directory = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    let pause = Duration::from_millis(700);
    controller.refuses_a_registration(temporary_refusal("too_fast", "too often", 700));
    let router = agent(directory.path(), &[&controller.endpoint], 1).await;
    becomes(&router, "it registers after the pause", |status| status.registered).await;
    let at = controller.registered_at();
    assert_eq!(at.len(), 2);
    assert!(at[1] - at[0] >= pause, "{:?}", at[1] - at[0]);
    router.stop().await;
}

#[tokio::test]
async fn banned_router_keeps_its_list_and_retries() {
    let directory = tempfile::tempdir().unwrap();
    let (one, two) = (
        Controller::start(1, Manner::Proper).await,
        Controller::start(2, Manner::Proper).await,
    );
    let list = offer(1, CLUSTER, 5, &[(1, &one.endpoint), (2, &two.endpoint)]);
    one.offers(list.clone());
    two.offers(list);
    for _ in 0..3 {
        one.refuses_a_registration(refusal(
            Code::PermissionDenied,
            "banned",
            "this router is banned",
            "ask",
        ));
    }
    let router = agent(directory.path(), &[&one.endpoint, &two.endpoint], 2).await;
    becomes(&router, "on both", |status| {
        open(status).len() == 2 && holds(status, "1.5")
    })
    .await;

    let dials = one.dials();
    let goodbye = Goodbye {
        reason: "banned".into(),
        hint: "ask".into(),
        retry_after_ms: 50,
        move_to: 0,
    };
    one.says_once(Kind::Goodbye(goodbye));
    one.closes();
    becomes(
        &router,
        "connected to the other one, and again to the first",
        |status| open(status).len() == 2 && one.dials() > dials && holds(status, "1.5") && status.registered,
    )
    .await;
    router.stop().await;
}

#[tokio::test]
async fn keeps_its_session_when_another_controller_is_incompatible() {
    let directory = tempfile::tempdir().unwrap();
    let (one, foreign) = (
        Controller::start(1, Manner::Proper).await,
        Controller::start(2, Manner::Foreign).await,
    );
    one.offers(offer(1, CLUSTER, 5, &[(1, &one.endpoint), (2, &foreign.endpoint)]));
    let router = agent(directory.path(), &[&foreign.endpoint, &one.endpoint], 2).await;
    becomes(
        &router,
        "connected to one, rejected repeatedly by the other",
        |status| foreign.dials() > 3 && open(status) == [1] && holds(status, "1.5") && status.registered,
    )
    .await;
    one.offers(offer(2, CLUSTER, 6, &[(1, &one.endpoint)]));
    becomes(&router, "it still follows the list", |status| {
        holds(status, "1.6") && open(status) == [1]
    })
    .await;
    router.stop().await;
}
