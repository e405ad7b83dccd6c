//! Members that cannot all dial each other.

use std::time::{Duration, Instant};

use pilothouse_domain::command::Change;
use pilothouse_domain::ids::{ControllerId, TokenId};
use pilothouse_domain::invitation::{Invitation, Opener};
use pilothouse_domain::membership_change::Step;
use pilothouse_domain::token::Redemption;
use pilothouse_proto::admin::{ChangeRequest, Readdress, change_request};

use support::controllers::cluster::{Cluster, endpoint, eventually};

fn peer_port(cluster: &Cluster, place: usize) -> u16 {
    cluster.controllers[place].peer.port()
}

/// Starts the next controller, as if it had used an invitation once `before` has set the scene.
async fn invited(cluster: &mut Cluster, before: impl FnOnce(&Cluster, usize)) -> ControllerId {
    let id = ControllerId::new(cluster.controllers.len() as u64 + 1).unwrap();
    let place = cluster.newcomer(&format!("invited-{id}")).await;
    before(cluster, place);
    let node = cluster.controllers[cluster.leader().await].running().node();
    eventually("a feature level", async || node.read(|state| state.level)).await;
    let peer = endpoint(cluster.controllers[place].peer);
    let invitation = Invitation::new(id, peer.clone(), [1; 32], Opener([2; 32]), node.clock_ms() + 600_000);
    let token = TokenId::from_u128(id.get().into());
    node.propose(Change::Invite(token, invitation.into())).await.unwrap();
    let redemption = Redemption {
        id: token,
        secret_sha256: [1; 32],
        subject: id.to_string().parse().unwrap(),
        key_sha256: [3; 32],
    };
    node.propose(Change::RedeemToken(redemption)).await.unwrap();
    // Without a certificate it does not know its id, so the leader would not add it.
    let step = Step::AddLearner(node.identify(&peer, None).await.unwrap().member(id));
    let last = node.read(|state| state.membership.as_ref().unwrap().position);
    node.execute_step(&step, last).await.unwrap();
    cluster.serves(place).await;
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn invited_learners_wait_until_they_would_be_of_use() {
    let mut cluster = Cluster::of(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let walled = |cluster: &Cluster, place| {
        cluster
            .network
            .one_way(peer_port(cluster, place), peer_port(cluster, follower))
    };
    invited(&mut cluster, walled).await;
    invited(&mut cluster, |_, _| ()).await;
    let reason = format!(
        "4 does not vote yet: controller {} cannot connect to controller 4",
        follower + 1
    );
    cluster.shows(leader, "check", &reason).await;

    cluster.run(leader, "cluster drain 5 --yes").await.is(0, "drained");
    cluster
        .shows(leader, "events", "5 does not vote yet: it is drained")
        .await;
    cluster.run(leader, "cluster demote 4").await.is(0, "");
    cluster.run(leader, "cluster demote 4").await.is(1, "learner");
    cluster.run(leader, "cluster undrain 5").await.is(0, "");
    invited(&mut cluster, |_, _| ()).await;
    let node = cluster.controllers[leader].running().node();
    eventually("5 and 6 vote, and no invitation can open a file", async || {
        node.read(|state| {
            let voters = state.membership.as_ref()?.membership.voters();
            let is_shut = state.invitations.values().all(|one| one.opener == Opener([0; 32]));
            (is_shut && voters.iter().map(|id| id.get()).eq([1, 2, 3, 5, 6])).then_some(())
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_its_followers_cannot_dial_hands_over() {
    let mut cluster = Cluster::of(3).await;
    let walled = cluster.leader().await;
    let others: Vec<_> = (0..3).filter(|place| *place != walled).collect();
    for other in &others {
        cluster
            .network
            .one_way(peer_port(&cluster, walled), peer_port(&cluster, *other));
        // Only a follower that has dialed a leader since its start serves routers.
        cluster.stop(*other).await;
        cluster.restart(*other).await;
    }
    eventually("another one leads", async || {
        others.iter().find(|place| cluster.controllers[**place].leads())
    })
    .await;
    cluster.run(others[0], "routers ban edge --yes").await.is(0, "edge");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_does_not_confirm_its_own_address() {
    let cluster = Cluster::of(2).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let port = cluster.controllers[leader].router.port();
    cluster.network.separate(peer_port(&cluster, follower), port);
    let line = format!("cluster set-address {} --router http://localhost:{port}", leader + 1);
    cluster.run(leader, &line).await.is(1, "cannot connect there");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_pauses_between_its_attempts_to_have_its_address_confirmed() {
    let cluster = Cluster::of(2).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let port = cluster.controllers[leader].router.port();
    cluster.network.separate(peer_port(&cluster, follower), port);
    let readdress = Readdress {
        id: leader as u64 + 1,
        router: vec![format!("http://localhost:{port}")],
        ..Default::default()
    };
    let request = ChangeRequest {
        change: Some(change_request::Change::Readdress(readdress)),
        wait: true,
        ..Default::default()
    };

    let began = Instant::now();
    let mut progress = cluster.admin_of(leader).await.change(request).await.unwrap();
    for _ in 0..2 {
        while !progress.next().await.unwrap().unwrap().message.contains("to listen at") {}
    }
    // A pause lies between the two attempts. A slow machine cannot make this lower bound fail.
    assert!(began.elapsed() >= Duration::from_millis(500), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_joins_although_it_has_entries_that_were_never_committed() {
    let mut cluster = Cluster::of(3).await;
    let (old, follower) = (cluster.leader().await, cluster.follower().await);
    let new = cluster.newcomer("newcomer").await;
    let node = cluster.controllers[old].running().node();
    let peer = endpoint(cluster.controllers[new].peer);
    let member = node
        .identify(&peer, None)
        .await
        .unwrap()
        .member(ControllerId::new(4).unwrap());
    for other in (0..3).filter(|place| *place != old) {
        cluster
            .network
            .separate(peer_port(&cluster, old), peer_port(&cluster, other));
    }
    let last = node.read(|state| state.membership.as_ref().unwrap().position);
    let step = Step::AddLearner(member);
    tokio::select! {
        added = node.execute_step(&step, last) => panic!("{added:?}"),
        _ = eventually("it has the log", async || cluster.controllers[new].last_log()) => {}
    }
    cluster.network.cut(peer_port(&cluster, old));
    cluster
        .shows(follower, &format!("cluster add --peer {peer} -o json"), "\"member\": 4")
        .await;
}
