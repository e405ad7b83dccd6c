//! Revoked access: banned routers and removed controllers.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use pilothouse_controller::transport::accept::ANONYMOUS_CONNECTIONS_MAX;
use pilothouse_domain::ids::{AdminId, RouterId};
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{AddMember, ChangeProgress, ChangeRequest};
use pilothouse_proto::peer::IdentifyRequest;
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_rpc::client::AdminClient;
use pilothouse_rpc::status::reason_of;
use pilothouse_tls::{Security, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tonic::transport::Channel;

use super::enrolment::{Host, token};
use super::{anonymous_client, channel};
use support::controllers::cluster::{Cluster, Controller, PATIENCE, eventually};
use support::controllers::router::{Session, hello, registration};
use support::pki::Pki;

async fn session(channel: Channel, router: &str) -> Session {
    let mut session = Session::over(channel).await;
    session.say(Says::Hello(hello(router, 1))).await;
    assert!(matches!(session.next().await, Some(Ok(Kind::Welcome(_)))));
    session.adopt().await;
    session
}

/// Reads until the session ends, and returns the reason.
async fn end_reason(session: &mut Session) -> Option<String> {
    let mut reason = None;
    while let Some(Ok(message)) = session.next().await {
        if let Kind::Goodbye(goodbye) = message {
            reason = Some(goodbye.reason);
        }
    }
    reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ban_revokes_a_certificate_everywhere() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let (mut banned, mut others) = (Vec::new(), Vec::new());
    for controller in &cluster.controllers {
        let open = async |role| channel(&cluster, pki.security(role), controller.router).await.unwrap();
        let stolen = open("router/edge-1").await;
        banned.push((session(stolen.clone(), "edge-1").await, stolen));
        others.push(session(open("router/edge-2").await, "edge-2").await);
    }
    let mut operator = cluster.admin_of(cluster.follower().await).await;
    operator.ban(&RouterId::new("edge-1").unwrap()).await.unwrap();
    for (session, _) in &mut banned {
        assert_eq!(
            end_reason(session).await.as_deref(),
            Some("banned"),
            "the goodbye names the reason"
        );
    }
    for (_, stolen) in banned {
        // The same channel reconnects, and every call on it is rejected.
        let refused = eventually("the stolen certificate is refused by name", async || {
            let refused = RouterControlClient::new(stolen.clone())
                .register(registration("edge-1", 2, 1))
                .await;
            reason_of(&refused.unwrap_err()).map(str::to_owned)
        })
        .await;
        assert_eq!(refused, "banned");
    }
    for session in &mut others {
        assert!(
            session.next().await.is_some_and(|message| message.is_ok()),
            "other sessions stay open"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_revokes_a_controllers_certificate() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let leader = cluster.leader().await;
    let victim = (0..3).find(|controller| *controller != leader).unwrap();
    let id = cluster.controllers[victim].id().unwrap();
    let mut open = Vec::new();
    for controller in (0..3)
        .filter(|controller| *controller != victim)
        .map(|controller| &cluster.controllers[controller])
    {
        let stolen = channel(&cluster, pki.security(&format!("controller/{id}")), controller.peer)
            .await
            .unwrap();
        RaftPeerClient::new(stolen.clone())
            .identify(IdentifyRequest {})
            .await
            .unwrap();
        open.push(stolen);
    }
    cluster.change(leader, Change::Remove(id.get())).await.unwrap();
    for stolen in open {
        let reason = eventually("the removed controller is refused by name", async || {
            let refused = RaftPeerClient::new(stolen.clone())
                .identify(IdentifyRequest {})
                .await
                .err()?;
            reason_of(&refused).map(str::to_owned)
        })
        .await;
        assert_eq!(reason, "retired");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_removed_through_itself_still_reports_the_outcome() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let leader = cluster.leader().await;
    let (id, other) = (cluster.controllers[leader].id().unwrap(), (leader + 1) % 3);
    // The leader hands over first, so that another one removes it; it reports this over a connection that then closes.
    let endpoints = [leader, other].map(|controller| cluster.at(cluster.controllers[controller].admin));
    let mut operator = AdminClient::connect(&endpoints, None, pki.security("admin/alice"))
        .await
        .unwrap();
    let change = ChangeRequest {
        change: Some(Change::Remove(id.get())),
        wait: true,
        accept_stranded_routers: false,
        voters_min: 0,
    };
    let mut progress = operator.change(change).await.unwrap();
    let mut last = ChangeProgress::default();
    while let Some(next) = progress.next().await.unwrap() {
        last = next;
    }
    assert_eq!((last.done, last.member), (true, id.get()));
    let next = operator.transfer(None).await.unwrap();
    assert_ne!(next, Some(id), "the removed one does not take over");
    let members = operator.status().await.unwrap().members;
    assert!(
        members.len() == 2 && members.iter().all(|member| member.id != id.get()),
        "{members:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_joins_only_with_the_id_of_its_certificate() {
    let mut cluster = Cluster::secure(1).await;
    let second = cluster.newcomer("controller-2").await;
    let add = async |cluster: &Cluster, controller: usize| {
        let peer = cluster.at(cluster.controllers[controller].peer).to_string();
        cluster.change(0, Change::Add(AddMember { peer })).await
    };
    assert_eq!(add(&cluster, second).await.unwrap().member, 2);
    cluster.serves(second).await;
    // A used id is never assigned again, even to a controller with a certificate for it.
    let impostor = cluster.impostor("controller-3", 1).await;
    let refused = add(&cluster, impostor).await.unwrap_err();
    assert!(
        refused.to_string().contains("id 1") || refused.to_string().contains("controller 1"),
        "{refused}"
    );
}

/// A connection that has begun HTTP/2 and then stays silent.
async fn open_connection(cluster: &Cluster, security: &Security, to: SocketAddr) -> Stream {
    let mut stream = security.dial(&cluster.at(to)).await.unwrap().stream;
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .unwrap();
    stream.read_u8().await.unwrap();
    stream
}

/// Keeps a connection of [`open_connection`] alive until the other side closes it.
async fn answer_pings(mut stream: Stream) -> io::Result<()> {
    const PING: u8 = 6;
    const ACK: u8 = 1;
    loop {
        // The first byte of each frame is read already.
        let mut head = [0; 9];
        stream.read_exact(&mut head[1..]).await?;
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        stream.read_exact(&mut payload).await?;
        if head[3] == PING {
            head[4] = ACK;
            stream.write_all(&[&head[..], &payload[..]].concat()).await?;
            stream.flush().await?;
        }
        stream.read_u8().await?;
    }
}

/// Whether the other side closes it long before the timeout for silent connections.
async fn closes(stream: &mut Stream) -> bool {
    closes_within(stream, Duration::from_secs(10)).await
}

async fn closes_within(stream: &mut Stream, time: Duration) -> bool {
    let mut rest = Vec::new();
    timeout(time, stream.read_to_end(&mut rest)).await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_of_banned_and_removed_clients_are_closed() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let leader = cluster.leader().await;
    let victim = cluster.controllers[(0..3).find(|controller| *controller != leader).unwrap()]
        .id()
        .unwrap();
    let controller = &cluster.controllers[leader];
    let mut banned = open_connection(&cluster, &pki.security("router/edge-1"), controller.router).await;
    let mut removed = open_connection(
        &cluster,
        &pki.security(&format!("controller/{victim}")),
        controller.admin,
    )
    .await;
    let mut operator = cluster.admin_of(leader).await;
    operator.ban(&RouterId::new("edge-1").unwrap()).await.unwrap();
    assert!(closes(&mut banned).await, "the banned router's");
    let (node, mut last_seen) = (controller.running().node(), Instant::now());
    let leaves = eventually("it is no member any more", async || {
        let now = Instant::now();
        let is_member = node.read(|state| state.membership.as_ref().unwrap().membership.member(victim).is_some());
        if is_member {
            last_seen = now;
        }
        (!is_member).then_some(())
    });
    let (changed, ()) = tokio::join!(cluster.change(leader, Change::Remove(victim.get())), leaves);
    changed.unwrap();
    assert!(closes(&mut removed).await, "the removed controller's");
    assert!(
        last_seen.elapsed() >= Duration::from_secs(2),
        "it may wait for the response to its own removal"
    );
    // Such a connection is also closed when it comes back, although it sends nothing that could be rejected. The
    // second round shows this without a recent change of the state.
    for _ in 0..2 {
        let mut banned = open_connection(&cluster, &pki.security("router/edge-1"), controller.router).await;
        let mut removed = open_connection(
            &cluster,
            &pki.security(&format!("controller/{victim}")),
            controller.peer,
        )
        .await;
        assert!(closes(&mut banned).await && closes(&mut removed).await);
    }
}

/// The response to the operator who removes a controller may pass through that controller.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_revoked_client_has_time_for_its_last_response() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let mut operator = cluster.admin_of(0).await;
    let [first, second] = ["edge-1", "edge-2"].map(|id| RouterId::new(id).unwrap());
    let mut open = open_connection(&cluster, &pki.security("router/edge-2"), cluster.controllers[0].router).await;
    operator.ban(&first).await.unwrap();
    assert!(
        !closes_within(&mut open, Duration::from_millis(250)).await,
        "this client is not banned yet"
    );
    let began = Instant::now();
    operator.ban(&second).await.unwrap();
    assert!(closes(&mut open).await);
    assert!(began.elapsed() >= Duration::from_millis(400), "{:?}", began.elapsed());
}

/// Controllers that were never a member can connect to this port too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_identity_cannot_exhaust_the_peer_port() {
    const PER_IDENTITY_MAX: usize = 64;
    let cluster = Cluster::secure(1).await;
    let stranger = cluster.pki.as_ref().unwrap().security("controller/9");
    let mut open = Vec::new();
    for _ in 0..=PER_IDENTITY_MAX {
        // The peer port closes a connection that leaves its pings unanswered, whatever the limit.
        let stream = open_connection(&cluster, &stranger, cluster.controllers[0].peer).await;
        open.push(tokio::spawn(answer_pings(stream)));
    }
    assert!(
        timeout(PATIENCE, &mut open[0]).await.is_ok(),
        "the oldest connection of an identity makes room for its next"
    );
    assert!(
        timeout(Duration::from_millis(300), &mut open[1]).await.is_err(),
        "the others stay open"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oldest_anonymous_connection_is_closed_at_the_limit() {
    let cluster = Cluster::secure(1).await;
    let anonymous = anonymous_client(cluster.pki.as_ref().unwrap());
    let mut open = Vec::new();
    for _ in 0..=ANONYMOUS_CONNECTIONS_MAX {
        open.push(open_connection(&cluster, &anonymous, cluster.controllers[0].router).await);
    }
    assert!(closes(&mut open[0]).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_token_readmits_a_banned_router_but_not_its_old_key() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let edge = RouterId::new("edge-1").unwrap();
    pki.directory("router/edge-1");
    pki.issue_aged("router/edge-1", Duration::from_secs(3_600), Duration::from_secs(86_400));
    let stolen = pki.security("router/edge-1");
    let mut operator = cluster.admin_of(0).await;
    operator.ban(&edge).await.unwrap();
    let token = token(&cluster, 0, "edge-1").await;
    let host = Host::new();
    host.enroll(&token, &[]).await.is(0, "");
    let honest = Pki::security_in(&host.at("tls"), "router/edge-1");
    for controller in &cluster.controllers {
        eventually("the new certificate opens a session", async || {
            let channel = channel(&cluster, honest.clone(), controller.router).await.ok()?;
            RouterControlClient::new(channel)
                .register(registration("edge-1", 2, 1))
                .await
                .ok()
                .map(drop)
        })
        .await;
        let thief = channel(&cluster, stolen.clone(), controller.router).await.unwrap();
        let refused = RouterControlClient::new(thief)
            .register(registration("edge-1", 3, 1))
            .await
            .unwrap_err();
        assert_eq!(reason_of(&refused), Some("replaced"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn banned_admin_is_rejected_everywhere_until_the_ban_is_lifted() {
    let cluster = Cluster::secure(3).await;
    let pki = cluster.pki.as_ref().unwrap();
    let (mut alice, bob) = (cluster.admin_of(0).await, AdminId::new("bob").unwrap());
    assert!(alice.ban_admin(&bob, false).await.unwrap() && !alice.ban_admin(&bob, false).await.unwrap());
    let asks = async |controller: &Controller| {
        let mut bob = AdminClient::connect(&[cluster.at(controller.admin)], None, pki.security("admin/bob")).await?;
        bob.status().await.map(drop)
    };
    for controller in &cluster.controllers {
        eventually("it is rejected", async || {
            asks(controller)
                .await
                .err()
                .filter(|why| why.to_string().contains("banned"))
        })
        .await;
    }
    assert!(alice.ban_admin(&bob, true).await.unwrap());
    for controller in &cluster.controllers {
        eventually("the admin is accepted again", async || asks(controller).await.ok()).await;
    }
}
