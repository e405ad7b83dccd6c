//! Decides on the first message of a session, the router's `Hello`, whether the session is accepted. The caller then
//! sends the `Welcome` or the refusal.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Status, Streaming};
use tracing::{Instrument as _, Span};

use super::decisions::{log_protocol, session_span};
use crate::list_publisher::Subscription;
use crate::routers::Routers;
use crate::transport::guard::wrong_identity;
use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::{ClusterId, RouterId};
use pilothouse_domain::negotiation::negotiate;
use pilothouse_domain::release::Release;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{Hello, RouterMessage};
use pilothouse_rpc::convert::services::bounded;
use pilothouse_rpc::convert::session::{self as convert, Opening, PACED, SessionIntervals};
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::session::{LiveSession, TEXT_CHARS_MAX};
use pilothouse_rpc::status::refusal;

/// The first release whose routers state their primaries in the hello.
const STATES_PRIMARIES_SINCE: &str = "0.13";

/// A session that has been accepted.
pub(super) struct Opened {
    pub(super) cluster: ClusterId,
    pub(super) live: Arc<LiveSession>,
    /// Keeps the session among the publisher's sessions until it is dropped.
    pub(super) subscription: Subscription,
    pub(super) intervals: SessionIntervals,
    /// Whether the router supports changes of the heartbeat interval during the session.
    pub(super) paced: bool,
    /// Whether the router understands verdicts: the controllers' decisions on the health of servers.
    pub(super) has_verdicts: bool,
    pub(super) welcome: Kind,
}

/// The last message to a router whose session is not accepted.
pub(super) enum SessionRefusal {
    /// The protocol has a message for this case.
    Message(Box<Kind>),
    Error(Status),
}

impl From<Kind> for SessionRefusal {
    fn from(message: Kind) -> Self {
        Self::Message(Box::new(message))
    }
}

impl SessionRefusal {
    fn log(&self) {
        let reason = match self {
            Self::Message(message) => match &**message {
                Kind::Refused(refused) => refused.message.as_str(),
                _ => "",
            },
            Self::Error(status) => status.message(),
        };
        tracing::debug!(reason, "refused the session");
    }
}

/// Waits for the first message, negotiates the protocol and adds the session.
pub(super) async fn open(
    service: &Routers,
    caller: &Caller,
    incoming: &mut Streaming<RouterMessage>,
) -> Result<Opened, SessionRefusal> {
    let hello = receive_hello(service.timeouts.hello, incoming)
        .await
        .inspect_err(SessionRefusal::log)?;
    // A malformed id stays out of the span. The refusal quotes it.
    let span = RouterId::new(hello.router_id.as_str()).map_or_else(|_| Span::none(), |router| session_span(&router));
    let accepting = async { accept(service, caller, hello).await.inspect_err(SessionRefusal::log) };
    accepting.instrument(span).await
}

async fn receive_hello(timeout: Duration, incoming: &mut Streaming<RouterMessage>) -> Result<Hello, SessionRefusal> {
    let problem = match tokio::time::timeout(timeout, incoming.message()).await {
        Ok(Ok(Some(RouterMessage {
            kind: Some(FromRouter::Hello(hello)),
        }))) => return Ok(hello),
        Err(_) => return Err(convert::hello_missing(timeout).into()),
        Ok(Err(status)) => return Err(SessionRefusal::Error(unreadable(&status))),
        Ok(Ok(None)) => "the stream ended before a hello",
        Ok(Ok(Some(_))) => "the first message is not a hello",
    };
    Err(convert::invalid(problem, "send Hello first").into())
}

async fn accept(service: &Routers, caller: &Caller, mut hello: Hello) -> Result<Opened, SessionRefusal> {
    let outputs = hello.outputs.take().map(bounded);
    let zone = hello.zone.parse().ok();
    let used_primaries = std::mem::take(&mut hello.primaries);
    let opening: Opening =
        convert::opening(hello).map_err(|why| convert::invalid(&why.to_string(), "correct the hello"))?;
    if !caller.may_speak_for_router(&opening.router) {
        return Err(SessionRefusal::Error(wrong_identity(
            caller,
            &format!("router {}", opening.router),
        )));
    }
    let info = service.info().map_err(convert::not_serving)?;
    let agreed = negotiate(&info.support, &opening.support)
        .map_err(|why| convert::incompatible(&why, info.support.protocols))?;
    log_protocol(agreed.protocol, opening.support.protocols, info.support.protocols);
    let Opening {
        router,
        boot,
        software_version,
        held,
        ..
    } = opening;
    let live = Arc::new(LiveSession::new(router, boot, &software_version, agreed.protocol, held));
    // `hear` updates the facts about the router. Its outputs are what passes the list on, such as forwarders and
    // rendered files.
    live.hear(|facts| {
        facts.outputs = outputs;
        facts.zone = zone;
    });
    let has_verdicts = agreed.capabilities.contains(verdicts::CAPABILITY);
    // A router that has outputs and understands verdicts will report what its forwarders observe. Until then it gets an
    // empty report, because a missing report would mean that its build is too old to send one.
    live.hear(|facts| facts.forwarding = (has_verdicts && facts.outputs.is_some()).then(Arc::default));
    let subscription = service.subscribe(live.clone()).await.map_err(convert::not_serving)?;
    let is_own = held.is_some_and(|held| held.cluster == info.cluster);
    // An old router cannot state its primaries, and must not seem to hold none.
    let can_state = !used_primaries.is_empty() || Release::of(&software_version) >= Release::of(STATES_PRIMARIES_SINCE);
    let checker = &service.context.applications.checker;
    if !has_verdicts {
        checker.receive_from_router(&live.router, None);
    } else if !is_own {
        checker.receive_from_new_router(&live.router);
    } else if can_state {
        checker.receive_from_router(&live.router, Some(&used_primaries));
    }
    let intervals = SessionIntervals::of(service.context.publisher.occupied(), service.timeouts.heartbeat);
    let welcome = convert::welcome(&info, &agreed, service.context.serving.leader(), intervals);
    let paced = agreed.capabilities.contains(PACED);
    Ok(Opened {
        cluster: info.cluster,
        live,
        subscription,
        intervals,
        paced,
        has_verdicts,
        welcome,
    })
}

/// The error for a router whose message could not be decoded.
pub(super) fn unreadable(status: &Status) -> Status {
    let (code, reason) = match status.code() {
        Code::OutOfRange | Code::ResourceExhausted => (Code::ResourceExhausted, "oversized"),
        _ => (Code::InvalidArgument, "invalid"),
    };
    let hint = "send messages of pilothouse.router.v1 within 256 KiB";
    refusal(code, reason, excerpt(status.message(), TEXT_CHARS_MAX), hint)
}
