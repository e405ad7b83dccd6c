//! Controllers in memory: each serves sessions and sends the lists that it is given, true or false.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::Connector;
use crate::fixtures::CLUSTER;
use crate::sessions::{ConnectError, Connected};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_server::{RouterControl, RouterControlServer};
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    ControllerHeartbeat, ControllerMessage, ListUpdate, RegisterRequest, RegisterResponse, RouterMessage, WatchRequest,
    Welcome,
};

const HEARTBEAT_MS: u32 = 30_000;
const MESSAGES_MAX: usize = 256;

type Outgoing = mpsc::Sender<Result<ControllerMessage, Status>>;

/// A controller as routers see it.
#[derive(Default)]
struct Controller {
    up: bool,
    /// Lists that each new session receives.
    lists: Vec<ListUpdate>,
    sessions: Vec<Outgoing>,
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
        for (session, list) in controller
            .sessions
            .iter()
            .flat_map(|session| controller.lists.iter().map(move |list| (session, list)))
        {
            // The send fails if the router has left the session.
            let _ = session.try_send(Ok(ControllerMessage {
                kind: Some(Kind::Update(list.clone())),
            }));
        }
    }

    pub(super) fn set_up(&self, id: u64, up: bool) {
        let mut controllers = self.lock();
        let controller = controllers.entry(id).or_default();
        controller.up = up;
        if !up {
            controller.sessions.clear();
        }
    }
}

impl Connector for Network {
    fn connect(&self, endpoint: Endpoint, _: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        let (network, id) = (
            self.clone(),
            endpoint.host().rsplit('.').next().unwrap().parse::<u64>().unwrap(),
        );
        Box::pin(async move {
            let failed = |reason: &str| ConnectError {
                reason: reason.to_owned(),
            };
            if !network.lock().get(&id).is_some_and(|controller| controller.up) {
                return Err(failed("connection refused"));
            }
            let (client, server) = tokio::io::duplex(64 * 1024);
            let service = RouterControlServer::new(Service { id, network });
            let accepted = futures::stream::iter([Ok::<DuplexStream, io::Error>(server)]);
            tokio::spawn(
                tonic::transport::Server::builder()
                    .add_service(service)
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
        })
    }
}

struct Service {
    id: u64,
    network: Network,
}

type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl RouterControl for Service {
    type SessionStream = Messages<ControllerMessage>;
    type WatchStream = Messages<ListUpdate>;

    async fn register(&self, _: Request<RegisterRequest>) -> Result<Response<RegisterResponse>, Status> {
        Ok(Response::new(RegisterResponse {
            effect: 1,
            cluster_id: cluster_bytes(),
        }))
    }

    async fn session(
        &self,
        request: Request<Streaming<RouterMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (session, messages) = mpsc::channel(MESSAGES_MAX);
        let welcome = Kind::Welcome(Welcome {
            protocol: 2,
            cluster_id: cluster_bytes(),
            controller_id: self.id,
            leader_hint: self.id,
            heartbeat_ms: HEARTBEAT_MS,
            ..Welcome::default()
        });
        let mut controllers = self.network.lock();
        let controller = controllers.get_mut(&self.id).filter(|controller| controller.up);
        let controller = controller.ok_or_else(|| Status::unavailable("the controller has stopped"))?;
        for kind in std::iter::once(welcome).chain(controller.lists.iter().cloned().map(Kind::Update)) {
            session.try_send(Ok(ControllerMessage { kind: Some(kind) })).unwrap();
        }
        tokio::spawn(answer_heartbeats(self.id, request.into_inner(), session.downgrade()));
        controller.sessions.retain(|session| !session.is_closed());
        controller.sessions.push(session);
        Ok(Response::new(Box::pin(ReceiverStream::new(messages))))
    }

    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("current routers use sessions"))
    }
}

fn cluster_bytes() -> Vec<u8> {
    ClusterId::from_u128(CLUSTER).to_bytes().to_vec()
}

async fn answer_heartbeats(
    leader_hint: u64,
    mut incoming: Streaming<RouterMessage>,
    session: mpsc::WeakSender<Result<ControllerMessage, Status>>,
) {
    while let Some(Ok(message)) = incoming.next().await {
        let Some(session) = session.upgrade() else { return };
        if matches!(message.kind, Some(FromRouter::Heartbeat(_))) {
            let heartbeat = Kind::Heartbeat(ControllerHeartbeat {
                leader_hint,
                ..ControllerHeartbeat::default()
            });
            let _ = session.try_send(Ok(ControllerMessage { kind: Some(heartbeat) }));
        }
    }
}
