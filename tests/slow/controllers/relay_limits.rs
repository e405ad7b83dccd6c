//! Limits between controllers: who may call what, how often a request is forwarded, and what an isolated leader may
//! answer.

use std::time::{Duration, Instant};

use pilothouse_proto::peer::{Header, Party};
use pilothouse_proto::relay::relay_client::RelayClient;
use pilothouse_proto::relay::{RelayRegister, RelayRegisterMany, RemovedRequest, SessionsRequest};
use pilothouse_proto::router::register_response::Effect;
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::status::reason_of;
use pilothouse_tls::Security;
use tonic::Code;
use tonic::transport::Channel;

use support::controllers::cluster::{Cluster, endpoint, eventually};
use support::controllers::router::{Session, hello, register, registration};

/// A client from one controller to another, and the header for it.
fn relay(cluster: &Cluster, from: usize, to: usize) -> (RelayClient<Channel>, Option<Header>) {
    let node = cluster.controllers[from].running().node().clone();
    let (member, channel) = node.channel_to(cluster.controllers[to].id().unwrap()).unwrap();
    (RelayClient::new(channel), Some(node.header_to(&member)))
}

#[tokio::test(flavor = "multi_thread")]
async fn one_call_forwards_a_limited_number_of_registrations() {
    let cluster = Cluster::of(2).await;
    let leader = cluster.leader().await;
    let (mut relay, header) = relay(&cluster, 1 - leader, leader);
    let mut forward = async |count: u64| {
        let requests = (0..count)
            .map(|router| registration(&format!("edge-{router}"), 1, 1))
            .collect();
        relay
            .register_many(RelayRegisterMany {
                header: header.clone(),
                requests,
            })
            .await
    };
    assert_eq!(forward(129).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(forward(128).await.unwrap().into_inner().effects.len(), 128);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_does_not_pass_a_forwarded_registration_on() {
    let cluster = Cluster::of(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (mut relay, header) = relay(&cluster, leader, follower);
    let request = Some(registration("edge-1", 1, 1));
    let refused = relay
        .register(RelayRegister {
            header,
            hops: 1,
            request,
        })
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::Unavailable, Some("too_many_hops"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn written_registration_whose_answer_was_lost_is_not_called_stale() {
    let cluster = Cluster::of(3).await;
    let [follower, leader] = [cluster.follower().await, cluster.leader().await].map(|at| &cluster.controllers[at]);
    register(follower.router, registration("connects", 1, 1)).await.unwrap();
    cluster.network.hold_responses(leader.peer.port());
    let first = tokio::spawn(register(follower.router, registration("edge-1", 1, 1)));
    let routers = || leader.running().node().read(|state| state.routers.len());
    eventually("it is written", async || (routers() == 2).then_some(())).await;
    register(leader.router, registration("edge-1", 1, 2)).await.unwrap();
    cluster.network.cut(follower.peer.port());
    cluster.network.heal(follower.peer.port());
    cluster.network.release_responses(leader.peer.port());
    assert_eq!(reason_of(&first.await.unwrap().unwrap_err()), Some("no_leader"));
    let repeated = register(leader.router, registration("edge-1", 1, 1)).await.unwrap_err();
    assert_eq!(reason_of(&repeated), Some("stale_registration"));
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_request_is_rejected_above_the_hop_limit() {
    let cluster = Cluster::of(3).await;
    let follower = &cluster.controllers[cluster.follower().await];
    let mut client = AdminClient::forwarding(&[endpoint(follower.admin)], Security::default()).after_hops(3);
    let refused = client.transfer(None).await.unwrap_err();
    assert!(
        matches!(&refused, ClientError::Refused { reason, .. } if reason == "too_many_hops"),
        "{refused}"
    );
    // A read still gets an answer.
    assert_eq!(client.status().await.unwrap().answered_by, follower.id().unwrap().get());
}

#[tokio::test(flavor = "multi_thread")]
async fn request_to_an_upcoming_leader_is_not_sent_back() {
    let cluster = Cluster::of(3).await;
    let (leader, next) = (cluster.leader().await, cluster.follower().await);
    let (leads, follows) = (&cluster.controllers[leader], &cluster.controllers[next]);
    // This request may not be forwarded again: the controller that receives it carries it out, or it fails.
    let mut client = AdminClient::forwarding(&[endpoint(follows.admin)], Security::default()).after_hops(3);
    let (id, node) = (follows.id().unwrap(), leads.running().node().clone());
    let began = Instant::now();
    let asking = async { (client.transfer(Some(id)).await, began.elapsed()) };
    let ((asked, waited), handed) = tokio::join!(asking, async {
        // The request has to be on its way first, and nothing shows when it has arrived.
        tokio::time::timeout(Duration::from_millis(50), std::future::pending::<()>())
            .await
            .unwrap_err();
        node.transfer_leadership(id).await
    });
    handed.unwrap();
    match asked {
        Ok(leads) => assert_eq!(leads, Some(id), "it leads already, so there is nothing to do"),
        // On a busy machine the transfer can outlast the half second that a controller waits for it.
        Err(refused) => assert!(
            matches!(&refused, ClientError::Refused { reason, .. } if reason == "too_many_hops")
                && waited >= Duration::from_millis(500),
            "after {waited:?}: {refused}"
        ),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_port_rejects_requests_without_an_identity() {
    let cluster = Cluster::of(2).await;
    let (mut relay, header) = relay(&cluster, 1, 0);
    let mut foreign = header.clone().unwrap();
    foreign.cluster_id = vec![9; 16];
    for header in [None, Some(foreign)] {
        let removed = relay
            .removed(RemovedRequest { header: header.clone() })
            .await
            .unwrap_err();
        let request = RelayRegister {
            header: header.clone(),
            hops: 1,
            request: Some(registration("edge-1", 1, 1)),
        };
        let registered = relay.register(request).await.unwrap_err();
        let sessions = relay
            .sessions(SessionsRequest {
                header,
                ..Default::default()
            })
            .await
            .unwrap_err();
        for refused in [removed, registered, sessions] {
            assert!(
                matches!(refused.code(), Code::InvalidArgument | Code::PermissionDenied),
                "{refused}"
            );
        }
    }
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    session.adopt().await;
    assert_eq!(
        cluster.controllers[0]
            .running()
            .node()
            .read(|state| state.routers.len()),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_confirmed_leader_returns_the_applied_index() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let asked = async |of: usize, by: usize| {
        let (_, header) = relay(&cluster, by, of);
        // This connection does not use the network that is cut below.
        let mut relay = RelayClient::connect(format!("http://{}", cluster.controllers[of].peer))
            .await
            .unwrap();
        let request = SessionsRequest {
            header,
            count_only: true,
            confirm_leads: true,
            ..Default::default()
        };
        relay.sessions(request).await?.into_inner().message().await
    };
    assert!(asked(leader, follower).await.unwrap().unwrap().applied_index > 0);
    assert_eq!(
        asked(follower, leader).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    // An isolated leader cannot know whether it was deposed, and a returning controller would rely on its answer.
    cluster.network.cut(cluster.controllers[leader].peer.port());
    assert_eq!(
        asked(leader, follower).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_does_not_answer_unchanged() {
    let cluster = Cluster::of(3).await;
    let leader = &cluster.controllers[cluster.leader().await];
    register(leader.router, registration("edge-1", 1, 1)).await.unwrap();
    assert_eq!(
        register(leader.router, registration("edge-1", 1, 1)).await.unwrap(),
        Effect::Unchanged
    );
    cluster.network.cut(leader.peer.port());
    // Its state may no longer be the newest.
    let answer = tokio::time::timeout(
        Duration::from_secs(1),
        register(leader.router, registration("edge-1", 1, 1)),
    )
    .await;
    assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_write_does_not_confirm_the_known_registrations_of_its_batch() {
    let cluster = Cluster::of(3).await;
    let leader = &cluster.controllers[cluster.leader().await];
    let call = |name: &str, number| register(leader.router, registration(&format!("{name}-{number}"), 1, 1));
    for number in 0..16 {
        call("known", number).await.unwrap();
    }
    cluster.network.cut(leader.peer.port());
    // From then on writes fail at once.
    eventually("the lease has ended", async || {
        leader.running().node().live_leader().is_none().then_some(())
    })
    .await;
    let calls = (0..16).flat_map(|number| [call("new", number), call("known", number)].map(Box::pin));
    // A batch of known ones alone waits 2 s for its barrier. All others then share the next batch.
    let answer = tokio::time::timeout(Duration::from_secs(3), futures::future::select_ok(calls)).await;
    assert!(!matches!(answer, Ok(Ok(_))), "a registration was confirmed");
}

#[tokio::test(flavor = "multi_thread")]
async fn non_member_cannot_report_a_removal() {
    let mut cluster = Cluster::of(2).await;
    let (_, header) = relay(&cluster, 1, 0);
    let mut header = header.unwrap();
    cluster.stop(1).await;
    header.sender = Some(Party {
        id: 9,
        incarnation: vec![9; 16],
        ..Party::default()
    });
    let mut relay = RelayClient::connect(format!("http://{}", cluster.controllers[0].peer))
        .await
        .unwrap();
    // While the controller has a majority it knows that the sender is no member. Later it cannot know, and still
    // rejects.
    eventually("contact to the leader is lost", async || {
        let refused = relay
            .removed(RemovedRequest {
                header: Some(header.clone()),
            })
            .await
            .expect_err("it is rejected");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
        refused.message().contains("only a member can report").then_some(())
    })
    .await;
    assert!(!cluster.controllers[0].running().is_removed());
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_from_a_controller_that_is_not_isolated() {
    let cluster = Cluster::of(3).await;
    let [isolated, leader] = [cluster.follower().await, cluster.leader().await].map(|at| &cluster.controllers[at]);
    cluster.network.cut(isolated.peer.port());
    eventually("it hears no leader", async || {
        isolated.running().node().live_leader().is_none().then_some(())
    })
    .await;
    let endpoints = [isolated.admin, leader.admin].map(endpoint);
    let mut client = AdminClient::connect(&endpoints, None, Security::default())
        .await
        .unwrap();
    let events = client.events(false).await.unwrap().next().await.unwrap().unwrap();
    let missing: Vec<_> = events.not_asked.iter().map(|gap| gap.controller).collect();
    assert_eq!(missing, [isolated.id().unwrap().get()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_cannot_report_a_removal_while_there_is_a_leader() {
    let cluster = Cluster::of(2).await;
    let leader = cluster.leader().await;
    let (mut relay, header) = relay(&cluster, 1 - leader, leader);
    let refused = relay.removed(RemovedRequest { header }).await.unwrap_err();
    assert!(refused.message().contains("another leader"), "{refused}");
    assert!(!cluster.controllers[leader].running().is_removed());
}

/// `security.md` states this as something that a stolen leader can do.
#[tokio::test(flavor = "multi_thread")]
async fn follower_believes_a_notice_of_removal_only_from_its_leader() {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let victim = (leader + 1) % 3;
    let bystander = (leader + 2) % 3;
    eventually("the follower hears the leader", async || {
        cluster.controllers[victim].running().node().live_leader()
    })
    .await;
    let (mut from_bystander, header) = relay(&cluster, bystander, victim);
    let refused = from_bystander.removed(RemovedRequest { header }).await.unwrap_err();
    assert!(refused.message().contains("follows another leader"), "{refused}");
    assert!(!cluster.controllers[victim].running().is_removed());

    let (mut from_leader, header) = relay(&cluster, leader, victim);
    from_leader.removed(RemovedRequest { header }).await.unwrap();
    assert!(cluster.controllers[victim].running().is_removed());
}
