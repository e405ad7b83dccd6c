//! The ports of a running controller: which services each of them serves, and within which limits.
//!
//! The router port serves routers. The admin port and the admin socket serve operators, and the peer port serves other
//! controllers. The HTTP port serves probes, metrics and the dashboard. `stopping` closes the ports in two steps, first
//! with `stop_outside` and then with `stop_peers`.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};

use super::wiring::Controller;
use crate::admin::dashboard;
use crate::admin::service::AdminService;
use crate::health::inspection;
use crate::routers::SessionTimeouts;
use crate::routers::service;
use crate::transport::accept::{CONNECTIONS_PER_ROUTER, Connection, Connections, Limits, LocalSocket, SecuredTcp};
use crate::transport::connection_quotas::ConnectionQuotas;
use crate::transport::guard;
use crate::transport::guard::{Judge, guarded};
use crate::transport::listeners::{AdminSocket, Listeners};
use crate::transport::server::{Handler, handler, serve};
use pilothouse_domain::access::{self, Bearer, IdentityStatus};
use pilothouse_ops::HttpService;
use pilothouse_ops::host::descriptors;
use pilothouse_ops::http::{Client, serve_callers};
use pilothouse_proto::DESCRIPTORS;
use pilothouse_raft::{Accepted, Node, Threads};
use pilothouse_tls::ListenerKind;

/// Most connections of one controller to the peer port. This is several times what streams, votes and requests need. It
/// is only an eighth of the port's limit, so that no controller, least of all a former member, can lock the others out.
const PEER_CONNECTIONS_PER_IDENTITY_MAX: usize = 64;
/// How often the gRPC health service checks whether routers are served.
const HEALTH_EVERY: Duration = Duration::from_millis(200);
/// Most handshakes of the peer port in one round of tasks. They share Raft's worker, and a heartbeat needs several such
/// rounds.
const PEER_HANDSHAKES_MAX: usize = 4;
/// Worker threads for the requests of operators: one may be busy with a long one.
pub(crate) const OPERATOR_WORKERS: usize = 2;
/// Time between a ban and the end of the open connections.
const BANNED_CLOSED_AFTER: Duration = Duration::from_millis(400);
/// Time between a controller's removal and the end of its connections. The controller may have forwarded its own
/// removal, and the response to that is sent only after the controller has learned that it is removed.
const REMOVED_CLOSED_AFTER: Duration = Duration::from_millis(2_500);
/// How often the ports are searched for revoked identities that connected again.
const REVOKED_LOOKED_FOR_EVERY: Duration = Duration::from_secs(5);
/// Time for open streams to end at a stop, before their connections are closed.
pub(crate) const CLOSE_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Ports {
    /// Stops the router port, the admin port and the admin socket.
    stop: CancellationToken,
    /// Stops the peer port and the HTTP port.
    stop_peers: CancellationToken,
    /// The connections of the router port, the admin port, the admin socket, the peer port and the HTTP port.
    connections: [Connections; 5],
    /// The tasks of the router port, the admin port and the admin socket.
    outside: Vec<JoinHandle<()>>,
    http: JoinHandle<()>,
    peers: JoinHandle<()>,
    _socket: Option<AdminSocket>,
    _operators: Threads,
}

impl Ports {
    /// Serves every port. The HTTP port serves `surface`, which has the metrics and the liveness probe, and also this
    /// controller's checks of itself and the dashboard. Admin calls run on the threads of `operators`, so that they do
    /// not wait while a list is sent to all sessions.
    pub(crate) fn start(
        controller: &Arc<Controller>,
        listeners: Listeners,
        surface: HttpService,
        timeouts: SessionTimeouts,
        operators: Threads,
    ) -> Self {
        let stop = CancellationToken::new();
        let stop_peers = CancellationToken::new();
        let connections = port_connections(controller);
        let [routers, admins, local, peers, probes] = &connections;
        let Listeners {
            peer,
            router,
            admin,
            http,
            mut socket,
        } = listeners;

        let mut outside = Vec::new();
        let tasks = &controller.tasks;
        // On the router port, `Certificates` makes the TLS handshake, so that it can note each router's certificate.
        let incoming = routers.incoming(router, controller.context.certificates.clone());
        let routes = router_handler(controller, timeouts);
        outside.push(tasks.spawn("router port", serve(incoming, routes, None, stop.clone())));
        // The port and the socket share the limits of this service.
        let service = controller.admin_service();
        let dashboard = dashboard::routes(
            controller.admin_service(),
            controller.context.config.clone(),
            stop.clone(),
        );
        // Until `entered` is dropped, new tasks are spawned on the operators' threads.
        let entered = operators.handle.enter();
        // Responses to operators wait for the audit trail, so it is written on the same threads.
        tasks.spawn_until_stop("audit", controller.audit.clone().write_entries());
        let incoming = admins.incoming(admin, SecuredTcp(controller.security.clone(), ListenerKind::Admin));
        let routes = handler(admin_routes(controller, &service));
        outside.push(tasks.spawn(
            "admin port",
            serve(incoming, routes, Some(dashboard.clone()), stop.clone()),
        ));
        if let Some(socket) = socket.as_mut().and_then(AdminSocket::take) {
            let incoming = local.incoming(socket, LocalSocket);
            let routes = handler(admin_routes(controller, &service));
            outside.push(tasks.spawn(
                "admin socket",
                serve(incoming, routes, Some(dashboard.clone()), stop.clone()),
            ));
        }
        drop(entered);
        let node = controller.node.clone();
        // The cluster's id is random, and a client without a certificate never gets it.
        let cluster_id = move || {
            node.me()
                .cluster
                .map(|(id, _)| id.to_bytes().to_vec())
                .unwrap_or_default()
        };
        let surface = HttpService {
            alias_key: Some(Arc::new(cluster_id)),
            checks: inspection::checks(&controller.inspector),
            routes: dashboard,
            ..surface
        };
        let http_port = serve_probes(controller, probes, http, surface, stop_peers.clone());

        let peer_port = serve_peers(controller, peers, peer, stop_peers.clone());
        watch_revocations(controller, &connections);
        Self {
            stop,
            stop_peers,
            connections,
            outside,
            http: http_port,
            peers: peer_port,
            _socket: socket,
            _operators: operators,
        }
    }

    /// Closes the ports of routers and operators: they accept no new connections, and open streams end by themselves or
    /// are closed.
    pub(crate) async fn stop_outside(&mut self) {
        self.stop.cancel();
        // The HTTP port stays open until the end, so that probes see the stop.
        let ended = futures::future::join_all(self.outside.iter_mut());
        if tokio::time::timeout(CLOSE_WITHIN, ended).await.is_err() {
            let [routers, admins, local, ..] = &self.connections;
            let outside = [routers, admins, local];
            let open: usize = outside.iter().map(|port| port.count()).sum();
            tracing::debug!(open, "close connections that did not end");
            outside.into_iter().for_each(Connections::close_all);
        }
        self.outside.clear();
    }

    /// Closes what is left: the peer port and the port for probes.
    pub(crate) async fn stop_peers(&mut self) {
        self.stop_peers.cancel();
        self.connections.iter().for_each(Connections::close_all);
        let ended = futures::future::join_all(self.outside.iter_mut().chain([&mut self.http, &mut self.peers]));
        if tokio::time::timeout(CLOSE_WITHIN, ended).await.is_err() {
            tracing::debug!("left connections open at the end");
        }
    }
}

impl Drop for Ports {
    /// The ports of a controller that was dropped without a stop are released, too.
    fn drop(&mut self) {
        self.stop.cancel();
        self.stop_peers.cancel();
        self.connections.iter().for_each(Connections::close_all);
    }
}

/// The connections of each port, with its limits.
fn port_connections(controller: &Controller) -> [Connections; 5] {
    let quotas = ConnectionQuotas::within(descriptors::limit());
    let connections = |port, limits| Connections::new(limits, controller.metrics.connections_refused(port));
    let routers = connections(
        "router",
        Limits::of(quotas.routers)
            .with_few_anonymous()
            .with_pace(CONNECTIONS_PER_ROUTER),
    );
    let admins = connections("admin", Limits::of(quotas.admins));
    let peers = connections(
        "peer",
        Limits {
            per_identity: PEER_CONNECTIONS_PER_IDENTITY_MAX,
            handshakes: PEER_HANDSHAKES_MAX,
            ..Limits::of(quotas.peers)
        },
    );
    let local = connections("socket", Limits::of(quotas.socket));
    let probes = connections("http", Limits::of(quotas.probes).with_anonymous_probes());
    [routers, admins, local, peers, probes]
}

fn serve_probes(
    controller: &Controller,
    probes: &Connections,
    listener: TcpListener,
    surface: HttpService,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let incoming = probes.incoming(listener, SecuredTcp(controller.security.clone(), ListenerKind::Http));
    let client_of = |io: &Connection<_>| Client {
        caller: io.caller().clone(),
        is_on_loopback: io.is_on_loopback(),
    };
    let serving = serve_callers(incoming, client_of, surface, stop.cancelled_owned());
    controller.tasks.spawn("http port", serving)
}

fn serve_peers(
    controller: &Controller,
    peers: &Connections,
    listener: TcpListener,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let routes = Routes::new(controller.relay_service().server()).add_service(controller.node.peer_service());
    let routes = guarded(routes, judge(controller));
    let node = controller.node.clone();
    let incoming = peers
        .incoming(listener, SecuredTcp(controller.security.clone(), ListenerKind::Peer))
        .map_ok(|connection| {
            let peer = Accepted {
                caller: connection.caller().clone(),
                source: connection.address(),
            };
            (connection, peer)
        });
    controller.tasks.spawn("peer port", async move {
        if let Err(error) = node.serve_peers_on(incoming, routes, stop.cancelled_owned()).await {
            tracing::error!(%error, "the peer port ended; restart this controller");
        }
    })
}

/// The handler of the router port. Nearly all calls are for `RouterControl`, so they skip tonic's table of routes and
/// its layers.
fn router_handler(controller: &Arc<Controller>, timeouts: SessionTimeouts) -> Handler {
    let control = controller.router_service(timeouts);
    let judge = judge(controller);
    let others = handler(other_router_routes(controller));
    Arc::new(move |call| {
        if !call.path().starts_with(service::PATH_PREFIX) {
            return others(call);
        }
        match guard::check(&judge, call.path(), &call.caller) {
            Ok(()) => control.serve(call),
            Err(denied) => call.refuse(denied),
        }
    })
}

/// The services of the router port besides `RouterControl`: enrolment, gRPC health and reflection.
fn other_router_routes(controller: &Arc<Controller>) -> Routes {
    let health = start_health_service(
        controller,
        &[
            ("pilothouse.router.v1.RouterControl", |controller| {
                controller.context.serving.check().is_ok()
            }),
            ("pilothouse.enrolment.v1.Enrolment", |controller| {
                controller.context.serving.check().is_ok()
                    && controller.enroller.authority.issuer.is_some()
                    && has_leader(controller)
            }),
        ],
    );
    let routes = Routes::new(controller.enroller.clone().server()).add_service(health);
    guarded(
        with_reflection(
            routes,
            &[
                "pilothouse.router.v1.RouterControl",
                "pilothouse.enrolment.v1.Enrolment",
            ],
        ),
        judge(controller),
    )
}

/// Decides which calls a caller may make, according to the applied state.
fn judge(controller: &Controller) -> Judge {
    let node = controller.node.clone();
    let metrics = controller.metrics.clone();
    Arc::new(move |path, caller| {
        let status = |role| node.read(|state| state.identity_status(role, caller.made_s()));
        let standing = caller.role().map(status).unwrap_or_default();
        access::judge(path, caller, standing)
            .map(drop)
            .inspect_err(|why| metrics.call_denied(why.code()))
    })
}

fn admin_routes(controller: &Arc<Controller>, service: &AdminService) -> Routes {
    let health = start_health_service(controller, &[("pilothouse.admin.v1.Admin", has_leader)]);
    let routes = Routes::new(service.clone().server()).add_service(health);
    guarded(
        with_reflection(routes, &["pilothouse.admin.v1.Admin"]),
        judge(controller),
    )
}

/// Adds gRPC reflection for one port, in both versions that clients use. Everything else works without it, so a failure
/// is only logged.
fn with_reflection(routes: Routes, services: &[&str]) -> Routes {
    let builder = || {
        let builder = tonic_reflection::server::Builder::configure();
        let builder = builder
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
        let names = services.iter().chain(&["grpc.health.v1.Health"]);
        names.fold(builder, |builder, service| builder.with_service_name(*service))
    };
    match (builder().build_v1(), builder().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => routes.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => {
            tracing::warn!(%error, "gRPC reflection is not available");
            routes
        }
    }
}

/// The name of a gRPC service, and whether it can do its work.
type ServiceHealth = (&'static str, fn(&Controller) -> bool);

fn has_leader(controller: &Controller) -> bool {
    !controller.context.serving.is_removed() && controller.context.serving.leader().leader.is_some()
}

/// Returns the gRPC health service of one port, and starts the task that keeps it current. The first of `services` also
/// decides the health of the port as a whole.
fn start_health_service(
    controller: &Arc<Controller>,
    services: &'static [ServiceHealth],
) -> HealthServer<impl Health + use<>> {
    let (reporter, server) = tonic_health::server::health_reporter();
    let watched = controller.clone();
    controller.tasks.spawn_until_stop("health", async move {
        // The empty name stands for the whole port.
        let services: Vec<ServiceHealth> = services.iter().copied().chain([("", services[0].1)]).collect();
        let mut reported = vec![None; services.len()];
        loop {
            for ((name, serves), reported) in services.iter().zip(&mut reported) {
                let status = if serves(&watched) {
                    ServingStatus::Serving
                } else {
                    ServingStatus::NotServing
                };
                if reported.replace(status) != Some(status) {
                    reporter.set_service_status(name, status).await;
                }
            }
            tokio::time::sleep(HEALTH_EVERY).await;
        }
    });
    server
}

/// Starts the two tasks that close the connections of revoked identities. One is for banned routers and operators, and
/// for certificates from before a router's ban (`replaced`). The other is for removed controllers (`retired`).
fn watch_revocations(controller: &Controller, connections: &[Connections; 5]) {
    let Controller { node, tasks, .. } = controller;
    let bans = close_the_revoked(
        node.clone(),
        connections.clone(),
        |standing| standing.banned || standing.replaced,
        BANNED_CLOSED_AFTER,
    );
    tasks.spawn_until_stop("bans", bans);
    let removals = close_the_revoked(
        node.clone(),
        connections.clone(),
        |standing| standing.retired,
        REMOVED_CLOSED_AFTER,
    );
    tasks.spawn_until_stop("removals", removals);
}

/// Closes the connections of revoked identities. Their new calls are rejected as soon as the revocation is applied
/// here, but open connections end a moment later: a farewell, or the response to the operator who removed them, may
/// still be on its way.
async fn close_the_revoked(
    node: Node,
    connections: [Connections; 5],
    is_revoked: fn(IdentityStatus) -> bool,
    after: Duration,
) {
    let mut standings = node.access_changes();
    // Only the first closing after a change is logged, because a revoked identity may connect again and again.
    let mut is_news = true;
    loop {
        // This marks the changes of access so far as seen, so that the wait at the end of the loop is for a later one.
        standings.borrow_and_update();
        // An identity that is revoked during the wait has its own wait after this one.
        let revoked = connections
            .each_ref()
            .map(|port| (port, revoked_bearers(&node, port, is_revoked)));
        tokio::time::sleep(after).await;
        for (port, bearers) in revoked {
            for bearer in bearers {
                let closed = port.close(&bearer);
                if is_news && closed > 0 {
                    tracing::info!(role = %bearer.role, closed, "closed the connections of a revoked identity");
                }
            }
        }
        // A revoked identity that connects again gets the reason with its first call, and is then disconnected.
        is_news = match tokio::time::timeout(REVOKED_LOOKED_FOR_EVERY, standings.changed()).await {
            Ok(Ok(())) => true,
            Ok(Err(_node_stopped)) => return,
            Err(_no_change) => false,
        };
    }
}

/// The revoked identities that have connections to a port. A `Bearer` is an identity with the issue time of its
/// certificate.
fn revoked_bearers(node: &Node, port: &Connections, is_revoked: fn(IdentityStatus) -> bool) -> Vec<Bearer> {
    // A port may have thousands of identities, so they are listed only if any identity is revoked.
    if !is_revoked(node.read(|state| state.revocations())) {
        return Vec::new();
    }
    port.identities()
        .into_iter()
        .filter(|bearer| is_revoked(node.read(|state| state.identity_status(&bearer.role, Some(bearer.made_s)))))
        .collect()
}
