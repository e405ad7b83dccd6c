//! Membership changes that meet another change or a transfer, and members that moved.

use std::time::{Duration, Instant};

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Step;
use pilothouse_raft::ChangeError;

use support::prepared_transfer;
use support::raft::nodes::{Nodes, registrations};

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_step_based_on_an_outdated_membership() {
    let mut nodes = Nodes::found(3).await;
    let newcomer = nodes.newcomer().await;
    let leader = nodes.leader().await;
    let planned_upon = nodes.controllers[leader].applied_membership().unwrap();
    nodes.add(newcomer, 4).await;
    let late = Step::RemoveLearner(ControllerId::new(4).unwrap());
    assert_eq!(
        nodes.controllers[leader].node().execute_step(&late, planned_upon).await,
        Err(ChangeError::Stale)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_member_is_dialed_at_its_new_address() {
    let nodes = Nodes::found(3).await;
    let (leader, moves) = (nodes.leader().await, nodes.followers().await[0]);
    let id = nodes.controllers[moves].id();
    let mut member = nodes.controllers[leader].node().read(|state| {
        let membership = &state.membership.as_ref().unwrap().membership;
        membership.member(id).unwrap().clone()
    });
    // The same node under another name for the same host: only a connection by the new record uses that name.
    let port = nodes.controllers[moves].port();
    member.peer = vec![format!("http://localhost:{port}").parse().unwrap()];
    nodes.step(&Step::ReplaceMember(member)).await;
    nodes.caught_up(moves, leader).await;
    nodes.cut(moves);
    nodes.network.forget_dials();
    nodes.heal(moves);
    nodes.controllers[leader]
        .node()
        .propose(registrations("edge", 1, 0))
        .await
        .unwrap();
    nodes.caught_up(moves, leader).await;
    let hosts = nodes.network.hosts(nodes.controllers[leader].port(), port);
    assert!(
        hosts.iter().any(|host| host == "localhost") && !hosts.iter().any(|host| host == "127.0.0.1"),
        "{hosts:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_waits_for_the_second_entry_of_a_change() {
    let nodes = Nodes::found(3).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (leader, heir) = (&nodes.controllers[leader], nodes.controllers[followers[0]].id());
    nodes.heard_by_the_leader().await;
    let step = Step::SetVoters([leader.id(), heir].into());
    let change = leader.node().execute_step(&step, leader.applied_membership().unwrap());
    let transfer = prepared_transfer(leader.node(), heir).await;
    let began = Instant::now();
    let timed_change = async { (change.await, began.elapsed()) };
    let ((changed, took), transferred) = tokio::join!(biased; timed_change, transfer);
    // A transfer waits only one second, and a change may need longer on a busy machine.
    assert!(changed.is_ok() || took >= Duration::from_secs(1), "{changed:?}");
    assert_eq!(transferred, Ok(()));
}
