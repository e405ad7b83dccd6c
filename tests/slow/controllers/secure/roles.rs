//! Every RPC of every service, called over the wire with every role and without a certificate.

use std::net::SocketAddr;
use std::time::Duration;

use pilothouse_controller::transport::call_limits::ANONYMOUS_CALLS;
use pilothouse_domain::access::{self, Caller};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::Role;
use pilothouse_proto::enrolment::TrustRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_proto::peer::{EnlistRequest, Header, IdentifyRequest, Party, VoteRequest};
use pilothouse_proto::relay::relay_client::RelayClient;
use pilothouse_proto::relay::{
    CheckpointsRequest, RelayRedeemToken, RelayRegister, RemovedRequest, SessionsRequest, TryLevelRequest,
};
use pilothouse_proto::router::WatchRequest;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_rpc::client::AdminClient;
use pilothouse_rpc::status::reason_of;
use pilothouse_tls::Security;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use super::{anonymous_client, channel};
use support::controllers::cluster::Cluster;
use support::controllers::router::{Session, hello, registration};
use support::pki::principal;

/// Longest wait for the beginning of a response.
const CALL_MAX: Duration = Duration::from_secs(10);

/// `/package.Service/Method` of every RPC in `proto/`, and of the standard services.
fn every_rpc() -> Vec<String> {
    let mut found = Vec::new();
    for file in std::fs::read_dir("proto").unwrap().map(|entry| entry.unwrap().path()) {
        if file.extension().is_none_or(|extension| extension != "proto") {
            continue;
        }
        let (mut package, mut service) = (String::new(), String::new());
        for line in std::fs::read_to_string(&file).unwrap().lines() {
            let mut words = line.trim().split([' ', '(', ';', '{']);
            match (words.next(), words.next()) {
                (Some("package"), Some(name)) => package = name.to_owned(),
                (Some("service"), Some(name)) => service = name.to_owned(),
                (Some("rpc"), Some(name)) => found.push(format!("/{package}.{service}/{name}")),
                _ => {}
            }
        }
    }
    found.extend(["grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"].map(|standard| format!("/{standard}")));
    found.extend(["v1", "v1alpha"].map(|v| format!("/grpc.reflection.{v}.ServerReflection/ServerReflectionInfo")));
    found
}

#[test]
fn access_table_lists_exactly_the_existing_rpcs() {
    let (mut served, mut named) = (
        every_rpc(),
        access::TABLE
            .iter()
            .map(|(path, _)| (*path).to_owned())
            .collect::<Vec<_>>(),
    );
    served.sort();
    named.sort();
    assert_eq!(served, named, "give every RPC its line in domain::access::TABLE");
}

/// Who may call each RPC, repeated by hand: a controller that is no member yet, a router, an admin, a viewer, and a client
/// without a certificate. The product's own table is under test, so it cannot be the reference.
fn allowed_roles(path: &str) -> [bool; 5] {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap();
    let [controller, router, admin, anonymous] = match (service.rsplit('.').next().unwrap(), method) {
        ("Enrolment", "Trust" | "Enroll" | "Accept") | ("Health", "Check") => [true, true, true, true],
        ("Enrolment", "Renew") | ("RouterControl", "Register" | "Session" | "Watch") => [false, true, false, false],
        ("RaftPeer", "Identify" | "Enlist" | "Append" | "Vote" | "PreVote" | "SnapshotPiece" | "TransferLeader")
        | ("Relay", "Removed" | "Membership") => [true, false, false, false],
        (
            "Relay",
            "Register" | "RegisterMany" | "Sessions" | "RedeemToken" | "Checkpoints" | "TryLevel" | "Events"
            | "Endorse" | "ResetTrust" | "Dial" | "ExchangeChecks" | "TryService",
        ) => [false; 4],
        ("Admin", _) => [false, false, true, false],
        ("Health", "Watch") | ("ServerReflection", "ServerReflectionInfo") => [true, true, true, false],
        _ => panic!("{path}: who may call it?"),
    };
    let reads = [
        "Status",
        "ListRouters",
        "FindRouters",
        "SummarizeRouters",
        "DiagnoseRouter",
        "Upgrade",
        "Events",
        "ListTokens",
        "Inspect",
        "WatchRouters",
    ];
    let viewer = admin && (!service.ends_with("Admin") || reads.contains(&method));
    [controller, router, admin, viewer, anonymous]
}

/// Calls an RPC with an empty message, until its response begins.
async fn call(cluster: &Cluster, security: &Security, port: SocketAddr, path: &str) -> Result<(), Status> {
    let attempt = async || {
        let channel = channel(cluster, security.clone(), port)
            .await
            .map_err(Status::cancelled)?;
        let mut grpc = tonic::client::Grpc::new(channel);
        grpc.ready()
            .await
            .map_err(|error| Status::cancelled(error.to_string()))?;
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        grpc.server_streaming(Request::new(()), path.parse::<PathAndQuery>().unwrap(), codec)
            .await
            .map(drop)
    };
    // Silence is neither an acceptance nor a refusal: a client can lose a call whose connection closes at that moment.
    match tokio::time::timeout(CALL_MAX, attempt()).await {
        Ok(answer) => answer,
        Err(_) => tokio::time::timeout(CALL_MAX, attempt()).await.expect("a response"),
    }
}

/// Whether a call reached its service.
fn is_accepted(answer: &Result<(), Status>) -> bool {
    let Err(status) = answer else { return true };
    match reason_of(status) {
        Some("no_certificate" | "wrong_role" | "unknown_rpc" | "not_a_member") => false,
        // The handshake was rejected: in TLS 1.3 the client's transport reports this while it waits for the first
        // response. A status from a service has no source on this side.
        _ => std::error::Error::source(status).is_none() && status.code() != Code::Cancelled,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_accepts_only_its_roles() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let controller = &cluster.controllers[0];
    let ports = |path: &str| -> Vec<SocketAddr> {
        match path {
            _ if path.contains(".peer.") || path.contains(".relay.") => vec![controller.peer],
            _ if path.contains(".router.") || path.contains(".enrolment.") => vec![controller.router],
            _ if path.contains(".admin.") => vec![controller.admin],
            _ => vec![controller.router, controller.admin],
        }
    };
    let mut callers: Vec<(Caller, Security)> = ["controller/9", "router/edge-7", "admin/alice", "viewer/bob"]
        .map(|role| (Caller::Verified(principal(role), 0), pki.security(role)))
        .into();
    callers.push((Caller::Anonymous, anonymous_client(pki)));
    let mut call_count = 0;
    for path in every_rpc() {
        for port in ports(&path) {
            for ((caller, security), meant) in callers.iter().zip(allowed_roles(&path)) {
                // The admin port requires the certificate of an admin or a controller before any call.
                let barred = port == controller.admin && matches!(caller.role(), None | Some(Role::Router(_)));
                let expected = meant && !barred;
                let answer = call(&cluster, security, port, &path).await;
                assert_eq!(
                    is_accepted(&answer),
                    expected,
                    "{caller} calls {path} on {port}: {answer:?}"
                );
                call_count += 1;
            }
        }
    }
    assert!(call_count >= 100, "only {call_count} calls were made");
    // A service exists only on its own port.
    let admin = pki.security("admin/alice");
    let elsewhere = call(&cluster, &admin, controller.router, "/pilothouse.admin.v1.Admin/Status").await;
    assert_eq!(elsewhere.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_cannot_use_the_id_of_another() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let port = cluster.controllers[0].router;
    let own = channel(&cluster, pki.security("router/edge-1"), port).await.unwrap();
    let mut client = RouterControlClient::new(own.clone());
    assert!(client.register(registration("edge-1", 1, 1)).await.is_ok());
    let refused = client.register(registration("edge-2", 1, 1)).await.unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::PermissionDenied, Some("wrong_identity"))
    );

    let watch = |router: &str| WatchRequest {
        router_id: router.into(),
        ..WatchRequest::default()
    };
    assert!(client.watch(watch("edge-1")).await.is_ok());
    let refused = client.watch(watch("edge-2")).await.unwrap_err();
    assert_eq!(
        (refused.code(), reason_of(&refused)),
        (Code::PermissionDenied, Some("wrong_identity"))
    );

    let mut session = Session::over(own.clone()).await;
    session.say(Says::Hello(hello("edge-1", 1))).await;
    assert!(matches!(session.next().await, Some(Ok(Kind::Welcome(_)))));
    let mut session = Session::over(own).await;
    session.say(Says::Hello(hello("edge-2", 1))).await;
    let Some(Err(refused)) = session.next().await else {
        panic!("it is accepted")
    };
    assert_eq!(reason_of(&refused), Some("wrong_identity"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_cannot_use_the_id_of_another() {
    let cluster = Cluster::secure(2).await;
    let pki = cluster.pki.as_ref().unwrap();
    let identified = |port, role: &str| {
        let (security, cluster) = (pki.security(role), &cluster);
        async move { RaftPeerClient::new(channel(cluster, security, port).await.unwrap()) }
    };
    // The header is right, but the certificate belongs to another controller.
    let mut two = identified(cluster.controllers[1].peer, "controller/2").await;
    let record = two.identify(IdentifyRequest {}).await.unwrap().into_inner();
    let me = cluster.controllers[0].running().node().me();
    let header = Header {
        cluster_id: record.cluster_id.clone(),
        epoch: record.epoch,
        sender: Some(Party {
            id: record.id,
            incarnation: record.incarnation.clone(),
            ..Party::default()
        }),
        target: Some(Party {
            id: me.id.unwrap().get(),
            incarnation: me.incarnation.to_bytes().to_vec(),
            ..Party::default()
        }),
        ..Header::default()
    };
    let vote = VoteRequest {
        header: Some(header),
        vote: Some(pilothouse_proto::store::Vote {
            term: 1,
            voted_for: record.id,
            committed: false,
        }),
        ..VoteRequest::default()
    };
    let own = identified(cluster.controllers[0].peer, "controller/2")
        .await
        .pre_vote(vote.clone())
        .await;
    assert!(own.is_ok(), "{own:?}");
    let other = identified(cluster.controllers[0].peer, "controller/3")
        .await
        .pre_vote(vote)
        .await
        .unwrap_err();
    assert_eq!(other.code(), Code::PermissionDenied);
    assert!(
        other.message().contains("controller/3 may not speak for controller 2"),
        "{other}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_cannot_relay_requests_as_another_member() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let node = |controller: usize| cluster.controllers[controller].running().node().clone();
    let id = |controller: usize| cluster.controllers[controller].id().unwrap();
    let (member, _) = node(1).channel_to(id(0)).unwrap();
    let header = Some(node(1).header_to(&member));
    let relay = async |controller: usize| {
        let own = pki.security(&format!("controller/{}", id(controller)));
        RelayClient::new(channel(&cluster, own, cluster.controllers[0].peer).await.unwrap())
    };
    let sessions = SessionsRequest {
        header: header.clone(),
        ..SessionsRequest::default()
    };
    assert!(relay(1).await.sessions(sessions.clone()).await.is_ok());
    let mut other = relay(2).await;
    let register = RelayRegister {
        header: header.clone(),
        hops: 1,
        request: Some(registration("edge-1", 1, 1)),
    };
    let redeem = RelayRedeemToken {
        header: header.clone(),
        ..RelayRedeemToken::default()
    };
    for refused in [
        other.register(register).await.unwrap_err(),
        other.redeem_token(redeem).await.unwrap_err(),
        other.sessions(sessions).await.map(drop).unwrap_err(),
        other
            .checkpoints(CheckpointsRequest { header: header.clone() })
            .await
            .map(drop)
            .unwrap_err(),
        other
            .try_level(TryLevelRequest {
                header: header.clone(),
                level: 3,
            })
            .await
            .map(drop)
            .unwrap_err(),
        other.removed(RemovedRequest { header }).await.unwrap_err(),
    ] {
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
        assert!(refused.message().contains("may not speak for controller"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blank_controller_rejects_a_founder_with_a_wrong_certificate() {
    let mut cluster = Cluster::secure(1).await;
    let blank = cluster.newcomer("controller-2").await;
    let pki = cluster.pki.as_ref().unwrap();
    let me = |controller: usize| cluster.controllers[controller].running().node().me();
    let (member, newcomer) = (me(0), me(blank));
    let (own, epoch) = member.cluster.unwrap();
    let party = |id, incarnation: &[u8]| {
        Some(Party {
            id,
            incarnation: incarnation.to_vec(),
            ..Party::default()
        })
    };
    let header = Header {
        cluster_id: own.to_bytes().to_vec(),
        epoch: epoch.get(),
        sender: party(1, &member.incarnation.to_bytes()),
        target: party(2, &newcomer.incarnation.to_bytes()),
        ..Header::default()
    };
    let open = channel(&cluster, pki.security("controller/3"), cluster.controllers[blank].peer)
        .await
        .unwrap();
    let refused = RaftPeerClient::new(open)
        .enlist(EnlistRequest {
            header: Some(header),
            ..Default::default()
        })
        .await
        .unwrap_err();
    assert!(
        refused
            .message()
            .contains("controller/3 may not speak for controller 1"),
        "{refused}"
    );
    assert!(me(blank).is_blank());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_no_request_to_a_controller_with_the_wrong_id() {
    let cluster = Cluster::secure(2).await;
    let (node, at) = (
        cluster.controllers[0].running().node(),
        cluster.at(cluster.controllers[1].peer),
    );
    let whom = |id| pilothouse_domain::ids::ControllerId::new(id);
    assert!(node.identify(&at, whom(2)).await.is_ok() && node.identify(&at, None).await.is_ok());
    let refused = node.identify(&at, whom(3)).await.unwrap_err().to_string();
    assert!(refused.contains("instead of controller 3"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_request_reaches_only_the_leader() {
    let cluster = Cluster::secure(2).await;
    let own = cluster.pki.as_ref().unwrap().security("controller/1");
    let at = cluster.at(cluster.controllers[1].admin);
    let client = |whom| AdminClient::forwarding(std::slice::from_ref(&at), own.clone()).of(whom);
    assert!(client(cluster.controllers[1].id().unwrap()).status().await.is_ok());
    let refused = client(ControllerId::new(7).unwrap()).status().await.unwrap_err();
    assert!(refused.to_string().contains("instead of controller 7"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_without_a_certificate_are_rate_limited() {
    let cluster = Cluster::secure(1).await;
    let anonymous = anonymous_client(cluster.pki.as_ref().unwrap());
    let open = channel(&cluster, anonymous, cluster.controllers[0].router)
        .await
        .unwrap();
    let mut enrolment = EnrolmentClient::new(open);
    let mut answered = 0;
    while enrolment.trust(TrustRequest {}).await.is_ok() {
        answered += 1;
        assert!(answered <= 2 * ANONYMOUS_CALLS.burst, "calls are not limited");
    }
    assert!(answered >= ANONYMOUS_CALLS.burst, "only {answered} were answered");
}
