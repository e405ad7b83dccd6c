//! Membership changes whose leader or majority is lost before they complete.

use std::collections::BTreeSet;
use std::time::Duration;

use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Step;
use pilothouse_raft::{ChangeError, Node};

use support::raft::nodes::Nodes;
use support::{SOON, eventually, expect};

fn ids(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<ControllerId> {
    numbers
        .into_iter()
        .map(|number| ControllerId::new(number).unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_completes_an_unfinished_joint_change() {
    let mut nodes = Nodes::found(3).await;
    let newcomer = nodes.newcomer().await;
    nodes.add(newcomer, 4).await;
    let leader = nodes.leader().await;
    let followers: Vec<_> = (0..3).filter(|place| *place != leader).collect();
    let (heir, late) = (followers[0], followers[1]);

    // The joint entry reaches one follower: a majority of the old voters, but not of the new ones. It is not
    // committed.
    nodes.cut(late);
    nodes.cut(newcomer);
    let (node, last) = (
        nodes.controllers[leader].node().clone(),
        nodes.controllers[leader].applied_membership().unwrap(),
    );
    // The published status may be older than the applied state.
    let applied = node.read(|state| state.applied.map(|applied| applied.index));
    let log = nodes.controllers[leader].status().last_log.max(applied);
    let change = tokio::spawn(async move { node.execute_step(&Step::SetVoters(ids(1..=4)), last).await });
    eventually("the heir has the joint entry", SOON, async || {
        let heir = nodes.controllers[heir].status();
        expect(heir.last_log > log, || format!("{heir:?}"))
    })
    .await;
    nodes.cut(leader);
    nodes.heal(late);
    nodes.heal(newcomer);

    let next = nodes.leader_except(&[leader]).await;
    assert_eq!(next, heir, "no other node has the entry");
    for place in [heir, late, newcomer] {
        eventually("the change is finished", SOON, async || {
            let membership = nodes.controllers[place]
                .node()
                .read(|state| state.membership.clone())
                .unwrap()
                .membership;
            expect(membership.voter_sets() == [ids(1..=4)], || format!("{membership:?}"))
        })
        .await;
        let lists = nodes.controllers[place].node().lists();
        let list = lists.borrow().clone();
        assert!(
            matches!(&*list, ListState::Known(list) if list.controllers().len() == 4),
            "{list:?}"
        );
    }
    assert!(
        change.await.unwrap().is_err(),
        "the isolated leader cannot know the outcome"
    );
    nodes.heal(leader);
    nodes.caught_up(leader, next).await;
}

/// Two voters with a short lease, and the places of the leader and the follower. The follower cannot ask for a vote,
/// which a leader without a lease would grant.
async fn pair_without_elections(voters: usize) -> (Nodes, usize, usize) {
    let nodes = Nodes::tuned(voters, |settings| {
        (settings.election_min_ms, settings.election_max_ms) = (900, 1_000)
    })
    .await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    for other in (0..voters).filter(|place| ![leader, follower].contains(place)) {
        nodes.cut(other);
    }
    let port = |place: usize| nodes.controllers[place].port();
    nodes.network.one_way(port(leader), port(follower));
    (nodes, leader, follower)
}

async fn lease_ends(node: &Node) {
    eventually("the lease has ended", SOON, async || {
        let age = node.status().leader_contact_age();
        // That of openraft, which is longer than the configured one.
        expect(age > Some(Duration::from_millis(4_100)), || format!("{age:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_waits_a_moment_for_a_silent_majority() {
    let (nodes, leader, follower) = pair_without_elections(2).await;
    let (id, controller) = (nodes.controllers[leader].id(), &nodes.controllers[leader]);
    let (node, last) = (controller.node(), controller.applied_membership().unwrap());
    let member = node.read(|state| state.membership.as_ref()?.membership.member(id).cloned());
    let step = Step::ReplaceMember(member.unwrap());
    nodes.cut(follower);
    lease_ends(node).await;
    assert_eq!(node.execute_step(&step, last).await, Err(ChangeError::NoQuorum));

    let mut change = node.execute_step(&step, last);
    let early = tokio::time::timeout(Duration::from_millis(100), &mut change).await;
    assert!(early.is_err(), "it did not wait: {early:?}");
    nodes.heal(follower);
    assert!(change.await.unwrap() > last);
}

#[tokio::test(flavor = "multi_thread")]
async fn joint_change_is_finished_if_the_lease_ends_between_its_entries() {
    // From two voters to one, openraft needs no joint entry.
    let (nodes, leader, place) = pair_without_elections(3).await;
    let (leader, follower) = (&nodes.controllers[leader], &nodes.controllers[place]);
    let (node, last) = (leader.node(), leader.applied_membership().unwrap());
    let voters = BTreeSet::from([leader.id()]);
    let step = Step::SetVoters(voters.clone());
    node.read_barrier(SOON).await.unwrap();
    // The leader's disk is the late one. A late answer of the follower would commit the entry, but also renew the lease.
    leader.disk.hang();
    let syncs_late = async {
        eventually("only the leader's disk lacks the joint entry", SOON, async || {
            let is_written = node.sync_times().is_hung();
            let status = node.status();
            let is_uncommitted = status.last_log > status.committed.map(|entry| entry.index);
            let is_copied = status.lag_entries(follower.id()) == Some(0);
            expect(is_written && is_uncommitted && is_copied, || format!("{status:?}"))
        })
        .await;
        nodes.cut(place);
        lease_ends(node).await;
        leader.disk.release();
        eventually("the joint entry is committed", SOON, async || {
            let applied = leader.applied_membership();
            expect(applied > Some(last), || format!("{applied:?}"))
        })
        .await;
        nodes.heal(place);
    };
    let position = tokio::join!(node.execute_step(&step, last), syncs_late).0.unwrap();
    let applied = node.read(|state| state.membership.clone()).unwrap();
    assert_eq!(
        (applied.position, applied.membership.voter_sets()),
        (position, &[voters][..])
    );
}
