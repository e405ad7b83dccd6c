//! Probes, metrics, gRPC health and reflection, and the operators' socket.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use pilothouse_controller::transport::listeners::AdminSocket;
use pilothouse_controller::{ControllerError, ControllerParts};
use pilothouse_net::connect_to;
use pilothouse_proto::admin::{ChangeRequest, Readdress, change_request::Change};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_tls::Security;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ListServiceResponse, ServerReflectionRequest};

use support::controllers::cluster::{Cluster, eventually};
use support::controllers::router::{Session, hello, named, register, registration};
use support::http::get;
use support::ports::free_port;

#[tokio::test(flavor = "multi_thread")]
async fn probes_name_their_checks_and_metrics_count_events() {
    let mut cluster = Cluster::of(1).await;
    let blank = cluster.newcomer("controller-2").await;
    let (controller, blank) = (&cluster.controllers[0], &cluster.controllers[blank]);
    assert_eq!(get(controller.http.port(), "/livez").await.unwrap().0, 200);
    let (status, ready) = get(controller.http.port(), "/readyz?verbose").await.unwrap();
    assert_eq!(status, 200, "{ready}");
    for check in ["storage", "member", "leader", "caught-up", "list", "draining"] {
        assert!(ready.contains(&format!("[+] {check} ok")), "{ready}");
    }
    let (status, unready) = get(blank.http.port(), "/readyz").await.unwrap();
    assert!(status == 503 && unready.contains("[-] member failed"), "{unready}");

    register(controller.router, registration("edge-1", 1, 1)).await.unwrap();
    let (mut session, _) = Session::welcomed(controller.router, hello("edge-1", 1)).await;
    session.adopt().await;
    let (_, metrics) = get(controller.http.port(), "/metrics").await.unwrap();
    for line in [
        "pilothouse_raft_leader 1",
        "pilothouse_raft_leads 1",
        "pilothouse_raft_term 1",
        "pilothouse_limit_max{limit=\"log_garbage_bytes\"} 2147483648",
        "pilothouse_sessions 1",
        "pilothouse_list_epoch 1",
        "pilothouse_registrations_total{effect=\"new\"} 1",
        "pilothouse_registration_entries_total 1",
    ] {
        assert!(
            metrics.lines().any(|found| found == line),
            "{line} is not in\n{metrics}"
        );
    }
}

async fn channel(port: SocketAddr) -> tonic::transport::Channel {
    tonic::transport::Endpoint::from_shared(format!("http://{port}"))
        .unwrap()
        .connect()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_health_and_reflection_answer_on_the_router_port() {
    let mut cluster = Cluster::of(1).await;
    let blank = cluster.newcomer("controller-2").await;
    let status = async |port: SocketAddr| {
        let mut health = HealthClient::new(channel(port).await);
        let request = HealthCheckRequest {
            service: "pilothouse.router.v1.RouterControl".into(),
        };
        health
            .check(request)
            .await
            .ok()
            .map(|answer| answer.into_inner().status())
    };
    let (serving, waiting) = (cluster.controllers[0].router, cluster.controllers[blank].router);
    eventually("it serves", async || {
        (status(serving).await == Some(ServingStatus::Serving)).then_some(())
    })
    .await;
    eventually("it waits", async || {
        (status(waiting).await == Some(ServingStatus::NotServing)).then_some(())
    })
    .await;

    let mut reflection = ServerReflectionClient::new(channel(serving).await);
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request,
    };
    let mut answers = reflection
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap()
        .into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(ListServiceResponse { service })) = answer else {
        panic!("{answer:?}")
    };
    assert!(
        service
            .iter()
            .any(|service| service.name == "pilothouse.router.v1.RouterControl"),
        "{service:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_on_the_host_use_a_socket_that_only_they_can_open() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("admin.sock");
    // The socket of a dead process. It never listens, because the child of another test may inherit it for a moment.
    tokio::net::UnixSocket::new_stream().unwrap().bind(&path).unwrap();
    let socket = AdminSocket::bind(&path).await.unwrap();
    let mode = std::fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let refused = AdminSocket::bind(&path).await;
    assert!(
        matches!(refused, Err(ControllerError::Socket { .. })),
        "a socket in use is not replaced"
    );

    let mut cluster = Cluster::with(0, ControllerParts::default()).await;
    let controller = cluster.founder_with(Some(socket)).await;
    cluster.serves(controller).await;
    let mut client = AdminClient::connect(&[], Some(path.clone()), Security::default())
        .await
        .unwrap();
    assert_eq!(client.status().await.unwrap().leader, 1);
    cluster.stop(controller).await;
    assert!(!path.exists(), "a stop removes the socket");
}

#[tokio::test(flavor = "multi_thread")]
async fn address_change_never_removes_the_member_from_the_list() {
    let cluster = Cluster::of(3).await;
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    session.adopt_until(&[1, 2, 3]).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let new = format!("http://{}", listener.local_addr().unwrap());
    let readdress = Readdress {
        id: 2,
        router: vec![new.clone()],
        ..Readdress::default()
    };
    assert!(cluster.change(1, Change::Readdress(readdress)).await.unwrap().done);
    loop {
        let list = session.adopt().await;
        assert_eq!(named(&list), [1, 2, 3]);
        if list.controllers[1].endpoints == [new.clone()] {
            break;
        }
    }
}

/// Accepts connections at one address and forwards them to another.
async fn pass_on(at: SocketAddr, to: SocketAddr) -> tokio::task::JoinHandle<()> {
    let listener = tokio::net::TcpListener::bind(at).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut inner = connect_to(to).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut from, &mut inner).await;
            });
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_new_address_keeps_the_old_ones() {
    let cluster = Cluster::of(3).await;
    let new = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let url = |address: SocketAddr| format!("http://{address}");
    let start = async |readdress, wait| {
        let request = ChangeRequest {
            change: Some(Change::Readdress(readdress)),
            wait,
            ..Default::default()
        };
        cluster.admin_of(1).await.change(request).await.unwrap()
    };
    let readdress = async |readdress| {
        let mut progress = start(readdress, false).await;
        while !progress.next().await?.unwrap().done {}
        Ok::<_, ClientError>(())
    };
    let peer = |to| Readdress {
        id: 2,
        peer: vec![url(to)],
        ..Default::default()
    };
    let peers = async || {
        let status = cluster.controllers[0].admin_client().await.status().await.unwrap();
        status.members.into_iter().find(|member| member.id == 2).unwrap().peer
    };
    let both = vec![url(cluster.controllers[1].peer), url(new)];

    // Another controller listens at the new address.
    let other = pass_on(new, cluster.controllers[2].peer).await;
    let refused = readdress(peer(new)).await.unwrap_err().to_string();
    assert!(
        refused.contains(&url(new)) && refused.contains("controller-3") && refused.contains("stay beside"),
        "{refused}"
    );
    assert_eq!(peers().await, both);
    other.abort();
    let _ = other.await;

    // Nothing listens there, and the operator waits.
    let mut progress = start(peer(new), true).await;
    while !progress.next().await.unwrap().unwrap().message.contains("to listen at") {}
    assert_eq!(peers().await, both);

    // The member itself listens there: the command succeeds, and so does the way back.
    let _it = pass_on(new, cluster.controllers[1].peer).await;
    while !progress.next().await.unwrap().unwrap().done {}
    assert_eq!(peers().await, [url(new)]);
    readdress(peer(cluster.controllers[1].peer)).await.unwrap();
    assert_eq!(peers().await, [url(cluster.controllers[1].peer)]);

    // A router address has to accept connections at least.
    let nowhere = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let router = Readdress {
        id: 2,
        router: vec![url(nowhere)],
        ..Default::default()
    };
    let refused = readdress(router).await.unwrap_err().to_string();
    assert!(refused.contains(&url(nowhere)), "{refused}");
}
