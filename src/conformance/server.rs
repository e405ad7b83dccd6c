//! Fake controllers: gRPC servers that pass on as events what routers do. Other code receives these events, such as the
//! harness of a conformance run. That code decides what they send, through the `Connection` of each session.
//!
//! This is not the product's `RouterControl`. Real controllers serve it in `src/controller/routers/service.rs`.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::Stream;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::lists::CLUSTER;
use super::throttle::Throttle;
use crate::throttle::ThrottledStream;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::register_response::Effect;
use pilothouse_proto::router::router_control_server::{RouterControl, RouterControlServer};
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    ControllerMessage, Hello, ListUpdate, RegisterRequest, RegisterResponse, RouterMessage, WatchRequest,
};
use pilothouse_tls::Security;

/// Most events in the queue to the owner. A router that sends more has to wait.
const EVENTS_MAX: usize = 256;
/// Most messages in the queue to a router.
const MESSAGES_MAX: usize = 64;
/// Largest message accepted from a router, in bytes.
const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Deadline for the first message of a session.
const HELLO_MAX: Duration = Duration::from_secs(5);
const HANDSHAKES_MAX: usize = 16;
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Most connections that wait to be accepted.
const BACKLOG: u32 = 64;
/// Most concurrent streams of a connection.
const STREAMS_MAX: u32 = 16;

/// Identifies a fake controller among those of one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControllerSlot {
    /// The first one. In a conformance run, it is in the router's configuration.
    Seed,
    Second,
    Third,
}

/// A port that is bound but not listening, so it refuses connections and no other process can take it.
#[derive(Debug)]
pub(super) struct ReservedAddress {
    socket: TcpSocket,
    /// The address as routers write it.
    pub(super) endpoint: Endpoint,
}

impl ReservedAddress {
    /// Reserves a free port on the address of another listener.
    pub(super) fn beside(listen: SocketAddr, advertised: &Endpoint) -> std::io::Result<Self> {
        let socket = if listen.is_ipv6() {
            TcpSocket::new_v6()?
        } else {
            TcpSocket::new_v4()?
        };
        socket.bind(SocketAddr::new(listen.ip(), 0))?;
        let port = socket.local_addr()?.port();
        let endpoint = format!("{}://{}:{port}", advertised.scheme().as_str(), advertised.host());
        Ok(Self {
            socket,
            endpoint: endpoint.parse().map_err(std::io::Error::other)?,
        })
    }

    pub(super) fn listen(self) -> std::io::Result<TcpListener> {
        self.socket.listen(BACKLOG)
    }
}

/// The sending half of a stream to a router. Dropping it ends the stream.
#[derive(Debug)]
pub enum Connection {
    Session(mpsc::Sender<Result<ControllerMessage, Status>>),
    Watch(mpsc::Sender<Result<ListUpdate, Status>>),
}

impl Connection {
    /// Sends a message without waiting. Returns false if the router is gone or reads too slowly. `Watch` streams carry
    /// only lists, so they skip other messages.
    pub fn send(&self, kind: Kind) -> bool {
        match (self, kind) {
            (Self::Session(router), kind) => router.try_send(Ok(ControllerMessage { kind: Some(kind) })).is_ok(),
            (Self::Watch(router), Kind::Update(update)) => router.try_send(Ok(update)).is_ok(),
            (Self::Watch(_), _) => true,
        }
    }
}

/// What a router did. `session` is the number of its session, which is unique among the clones of one `Service`.
#[derive(Debug)]
pub enum Event {
    /// A session began with a hello, or a router called `Watch`. For `Watch`, the hello is made up and has only the
    /// router's id.
    Opened {
        session: u64,
        slot: ControllerSlot,
        hello: Box<Hello>,
        connection: Connection,
    },
    /// A router sent a message.
    Message { session: u64, kind: Box<FromRouter> },
    /// The router's stream ended or broke. A `Watch` stream also ends when the owner drops its `Connection`.
    Ended { session: u64, how: String },
}

/// A running gRPC server. Dropping it stops the server.
#[derive(Debug)]
pub struct FakeController {
    pub(super) address: SocketAddr,
    pub(super) throttle: Throttle,
    serving: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl Drop for FakeController {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl FakeController {
    /// Starts to serve.
    ///
    /// # Errors
    /// If the listener has no address.
    pub fn open(listener: TcpListener, security: Security, service: Service) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        let service = RouterControlServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(usize::MAX);
        let throttle = Throttle::default();
        let throttled = throttle.clone();
        let accepted = TcpListenerStream::new(listener)
            .map(move |connection| handshake(connection, security.clone(), throttled.clone()));
        let accepted = futures::StreamExt::buffer_unordered(accepted, HANDSHAKES_MAX);
        // A router whose connection failed tries again.
        let incoming = accepted.filter(|connection: &std::io::Result<_>| connection.is_ok());
        let server = tonic::transport::Server::builder()
            .max_concurrent_streams(STREAMS_MAX)
            .add_service(service);
        Ok(Self {
            address,
            throttle,
            serving: tokio::spawn(server.serve_with_incoming(incoming)),
        })
    }

    /// Stops the server, and waits until its port is free. After a drop, it is free only a little later.
    pub async fn stop(mut self) {
        self.serving.abort();
        let _ = (&mut self.serving).await;
    }
}

async fn handshake(
    connection: std::io::Result<TcpStream>,
    security: Security,
    throttle: Throttle,
) -> std::io::Result<ThrottledStream> {
    let accepting = security.accept(pilothouse_tls::ListenerKind::Router, connection?);
    let accepted = tokio::time::timeout(HANDSHAKE_MAX, accepting).await;
    match accepted.map_err(std::io::Error::other)? {
        Ok((stream, _)) => Ok(throttle.accepted(stream)),
        Err(why) => {
            tracing::warn!("a connection failed: {why}");
            Err(why)
        }
    }
}

/// The router protocol, as fake controllers serve it.
#[derive(Clone)]
pub struct Service {
    slot: ControllerSlot,
    /// Counts the sessions of all clones.
    numbers: Arc<AtomicU64>,
    events: mpsc::Sender<Event>,
    register: Arc<dyn Fn() -> Result<RegisterResponse, Status> + Send + Sync>,
    /// Whether a registration has arrived at any clone since the record was last lost.
    has_record: Arc<AtomicBool>,
}

impl Service {
    /// Returns the events of this service and its clones, too. `register` answers registrations.
    pub fn new(
        register: impl Fn() -> Result<RegisterResponse, Status> + Send + Sync + 'static,
    ) -> (Self, mpsc::Receiver<Event>) {
        let (events, received) = mpsc::channel(EVENTS_MAX);
        let service = Self {
            slot: ControllerSlot::Seed,
            numbers: Arc::new(AtomicU64::new(1)),
            events,
            register: Arc::new(register),
            has_record: Arc::default(),
        };
        (service, received)
    }

    pub(super) fn has_record(&self) -> bool {
        self.has_record.load(Ordering::Relaxed)
    }

    pub(super) fn lose_record(&self) {
        self.has_record.store(false, Ordering::Relaxed);
    }

    /// A clone of the service for another fake controller.
    pub(super) fn at(&self, slot: ControllerSlot) -> Self {
        Self { slot, ..self.clone() }
    }
}

/// Accepts a registration, as most fake controllers do.
pub(super) fn accept_registration() -> Result<RegisterResponse, Status> {
    Ok(RegisterResponse {
        effect: Effect::Unchanged.into(),
        cluster_id: CLUSTER.to_vec(),
    })
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl RouterControl for Service {
    type SessionStream = ResponseStream<ControllerMessage>;
    type WatchStream = ResponseStream<ListUpdate>;

    async fn register(&self, _: Request<RegisterRequest>) -> Result<Response<RegisterResponse>, Status> {
        self.has_record.store(true, Ordering::Relaxed);
        (self.register)().map(Response::new)
    }

    async fn session(
        &self,
        request: Request<Streaming<RouterMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (outgoing, messages) = mpsc::channel(MESSAGES_MAX);
        let session = self.numbers.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(pass_on_session(
            session,
            self.slot,
            request.into_inner(),
            outgoing,
            self.events.clone(),
        ));
        Ok(Response::new(Box::pin(ReceiverStream::new(messages))))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (outgoing, messages) = mpsc::channel(MESSAGES_MAX);
        let session = self.numbers.fetch_add(1, Ordering::Relaxed);
        let hello = Box::new(Hello {
            router_id: request.into_inner().router_id,
            ..Hello::default()
        });
        let events = self.events.clone();
        let closed = outgoing.clone();
        let connection = Connection::Watch(outgoing);
        let opened = Event::Opened {
            session,
            slot: self.slot,
            hello,
            connection,
        };
        events
            .send(opened)
            .await
            .map_err(|_| Status::unavailable("it is over"))?;
        tokio::spawn(report_end_of_watch(session, closed.downgrade(), events));
        // The sender in the event must be the last strong one, so that the owner can end the stream.
        drop(closed);
        Ok(Response::new(Box::pin(ReceiverStream::new(messages))))
    }
}

/// Detects the end of a `Watch` stream, on which the router sends nothing. Keeps only a weak sender, because the owner
/// ends the stream by dropping its own.
async fn report_end_of_watch(
    session: u64,
    connection: mpsc::WeakSender<Result<ListUpdate, Status>>,
    events: mpsc::Sender<Event>,
) {
    let mut looks = tokio::time::interval(Duration::from_millis(100));
    while connection.upgrade().is_some_and(|connection| !connection.is_closed()) {
        looks.tick().await;
    }
    let _ = events
        .send(Event::Ended {
            session,
            how: "it ended the stream".to_owned(),
        })
        .await;
}

/// Passes on the messages of a session, from the hello to its end.
async fn pass_on_session(
    session: u64,
    slot: ControllerSlot,
    mut incoming: Streaming<RouterMessage>,
    outgoing: mpsc::Sender<Result<ControllerMessage, Status>>,
    events: mpsc::Sender<Event>,
) {
    let hello = match tokio::time::timeout(HELLO_MAX, incoming.message()).await {
        Ok(Ok(Some(RouterMessage {
            kind: Some(FromRouter::Hello(hello)),
        }))) => Box::new(hello),
        _ => {
            let _ = outgoing.send(Err(Status::invalid_argument("send Hello first"))).await;
            return;
        }
    };
    let opened = Event::Opened {
        session,
        slot,
        hello,
        connection: Connection::Session(outgoing),
    };
    if events.send(opened).await.is_err() {
        return;
    }
    let how = loop {
        match incoming.message().await {
            Ok(Some(RouterMessage { kind: Some(kind) })) => {
                let kind = Box::new(kind);
                if events.send(Event::Message { session, kind }).await.is_err() {
                    return;
                }
            }
            Ok(Some(_)) => {}
            Ok(None) => break "it ended the stream".to_owned(),
            Err(status) => break format!("the stream broke ({:?})", status.code()),
        }
    };
    let _ = events.send(Event::Ended { session, how }).await;
}
