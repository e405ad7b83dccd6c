//! Tokens for several routers, from their creation to their revocation.

use pilothouse::proto::router::router_control_client::RouterControlClient;

use super::channel;
use super::enrolment::Host;
use support::controllers::cluster::Cluster;
use support::controllers::router::registration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_token_enrols_new_routers_until_it_is_revoked() {
    let cluster = Cluster::secure(1).await;
    let existing = channel(
        &cluster,
        cluster.pki.as_ref().unwrap().security("router/edge-0"),
        cluster.controllers[0].router,
    );
    RouterControlClient::new(existing.await.unwrap())
        .register(registration("edge-0", 1, 1))
        .await
        .unwrap();
    let made = cluster
        .run(0, "token create --role router --prefix edge- --uses 8000 --json")
        .await
        .json();
    let (token, id) = (
        made["token"].as_str().unwrap().parse().unwrap(),
        made["token_id"].as_str().unwrap(),
    );

    Host::new()
        .enroll(&token, &["--id", "edge-0"])
        .await
        .is(1, "token_id_taken");
    for router in ["edge-1", "edge-2"] {
        Host::new().enroll(&token, &["--id", router]).await.is(0, router);
    }
    cluster
        .run(0, "token list")
        .await
        .is(0, &format!("{id}  edge-*  2 of 8000"));
    cluster.shows(0, "check", "tokens: 8000 of at most 10000").await;

    cluster
        .run(0, &format!("token revoke {id}"))
        .await
        .is(0, "remove them:\nedge-1\nedge-2\n");
    Host::new()
        .enroll(&token, &["--id", "edge-3"])
        .await
        .is(1, "token_expired");
    cluster
        .run(0, "token revoke 9b2f6c1e-4d3a-4f0b-8e57-1c6a2d9f7b40")
        .await
        .is(1, "unknown");
    cluster.shows(0, "events", "resolved: tokens").await;
}
