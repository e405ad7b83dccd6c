//! A follower waits for a leader that works, but needs seconds for its response.

use std::time::Duration;

use pilothouse::domain::state::ClusterState;
use pilothouse::proto::router::router_control_client::RouterControlClient;

use super::channel;
use super::enrolment::{Host, token};
use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::registration;

const DELAY: Duration = Duration::from_millis(3_500);

/// Delays the response to a forwarded request, on a connection that is open already. A second attempt would find the
/// decision made and succeed, so the leader gets none.
async fn with_late_response<T>(
    cluster: &Cluster,
    request: impl Future<Output = T>,
    is_decided: fn(&ClusterState) -> bool,
) -> T {
    let leader = &cluster.controllers[cluster.leader().await];
    let node = leader.running().node();
    let term = node.status().term;
    cluster.network.hold_responses(leader.peer.port());
    let delay = async {
        eventually("the decision", async || node.read(is_decided).then_some(())).await;
        cluster.network.drop_requests(leader.peer.port());
        tokio::time::sleep(DELAY).await;
        cluster.network.release_responses(leader.peer.port());
    };
    let (response, ()) = tokio::join!(request, delay);
    assert_eq!(node.status().term, term, "only another leader has responded");
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn router_registers_through_a_follower_of_a_slow_leader() {
    let mut cluster = Cluster::secure(3).await;
    let place = cluster.follower().await;
    cluster.restart_on_network(place).await;
    let follower = &cluster.controllers[place];
    let register = async |id: &str| {
        let identity = cluster.pki.as_ref().unwrap().security(&format!("router/{id}"));
        let mut client = RouterControlClient::new(channel(&cluster, identity, follower.router).await.unwrap());
        client.register(registration(id, 1, 1)).await.unwrap();
    };
    register("edge-1").await;
    with_late_response(&cluster, register("edge-2"), |state| state.routers.len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn router_enrolls_through_a_follower_of_a_slow_leader() {
    let mut cluster = Cluster::secure(3).await;
    let place = cluster.follower().await;
    cluster.restart_on_network(place).await;
    let follower = &cluster.controllers[place];
    let mut tokens = [token(&cluster, 0, "edge-1").await, token(&cluster, 0, "edge-2").await];
    for token in &mut tokens {
        token.controllers = vec![cluster.at(follower.router)];
    }
    Host::new().enroll(&tokens[0], &[]).await.is(0, "");
    let all_are_used = |state: &ClusterState| state.tokens.values().all(|token| token.users().count() == 1);
    with_late_response(&cluster, Host::new().enroll(&tokens[1], &[]), all_are_used)
        .await
        .is(0, "");
}
