//! The `RouterControl` gRPC service, which routers call: `Register`, `Session` and `Watch`. It validates requests,
//! negotiates the protocol, and admits sessions and watches.
//!
//! There is no `impl RouterControl` here. tonic's generated server is too slow for sending one list to thousands of
//! sessions, so `RouterService::serve` takes the calls directly from the controller's own HTTP/2 server.
//! `transport/server/mod.rs` gives the reason.

use std::sync::Arc;

use tonic::Status;
use tracing::Instrument as _;

use super::Routers;
use super::bans;
use super::readmission::has_live_twin;
use super::registrar::is_stale;
use super::session;
use crate::list_publisher::Subscription;
use crate::transport::guard::wrong_identity;
use crate::transport::server::{Call, Replies, connection_task};
use pilothouse_domain::access::Caller;
use pilothouse_domain::command::Registration;
use pilothouse_domain::controller_list::LIST_BYTES_MAX;
use pilothouse_domain::ids::{BootId, RouterId};
use pilothouse_domain::negotiation::{ProtocolSupport, ProtocolVersion, negotiate};
use pilothouse_domain::principal::Role;
use pilothouse_proto::router::{RegisterRequest, RegisterResponse, WatchRequest};
use pilothouse_rpc::convert::{InvalidRequest, registration};
use pilothouse_rpc::errors::{NotServing, RegisterError};
use pilothouse_rpc::list_codec::ENDORSEMENTS_BYTES_MAX;
use pilothouse_rpc::status::incompatible;

/// Largest message in bytes, in both directions. The largest message that a controller sends is a list with its
/// signatures.
pub const ROUTER_MESSAGE_BYTES_MAX: usize = 256 * 1024;
const _: () = assert!(LIST_BYTES_MAX + ENDORSEMENTS_BYTES_MAX < ROUTER_MESSAGE_BYTES_MAX);
/// How the paths of this service begin.
pub(crate) const PATH_PREFIX: &str = "/pilothouse.router.v1.RouterControl/";

pub(crate) struct RouterService(pub(crate) Arc<Routers>);

impl RouterService {
    /// Starts to answer a call that the caller is allowed to make.
    pub(crate) fn serve(&self, call: Call) {
        let routers = self.0.clone();
        let tasks = &self.0.tasks;
        match call.path().strip_prefix(PATH_PREFIX) {
            Some("Register") => {
                let answer = |caller, request| register(routers, caller, request);
                connection_task::spawn(Box::pin(call.unary(ROUTER_MESSAGE_BYTES_MAX, answer)));
            }
            Some("Session") => {
                let caller = call.caller.clone();
                if let Some((incoming, replies)) = call.bidirectional(ROUTER_MESSAGE_BYTES_MAX) {
                    let session = session::run(routers, caller, Box::new(incoming), replies);
                    tasks.spawn_in_connection("router session", session);
                }
            }
            Some("Watch") => connection_task::spawn(Box::pin(async move {
                let admit = |caller, request| std::future::ready(Watch::admit(&routers, &caller, &request));
                if let Some((watch, replies)) = call.server_streaming(ROUTER_MESSAGE_BYTES_MAX, admit).await {
                    let watching = watch.run(routers.clone(), replies);
                    routers.tasks.spawn_in_connection("router watch", watching);
                }
            })),
            _ => call.refuse(Status::unimplemented("RouterControl has no such method")),
        }
    }
}

async fn register(routers: Arc<Routers>, caller: Caller, request: RegisterRequest) -> Result<RegisterResponse, Status> {
    let registration = registration::from_wire(request)?;
    let span = tracing::debug_span!("registration", router = %registration.router);
    if let Err(refusal) = admit_registration(&routers, &caller, &registration) {
        span.in_scope(|| tracing::debug!(reason = refusal.message(), "refused the registration"));
        return Err(refusal);
    }
    let router = registration.router.clone();
    let boot = registration.boot;
    match routers.registrar.register(registration).instrument(span).await {
        Ok((registered, cluster)) => Ok(registration::answer(registered, cluster)),
        // Boxed, because this future is copied for each call.
        Err(error) => Err(Box::pin(refusal_for(&routers, router, boot, error)).await.into()),
    }
}

/// A router that is told that its registration is stale draws a new boot id, and would take the id from a live twin.
async fn refusal_for(routers: &Routers, router: RouterId, boot: BootId, error: RegisterError) -> RegisterError {
    if is_stale(&error, &router) && has_live_twin(&routers.context, &router, boot, routers.timeouts.twin_gone).await {
        return RegisterError::Superseded { router };
    }
    error
}

/// Checks that the caller may register this router here, and counts the attempt against the router's rate limit.
fn admit_registration(routers: &Routers, caller: &Caller, registration: &Registration) -> Result<(), Status> {
    if !caller.may_speak_for_router(&registration.router) {
        return Err(wrong_identity(caller, &format!("router {}", registration.router)));
    }
    if routers.context.serving.is_removed() {
        return Err(NotServing::NotMember.into());
    }
    routers.rate_limits.registration(&registration.router).map_err(|why| {
        routers.metrics.registration_too_fast();
        RegisterError::TooFast {
            router: registration.router.clone(),
            retry_after_ms: why.retry_after_ms,
        }
    })?;
    Ok(())
}

/// A watch that has been admitted. A watch streams the lists to a client, which sends no answers.
struct Watch {
    /// `None` if neither the request nor the caller's certificate names a router.
    router: Option<RouterId>,
    protocol: ProtocolVersion,
    /// Counts the watch towards the publisher's limits until it is dropped.
    _subscription: Subscription,
}

impl Watch {
    fn admit(routers: &Routers, caller: &Caller, request: &WatchRequest) -> Result<Self, Status> {
        let router = match request.router_id.as_str() {
            "" => None,
            id => Some(RouterId::new(id).map_err(InvalidRequest::from)?),
        };
        if let Some(router) = router.as_ref().filter(|router| !caller.may_speak_for_router(router)) {
            return Err(wrong_identity(caller, &format!("router {router}")));
        }
        let protocols = registration::protocols(request.protocol_min, request.protocol_max)?;
        let theirs = ProtocolSupport {
            protocols,
            capabilities: Default::default(),
            needs: Default::default(),
        };
        let info = routers.info()?;
        let agreed = negotiate(&info.support, &theirs).map_err(|why| incompatible(&why))?;
        // A watch counts for the router in the certificate, even if the request does not state it.
        let certified = match caller.role() {
            Some(Role::Router(certified)) => Some(certified.clone()),
            _ => None,
        };
        let router = router.or(certified);
        if let Some(router) = &router {
            bans::check(routers.context.serving.node(), router)?;
        }
        Ok(Self {
            _subscription: routers
                .context
                .publisher
                .subscribe_watcher(router.as_ref(), agreed.protocol)?,
            router,
            protocol: agreed.protocol,
        })
    }

    /// Sends the current list and all later ones, until the router or the controller ends the stream.
    async fn run(self, routers: Arc<Routers>, mut replies: Replies) {
        let mut lists = routers.context.publisher.published();
        let mut nonce = 0;
        // This lets the first round send the current list without waiting for a change.
        lists.mark_changed();
        let mut ended = std::pin::pin!(self.ended(&routers));
        loop {
            tokio::select! {
                biased;
                why = &mut ended => return replies.fail(why.into()),
                // The publisher outlives this watch.
                _ = lists.changed() => nonce += 1,
                () = replies.cancelled() => return,
            }
            let newest = lists.borrow_and_update().clone();
            let Some(newest) = newest else { continue };
            let sent = replies.send(&routers.update(&newest, self.protocol, nonce), routers.timeouts.send);
            if sent.await.is_err() {
                return;
            }
        }
    }

    /// Waits until the watch must end.
    async fn ended(&self, routers: &Routers) -> NotServing {
        let banned = async {
            match &self.router {
                Some(router) => bans::until_banned(routers.context.serving.node(), router).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = banned => NotServing::Banned,
            why = routers.context.publisher.closed() => why,
            () = routers.context.serving.until_cut_off() => NotServing::NoLeader,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is copied for each call. With 14 KiB, that took a twentieth of the leader's time.
    #[test]
    fn future_of_a_registration_is_small() {
        fn bytes<A, B, C, F>(_: fn(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        assert!(bytes(register) < 2 * 1024, "{} bytes", bytes(register));
    }
}
