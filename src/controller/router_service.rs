//! The gRPC service for routers: `Register`, `Session` and `Watch`. It validates requests, negotiates the protocol, and
//! admits sessions and watches.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::Map;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::bans;
use super::guard::{caller, wrong_identity};
use super::list_publisher::Subscription;
use super::router_session::{self, Outgoing};
use super::routers::Routers;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::{ProtocolSupport, ProtocolVersion, negotiate};
use pilothouse_domain::principal::Role;
use pilothouse_proto::router::router_control_server::{RouterControl, RouterControlServer};
use pilothouse_proto::router::{
    ControllerMessage, ListUpdate, RegisterRequest, RegisterResponse, RouterMessage, WatchRequest,
};
use pilothouse_rpc::convert::{InvalidRequest, registration};
use pilothouse_rpc::errors::{NotServing, RegisterError};
use pilothouse_rpc::session::Farewell;
use pilothouse_rpc::status::incompatible;

/// Largest message in bytes, in both directions.
pub const ROUTER_MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Most concurrent streams of a router's connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 128;
/// Messages that wait for a slow router: a list and a heartbeat. Later lists replace each other before they are sent.
pub(super) const OUTGOING_MESSAGES_MAX: usize = 2;

pub(super) struct RouterService(pub(super) Arc<Routers>);

impl RouterService {
    /// The service with its message size limit.
    pub(super) fn server(self) -> RouterControlServer<Self> {
        RouterControlServer::new(self)
            .max_decoding_message_size(ROUTER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(ROUTER_MESSAGE_BYTES_MAX)
    }
}

#[async_trait]
impl RouterControl for RouterService {
    type SessionStream = Map<ReceiverStream<Outgoing>, fn(Outgoing) -> Result<ControllerMessage, Status>>;
    type WatchStream = ReceiverStream<Result<ListUpdate, Status>>;

    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<RegisterResponse>, Status> {
        let caller = caller(request.extensions());
        let registration = registration::from_wire(request.into_inner())?;
        if !caller.may_speak_for_router(&registration.router) {
            return Err(wrong_identity(&caller, &format!("router {}", registration.router)));
        }
        if self.0.serving.is_removed() {
            return Err(NotServing::NotMember.into());
        }
        self.0.rate_limits.registration(&registration.router).map_err(|why| {
            self.0.metrics.registration_too_fast();
            RegisterError::TooFast {
                router: registration.router.clone(),
                retry_after_ms: why.retry_after_ms,
            }
        })?;
        let (registered, cluster) = self.0.registrar.register(registration).await?;
        Ok(Response::new(registration::answer(registered, cluster)))
    }

    async fn session(
        &self,
        request: Request<Streaming<RouterMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (to_router, outgoing) = mpsc::channel(OUTGOING_MESSAGES_MAX);
        let caller = caller(request.extensions());
        let session = router_session::run(self.0.clone(), caller, Box::new(request.into_inner()), to_router);
        self.0.tasks.spawn_in_connection("router session", session);
        Ok(Response::new(ReceiverStream::new(outgoing).map(|message| *message)))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let caller = caller(request.extensions());
        let request = request.into_inner();
        let router = match request.router_id.as_str() {
            "" => None,
            id => Some(RouterId::new(id).map_err(InvalidRequest::from)?),
        };
        if let Some(router) = router.as_ref().filter(|router| !caller.may_speak_for_router(router)) {
            return Err(wrong_identity(&caller, &format!("router {router}")));
        }
        let protocols = registration::protocols(request.protocol_min, request.protocol_max)?;
        let theirs = ProtocolSupport {
            protocols,
            capabilities: Default::default(),
            needs: Default::default(),
        };
        let info = self.0.info()?;
        let agreed = negotiate(&info.support, &theirs).map_err(|why| incompatible(&why))?;
        // A watch counts for the router in the certificate, even if the request does not state it.
        let shown = match caller.role() {
            Some(Role::Router(shown)) => Some(shown.clone()),
            _ => None,
        };
        let router = router.or(shown);
        router
            .as_ref()
            .map_or(Ok(()), |router| bans::check(self.0.serving.node(), router))?;
        let subscription = self.0.publisher.subscribe_watcher(router.as_ref())?;
        let node = self.0.serving.node().clone();
        let banned = async move {
            match router {
                Some(router) => bans::until_banned(&node, &router).await,
                None => std::future::pending().await,
            }
        };
        let (to_router, outgoing) = mpsc::channel(OUTGOING_MESSAGES_MAX);
        let watching = watch(subscription, agreed.protocol, self.0.timeouts.send, banned, to_router);
        self.0.tasks.spawn_in_connection("router watch", watching);
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}

/// Sends the current list and all later ones, until the router or the controller ends the stream.
async fn watch(
    mut subscription: Subscription,
    protocol: ProtocolVersion,
    patience: Duration,
    banned: impl Future<Output = ()>,
    to_router: mpsc::Sender<Result<ListUpdate, Status>>,
) {
    let mut banned = std::pin::pin!(banned);
    for nonce in 1.. {
        let update = subscription
            .lists
            .borrow_and_update()
            .as_ref()
            .map(|list| list.encoding(protocol).update(nonce));
        if let Some(update) = update
            && to_router.send_timeout(Ok(update), patience).await.is_err()
        {
            return;
        }
        tokio::select! {
            changed = subscription.lists.changed() => if changed.is_err() { return },
            () = to_router.closed() => return,
            () = &mut banned => return watch_over(&to_router, Farewell::Banned),
            farewell = router_session::closing(&mut subscription.closing) => return watch_over(&to_router, farewell),
        }
    }
}

/// Ends a watch with the reason. If the router does not read it, it still sees that the stream ends.
fn watch_over(to_router: &mpsc::Sender<Result<ListUpdate, Status>>, farewell: Farewell) {
    let why = match farewell {
        Farewell::NotMember => NotServing::NotMember.into(),
        Farewell::Banned => NotServing::Banned.into(),
        Farewell::Draining { .. } | Farewell::Move { .. } | Farewell::Superseded => NotServing::Draining.into(),
    };
    let _ = to_router.try_send(Err(why));
}
