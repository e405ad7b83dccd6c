//! Leaders whose disk hangs.

use std::time::Duration;

use pilothouse_raft::{ProposeError, RAFT_STOP_MS_MAX};

use support::raft::nodes::{Nodes, registrations, without_elections};
use support::{SOON, eventually, expect};

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_hanging_disk_hands_over_leadership() {
    let nodes = Nodes::tuned(3, without_elections).await;
    let leader = nodes.leader().await;
    nodes.controllers[leader]
        .node()
        .propose(registrations("before", 1, 0))
        .await
        .unwrap();
    nodes.controllers[leader].disk.hang();
    // The other nodes' disks are enough for this write.
    let write = nodes.controllers[leader]
        .node()
        .propose(registrations("meanwhile", 1, 0));
    tokio::time::timeout(SOON, write)
        .await
        .expect("it does not wait for the leader's disk")
        .unwrap();
    let next = nodes.leader_except(&[leader]).await;
    let write = nodes.controllers[next].node().propose(registrations("after", 1, 0));
    write.await.unwrap();
    assert_eq!(
        nodes.controllers[next].node().read(|state| state.routers.len()),
        3,
        "nothing is lost"
    );
    nodes.controllers[leader].disk.release();
    nodes.caught_up(leader, next).await;
    let healed = async || {
        expect(!nodes.controllers[leader].node().sync_times().is_hung(), || {
            "it hangs".to_owned()
        })
    };
    eventually("its disk works again", SOON, healed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_that_outlasts_its_deadline_causes_no_panic() {
    let nodes = Nodes::found(3).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (slow, heir) = (&nodes.controllers[followers[0]], &nodes.controllers[followers[1]]);
    // Raft's core waits for the disk when it saves a vote.
    slow.disk.hang();
    nodes.controllers[leader]
        .node()
        .transfer_leadership(heir.id())
        .await
        .unwrap();
    let waits = async || expect(slow.node().sync_times().is_hung(), || "its disk is idle".to_owned());
    eventually("it saves a vote", SOON, waits).await;
    let mut stopping = Box::pin(slow.node().shutdown());
    let beyond_the_deadline = Duration::from_millis(RAFT_STOP_MS_MAX + 200);
    let stopped = tokio::time::timeout(beyond_the_deadline, &mut stopping).await;
    assert!(stopped.is_err(), "it waits for the disk");
    slow.disk.release();
    stopping.await;
    eventually("a later call learns of the stop", SOON, async || {
        let read = slow.node().read_barrier(SOON).await;
        expect(matches!(read, Err(ProposeError::NotRunning { .. })), || {
            format!("{read:?}")
        })
    })
    .await;
}
