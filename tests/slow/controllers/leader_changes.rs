//! Commands of operators wait out a transfer of leadership and a lease that has lapsed.

use std::pin::pin;
use std::time::Duration;

use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::change_request::Change;
use tokio::time::timeout;

use support::controllers::cluster::{Cluster, eventually};
use support::{hands_over, prepared_transfer};

/// Runs `command`, which must still wait when `mend` is called.
async fn waits_until<T: std::fmt::Debug>(command: impl Future<Output = T>, mend: impl FnOnce()) -> T {
    let mut command = pin!(command);
    let early = timeout(Duration::from_millis(200), &mut command).await;
    assert!(early.is_err(), "it did not wait: {early:?}");
    mend();
    command.await
}

/// Runs `command` while the leader hands over to a successor that it cannot reach yet. It gets the places of the leader
/// and of the third voter.
async fn during_a_transfer<T: std::fmt::Debug>(cluster: &Cluster, command: impl AsyncFnOnce(usize, usize) -> T) -> T {
    let leader = cluster.leader().await;
    let (node, heir) = (
        cluster.controllers[leader].running().node(),
        &cluster.controllers[(leader + 1) % 3],
    );
    node.await_status(|status| status.caught_up(Duration::MAX).count() == 3)
        .await;
    let transfer = prepared_transfer(node, heir.id().unwrap()).await;
    cluster.network.cut(heir.peer.port());
    let asked = async {
        hands_over(node).await;
        waits_until(command(leader, (leader + 2) % 3), || {
            cluster.network.heal(heir.peer.port())
        })
        .await
    };
    let (transferred, outcome) = tokio::join!(transfer, asked);
    transferred.unwrap();
    outcome
}

async fn ban(cluster: &Cluster, through: usize) -> RouterId {
    let router = RouterId::new(format!("edge-{through}")).unwrap();
    cluster.admin_of(through).await.ban(&router).await.unwrap();
    router
}

#[tokio::test(flavor = "multi_thread")]
async fn decisions_wait_for_the_end_of_a_transfer() {
    let cluster = Cluster::of(3).await;
    let both = async |leader, other| tokio::join!(ban(&cluster, leader), ban(&cluster, other));
    let banned = during_a_transfer(&cluster, both).await;
    let node = cluster.controllers[cluster.leader().await].running().node();
    assert_eq!(node.read(|state| state.banned.clone()), <[_; 2]>::from(banned).into());
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_change_waits_for_the_end_of_a_transfer() {
    let cluster = Cluster::of(3).await;
    let demote = async |_, other: usize| {
        let id = cluster.controllers[other].id().unwrap();
        cluster.change(other, Change::Demote(id.get())).await
    };
    assert!(during_a_transfer(&cluster, demote).await.unwrap().done);
}

#[tokio::test(flavor = "multi_thread")]
async fn decision_waits_for_a_lease_that_has_lapsed() {
    let cluster = Cluster::of(2).await;
    let place = cluster.leader().await;
    let [leader, follower] = [place, 1 - place].map(|place| &cluster.controllers[place]);
    // A ban needs to know the builds of all members.
    ban(&cluster, 1 - place).await;
    // A leader without a lease would vote for the returning follower.
    cluster.network.one_way(leader.peer.port(), follower.peer.port());
    cluster.network.cut(follower.peer.port());
    let node = leader.running().node();
    eventually("the lease has ended", async || {
        node.live_leader().is_none().then_some(())
    })
    .await;
    let router = RouterId::new("edge-9").unwrap();
    let mut operator = cluster.admin_of(place).await;
    let mut banning = pin!(operator.ban(&router));
    // Longer than a single confirmation of the leadership takes.
    assert!(timeout(Duration::from_secs(2), &mut banning).await.is_err());
    waits_until(banning, || cluster.network.heal(follower.peer.port()))
        .await
        .unwrap();
    assert!(node.read(|state| state.banned.contains(&router)));
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_has_just_restarted_takes_over() {
    let mut cluster = Cluster::of(3).await;
    // A heartbeat may happen to fall between the restart and the transfer, so one round would prove little.
    for _ in 0..5 {
        let leader = cluster.leader().await;
        let heir = (leader + 1) % 3;
        let node = cluster.controllers[leader].running().node().clone();
        node.await_status(|status| status.caught_up(Duration::MAX).count() == 3)
            .await;
        cluster.restart(heir).await;
        let id = cluster.controllers[heir].id().unwrap();
        node.transfer_leadership(id).await.unwrap();
    }
}
