//! Tokens for several routers, from their creation to their revocation.

use pilothouse_controller::transport::rate_limits::FAILED_ENROLMENTS_PER_TOKEN;
use pilothouse_proto::enrolment::EnrollRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::authority::make_request;

use super::enrolment::{Host, token};
use super::{anonymous_client, channel};
use support::controllers::cluster::Cluster;
use support::controllers::router::registration;
use support::fleet::Answer;
use support::pki::principal;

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
    cluster
        .shows(0, "events", "resolved: a limit is nearly reached, tokens")
        .await;
}

async fn shared_token(cluster: &Cluster, uses: u32) -> (JoinToken, String) {
    let command = format!("token create --prefix edge- --uses {uses} --json");
    let made = cluster.run(0, &command).await.json();
    let id = made["token_id"].as_str().unwrap().to_owned();
    (made["token"].as_str().unwrap().parse().unwrap(), id)
}

async fn enroll(token: &JoinToken, id: &str) -> Answer {
    Host::new().enroll(token, &["--id", id]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reinstalled_host_blocks_nobody_and_costs_no_further_use() {
    let cluster = Cluster::secure(1).await;
    let (token, id) = shared_token(&cluster, 2).await;
    enroll(&token, "edge-1").await.is(0, "");
    for _ in 0..2 * FAILED_ENROLMENTS_PER_TOKEN.burst {
        enroll(&token, "edge-1").await.is(1, "token_used");
    }
    enroll(&token, "edge-2").await.is(0, "");

    cluster.run(0, "routers forget edge-1").await.is(0, "");
    enroll(&token, "edge-3").await.is(1, "token_exhausted");
    enroll(&token, "edge-1").await.is(0, "");
    cluster.run(0, "routers forget edge-2").await.is(0, "");
    let revoked = cluster.run(0, &format!("token revoke {id}")).await;
    revoked.is(0, "edge-1\nedge-2\n");
    let entry = format!("router edge-2 enrolled with token {id}");
    cluster.run(0, "events --audit").await.is(0, &entry);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hints_free_an_id_that_never_registered_or_was_once_banned() {
    let cluster = Cluster::secure(1).await;
    let (shared, _) = shared_token(&cluster, 9).await;
    // Unlike `router enroll`, this request leaves no registration behind.
    let request = EnrollRequest {
        token_id: shared.id.to_bytes().into(),
        secret: shared.secret.bytes().into(),
        router_id: "edge-1".into(),
        request: make_request(&principal("router/edge-1")).unwrap().request_der,
    };
    let anonymous = anonymous_client(cluster.pki.as_ref().unwrap());
    let open = channel(&cluster, anonymous, cluster.controllers[0].router).await;
    EnrolmentClient::new(open.unwrap()).enroll(request).await.unwrap();
    enroll(&shared, "edge-1").await.is(1, "routers forget ID");
    cluster.run(0, "routers forget edge-1").await.is(0, "");
    enroll(&shared, "edge-1").await.is(0, "");

    cluster.run(0, "routers ban edge-1").await.is(0, "");
    Host::new()
        .enroll(&token(&cluster, 0, "edge-1").await, &[])
        .await
        .is(0, "");
    cluster.run(0, "routers forget edge-1").await.is(0, "");
    enroll(&shared, "edge-1").await.is(1, "unless it was once banned");
    Host::new()
        .enroll(&token(&cluster, 0, "edge-1").await, &[])
        .await
        .is(0, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_creation_names_its_cause_and_leaves_no_token() {
    let cluster = Cluster::secure(1).await;
    let unwritable = cluster
        .run(0, "token create --id edge-1 --out /no/such/folder/token")
        .await;
    unwritable.is(1, "no token was created");
    assert!(!cluster.run(0, "token list").await.out.contains("edge-1"));
    shared_token(&cluster, 6_000).await;
    let second = cluster.run(0, "token create --prefix edge- --uses 6000").await;
    second.is(1, "10000 uses").is(1, "token revoke");
}
