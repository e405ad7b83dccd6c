//! Fake controllers in memory: each sends the lists that it is given, true or false.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use crate::Connector;
use crate::fixtures::CLUSTER;
use crate::sessions::{ConnectError, Connected};
use pilothouse_conformance::server::{Connection, Event, Service};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_server::RouterControlServer;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerHeartbeat, ListUpdate, RegisterResponse, Welcome};

const HEARTBEAT_MS: u32 = 30_000;

/// A controller as routers see it.
#[derive(Default)]
struct Controller {
    up: bool,
    /// Lists that each new session receives.
    lists: Vec<ListUpdate>,
    sessions: Vec<Arc<Connection>>,
}

/// All controllers by id, at `10.0.0.ID`.
#[derive(Clone, Default)]
pub(super) struct Network(Arc<Mutex<BTreeMap<u64, Controller>>>);

impl Network {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Controller>> {
        self.0.lock()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.lock().keys().copied().collect()
    }

    /// Sends these lists to the current and later sessions of a controller.
    pub(super) fn sends(&self, id: u64, lists: Vec<ListUpdate>) {
        let mut controllers = self.lock();
        let controller = controllers.entry(id).or_default();
        controller.lists = lists;
        for session in &controller.sessions {
            for list in &controller.lists {
                // The send fails if the router has left the session.
                session.send(Kind::Update(list.clone()));
            }
        }
    }

    /// Brings a controller up, or takes it down, which ends its sessions. A new id adds a controller.
    pub(super) fn set_running(&self, id: u64, up: bool) {
        let mut controllers = self.lock();
        let controller = controllers.entry(id).or_default();
        controller.up = up;
        if !up {
            controller.sessions.clear();
        }
    }

    /// Welcomes the session of one connection, and answers its heartbeats.
    async fn serve(self, id: u64, mut events: mpsc::Receiver<Event>) {
        let welcome = Welcome {
            protocol: 2,
            cluster_id: cluster_bytes(),
            controller_id: id,
            leader_hint: id,
            heartbeat_ms: HEARTBEAT_MS,
            ..Welcome::default()
        };
        let heartbeat = ControllerHeartbeat {
            leader_hint: id,
            ..ControllerHeartbeat::default()
        };
        // The controller owns the session, and ends it when it goes down.
        let mut session = Weak::new();
        while let Some(event) = events.recv().await {
            let mut controllers = self.lock();
            let Some(controller) = controllers.get_mut(&id).filter(|controller| controller.up) else {
                continue;
            };
            match event {
                Event::Opened { connection, .. } => {
                    let lists = controller.lists.iter().cloned().map(Kind::Update);
                    for kind in std::iter::once(Kind::Welcome(welcome.clone())).chain(lists) {
                        connection.send(kind);
                    }
                    let connection = Arc::new(connection);
                    session = Arc::downgrade(&connection);
                    controller.sessions.push(connection);
                }
                Event::Message { kind, .. } => {
                    if let (FromRouter::Heartbeat(_), Some(session)) = (*kind, session.upgrade()) {
                        session.send(Kind::Heartbeat(heartbeat.clone()));
                    }
                }
                Event::Ended { .. } => controller.sessions.retain(|open| Arc::as_ptr(open) != session.as_ptr()),
            }
        }
    }
}

impl Connector for Network {
    fn connect(&self, endpoint: Endpoint, _: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        let network = self.clone();
        let id: u64 = endpoint.host().rsplit('.').next().unwrap().parse().unwrap();
        Box::pin(async move {
            if !network.lock().get(&id).is_some_and(|controller| controller.up) {
                return Err(failed("connection refused"));
            }
            let (service, events) = service();
            tokio::spawn(network.serve(id, events));
            connect_in_memory(service, id).await
        })
    }
}

pub(super) fn failed(reason: &str) -> ConnectError {
    ConnectError {
        reason: reason.to_owned(),
    }
}

/// The service of one connection. It accepts every registration.
pub(super) fn service() -> (Service, mpsc::Receiver<Event>) {
    Service::new(|| {
        Ok(RegisterResponse {
            // 1 is `EFFECT_NEW`.
            effect: 1,
            cluster_id: cluster_bytes(),
        })
    })
}

/// Connects to a service that has the certificate of this controller.
pub(super) async fn connect_in_memory(service: Service, id: u64) -> Result<Connected, ConnectError> {
    let (client, server) = tokio::io::duplex(64 * 1024);
    let accepted = futures::stream::iter([Ok::<DuplexStream, io::Error>(server)]);
    tokio::spawn(
        tonic::transport::Server::builder()
            .add_service(RouterControlServer::new(service))
            .serve_with_incoming(accepted),
    );
    let mut client = Some(TokioIo::new(client));
    let once = tower::service_fn(move |_| {
        let stream = client
            .take()
            .ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused));
        async move { stream }
    });
    let channel = tonic::transport::Endpoint::from_static("http://controller")
        .connect_with_connector(once)
        .await;
    let channel = channel.map_err(|why| failed(&why.to_string()))?;
    let principal = Some(format!("spiffe://test/controller/{id}").parse().unwrap());
    Ok(Connected { channel, principal })
}

fn cluster_bytes() -> Vec<u8> {
    ClusterId::from_u128(CLUSTER).to_bytes().to_vec()
}
