//! A follower waits for a leader that works, but needs seconds for each decision.

use pilothouse_proto::router::router_control_client::RouterControlClient;

use super::channel;
use super::enrolment::{Host, token};
use support::controllers::cluster::{Cluster, Controller};
use support::controllers::router::registration;
use support::network::Distance;
use support::{SOON, eventually, expect};

async fn pair() -> Cluster {
    let mut cluster = Cluster::secure(2).await;
    cluster.restart_on_network(0).await;
    cluster.restart_on_network(1).await;
    cluster
}

/// A forwarded request takes at least two round trips: one to the leader, and one of the leader to its majority.
async fn distant_follower(cluster: &Cluster) -> &Controller {
    let follower = &cluster.controllers[cluster.follower().await];
    cluster.network.set_distance(Distance::of(1_550));
    cluster.network.cut(follower.peer.port());
    cluster.network.heal(follower.peer.port());
    follower
}

#[tokio::test(flavor = "multi_thread")]
async fn router_registers_through_a_follower_of_a_slow_leader() {
    let cluster = pair().await;
    let follower = distant_follower(&cluster).await;
    let identity = cluster.pki.as_ref().unwrap().security("router/edge-1");
    let client = RouterControlClient::new(channel(&cluster, identity, follower.router).await.unwrap());
    let register = async || client.clone().register(registration("edge-1", 1, 1)).await;
    eventually("a registration", SOON, register).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn router_enrolls_through_a_follower_of_a_slow_leader() {
    let cluster = pair().await;
    let mut token = token(&cluster, 0, "edge-1").await;
    token.controllers = vec![cluster.at(distant_follower(&cluster).await.router)];
    let host = Host::new();
    eventually("an enrollment", SOON, async || {
        let answer = host.enroll(&token, &[]).await;
        expect(answer.code == 0, || answer.err)
    })
    .await;
}
