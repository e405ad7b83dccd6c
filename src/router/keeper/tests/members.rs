//! Which controllers count as responding members, and what their response confirms.

use super::*;
use crate::candidates::{Candidate, Tier};
use crate::session_registry::{ControllerIdentity, Reservation};

#[tokio::test]
async fn reserve_is_kept_until_a_member_of_the_newest_list_responds() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    offered(&mut kept, update(&list_of(CLUSTER, 9, &[1, 3, 4, 8]))).await;
    let reserved: Vec<_> = kept
        .keeper
        .state
        .reserve
        .iter()
        .map(|reserved| reserved.id.get())
        .collect();
    assert_eq!(
        reserved,
        [1, 2, 3],
        "the newest list retires 2 but is not confirmed yet"
    );
    kept.keeper
        .handle(Request::Heard(SessionPeer {
            endpoint: "http://192.0.2.77:7002".parse().unwrap(),
            ..from(8)
        }))
        .await;
    assert_eq!(kept.keeper.state.reserve.len(), 3, "not at its listed address");
    kept.keeper.handle(Request::Heard(from(1))).await;
    assert_eq!(
        kept.keeper.state.reserve.len(),
        3,
        "the sender cannot confirm its own list"
    );
    assert!(!kept.keeper.state.known().is_shunned(id(2)));
    kept.keeper.handle(Request::Heard(from(8))).await;
    assert!(kept.keeper.state.reserve.is_empty());
    assert!(
        kept.keeper.state.known().is_shunned(id(2)),
        "another member confirmed the list"
    );
}

#[tokio::test]
async fn resolves_fallback_conditions_once_the_newest_list_is_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(lasting(&first), [Kind::RunningOnSeeds]);
    assert_eq!(
        first.telemetry.events.kept()[0].event.severity(),
        Severity::Info,
        "normal at the first start"
    );
    offered(&mut first, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    assert_eq!(lasting(&first), [], "a list was adopted");
    let newest = list_of(CLUSTER, 9, &[1, 2, 3]);
    offered(&mut first, update(&newest)).await;
    drop(first);

    std::fs::write(dir.path().join("list.current"), b"junk").unwrap();
    let mut second = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(lasting(&second), [Kind::FellBack]);
    second.keeper.handle(Request::Heard(from(1))).await;
    assert_eq!(
        lasting(&second),
        [Kind::FellBack],
        "a member responds, but the newest list is still missing"
    );
    offered(&mut second, update(&newest)).await;
    assert_eq!(lasting(&second), [], "the newest list is held again");

    let fall_back = |kept: &Fixture| {
        kept.telemetry.events.raise(Event::FellBack {
            to: "reserve",
            message: "no response".into(),
        });
    };
    fall_back(&second);
    let stranger = SessionPeer {
        cluster: Some(ClusterId::from_u128(CLUSTER + 1)),
        ..from(1)
    };
    second.keeper.handle(Request::Heard(stranger)).await;
    second.keeper.handle(Request::Heard(from(8))).await;
    second.keeper.judge(update(&newest), from(8)).await;
    assert_eq!(
        lasting(&second),
        [Kind::FellBack],
        "unlisted controllers confirm nothing"
    );
    second.keeper.handle(Request::Heard(from(1))).await;
    assert_eq!(lasting(&second), [], "a member responds");
    fall_back(&second);
    offered(&mut second, update(&newest)).await;
    assert_eq!(lasting(&second), [], "a member offers what is held");
}

#[tokio::test]
async fn controller_of_another_cluster_is_not_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    offered(&mut kept, update(&list_of(CLUSTER, 9, &[1, 3, 8]))).await;
    let foreign = SessionPeer {
        cluster: Some(ClusterId::from_u128(CLUSTER + 1)),
        ..from(8)
    };
    kept.keeper.handle(Request::Heard(foreign.clone())).await;
    assert!(
        !kept.keeper.state.reserve.is_empty(),
        "it does not confirm the newest list"
    );

    let reservation = claimed(&kept, 1, Tier::Seeds);
    reservation.answered(ControllerIdentity {
        id: Some(id(1)),
        cluster: foreign.cluster,
        foreign: true,
    });
    let next = update(&list_of(CLUSTER, 12, &[1, 3, 9]));
    let answer = kept.keeper.judge(next.clone(), from(9)).await;
    assert!(matches!(answer, Answer::Ack { .. }), "no member responds: {answer:?}");

    let member = claimed(&kept, 3, Tier::Held);
    let cluster = Some(ClusterId::from_u128(CLUSTER));
    member.answered(ControllerIdentity {
        id: Some(id(3)),
        cluster,
        foreign: false,
    });
    let answer = kept
        .keeper
        .judge(update(&list_of(CLUSTER, 13, &[1, 3, 9])), SessionPeer { ..foreign })
        .await;
    assert!(
        matches!(&answer, Answer::Nack { refusal, .. } if refusal.code() == "outsider"),
        "{answer:?}"
    );
}

fn claimed(kept: &Fixture, controller: u64, tier: Tier) -> Reservation {
    let endpoint = from(controller).endpoint;
    kept.keeper
        .registry
        .reserve(&Candidate {
            endpoint,
            controller: Some(id(controller)),
            tier,
        })
        .unwrap()
}

#[tokio::test]
async fn member_being_dialled_counts_as_responding_until_a_dial_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut kept, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    let next = update(&list_of(CLUSTER, 9, &[1, 2, 3]));
    let dialing = claimed(&kept, 1, Tier::Held);
    let answer = kept.keeper.judge(next.clone(), from(9)).await;
    assert!(
        matches!(&answer, Answer::Nack { refusal, .. } if refusal.code() == "outsider"),
        "{answer:?}"
    );
    kept.keeper.registry.mark_unreachable(dialing.endpoint());
    drop(dialing);
    let _again = claimed(&kept, 1, Tier::Held);
    let answer = kept.keeper.judge(next, from(9)).await;
    assert!(
        matches!(answer, Answer::Ack { .. }),
        "a dead list must not block others: {answer:?}"
    );
}

#[tokio::test]
async fn member_of_the_previous_list_does_not_clear_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = kept(dir.path(), Arc::new(HostDisk));
    offered(&mut first, update(&list_of(CLUSTER, 5, &[1, 2, 3]))).await;
    offered(&mut first, update(&list_of(CLUSTER, 9, &[1, 2, 3, 4]))).await;
    drop(first);
    std::fs::write(dir.path().join("list.current"), b"").unwrap();
    let mut second = kept(dir.path(), Arc::new(HostDisk));
    assert_eq!(second.keeper.state.source, Source::Previous);
    assert!(!second.keeper.state.reserve.is_empty());
    second.keeper.handle(Request::Heard(from(1))).await;
    assert!(
        !second.keeper.state.reserve.is_empty(),
        "the newest list is not confirmed"
    );
}
