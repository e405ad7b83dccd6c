//! With the default timeouts, writes go on during a lasting fault as long as a majority can talk.

use std::time::Duration;

use support::network::Distance;
use support::raft::nodes::{Nodes, brisk, registrations};
use support::{SOON, eventually, expect};

/// Waits until a node other than these has written an entry.
async fn writes_without(nodes: &Nodes, others: &[usize]) {
    eventually("a leader writes", SOON, async || {
        let leader = &nodes.controllers[nodes.leader_except(others).await];
        leader.node().propose(registrations("edge", 1, 0)).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_and_writes_over_links_that_are_slower_than_its_heartbeat() {
    let nodes = Nodes::apart(3, Distance::of(300), brisk).await;
    writes_without(&nodes, &[]).await;
    // Answers to new entries and to their commit confirm reads too.
    eventually("answers to heartbeats count", SOON, async || {
        let leader = &nodes.controllers[nodes.leader().await];
        let last_log = leader.status().last_log;
        for _ in 0..3 {
            leader.node().read_barrier(SOON).await.map_err(|why| why.to_string())?;
        }
        expect(leader.status().last_log == last_log, || "the log has grown".to_owned())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_with_slow_disks_elect_a_leader() {
    let nodes = Nodes::tuned(3, brisk).await;
    let lost = nodes.leader().await;
    for controller in &nodes.controllers {
        controller.disk.slow_down(Duration::from_millis(700));
    }
    nodes.cut(lost);
    writes_without(&nodes, &[lost]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_waits_for_slow_disks() {
    let nodes = Nodes::found(3).await;
    for controller in &nodes.controllers {
        controller.disk.slow_down(Duration::from_millis(1_200));
    }
    let (leader, heir) = (nodes.leader().await, nodes.followers().await[0]);
    let node = nodes.controllers[leader].node();
    while node.sync_times().median < Some(Duration::from_secs(1)) {
        writes_without(&nodes, &[]).await;
    }
    node.transfer_leadership(nodes.controllers[heir].id()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_slow_disk_hands_over() {
    let nodes = Nodes::found(3).await;
    let slow = nodes.leader().await;
    nodes.controllers[slow].disk.slow_down(Duration::from_secs(3));
    // If a busy machine delays the commit of one entry too, that entry shows no difference between the disks.
    eventually("it hands over", SOON, async || {
        writes_without(&nodes, &[]).await;
        expect(!nodes.controllers[slow].status().leads(), String::new)
    })
    .await;
    writes_without(&nodes, &[slow]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_knows_its_successor_without_its_disk() {
    let nodes = Nodes::found(3).await;
    let (old, heir) = (nodes.leader().await, nodes.followers().await[0]);
    let (old, heir) = (&nodes.controllers[old], &nodes.controllers[heir]);
    old.disk.hang();
    old.node().transfer_leadership(heir.id()).await.unwrap();
    assert_eq!((old.status().leads(), old.status().leader), (false, Some(heir.id())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_fails_is_taken_back() {
    let nodes = Nodes::tuned(2, brisk).await;
    let (leader, heir) = (nodes.leader().await, nodes.followers().await[0]);
    let port = |place: usize| nodes.controllers[place].port();
    // The heir cannot ask for votes.
    nodes.network.one_way(port(leader), port(heir));
    let (node, heir) = (nodes.controllers[leader].node(), nodes.controllers[heir].id());
    writes_without(&nodes, &[]).await;
    node.transfer_leadership(heir).await.unwrap_err();
    writes_without(&nodes, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_falls_silent_even_without_a_successor() {
    let nodes = Nodes::tuned(5, brisk).await;
    writes_without(&nodes, &[]).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (node, bridge) = (nodes.controllers[leader].node(), &nodes.controllers[followers[0]]);
    let term = node.status().term;
    nodes.network.one_way(nodes.controllers[leader].port(), bridge.port());
    followers[1..].iter().for_each(|place| nodes.cut(*place));
    eventually("it steps down", SOON, async || {
        let status = node.status();
        expect(status.term > term && !status.leads(), || format!("{status:?}"))
    })
    .await;
}
