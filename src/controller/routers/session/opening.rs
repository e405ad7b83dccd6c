//! Decides on the first message of a session whether it is accepted.

use std::sync::Arc;

use tonic::{Code, Status, Streaming};

use crate::list_publisher::Subscription;
use crate::routers::Routers;
use crate::transport::guard::wrong_identity;
use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::negotiation::negotiate;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::RouterMessage;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_rpc::convert::services::bounded;
use pilothouse_rpc::convert::session::{self as convert, Opening, PACED, SessionIntervals};
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::session::{LiveSession, TEXT_CHARS_MAX};
use pilothouse_rpc::status::refusal;

/// A session that has been accepted.
pub(super) struct Opened {
    pub(super) cluster: ClusterId,
    pub(super) live: Arc<LiveSession>,
    pub(super) subscription: Subscription,
    pub(super) intervals: SessionIntervals,
    /// Whether the router supports changes of the heartbeat interval during the session.
    pub(super) paced: bool,
    /// Whether it follows verdicts.
    pub(super) has_verdicts: bool,
    pub(super) welcome: Kind,
}

/// Waits for the first message, negotiates the protocol and adds the session. Errors are reported as messages of the
/// protocol where it has one.
pub(super) async fn open(
    service: &Routers,
    caller: &Caller,
    incoming: &mut Streaming<RouterMessage>,
) -> Result<Opened, Result<Kind, Status>> {
    let timeouts = service.timeouts;
    let mut hello = match tokio::time::timeout(timeouts.hello, incoming.message()).await {
        Err(_) => return Err(Ok(convert::hello_missing(timeouts.hello))),
        Ok(Err(status)) => return Err(Err(unreadable(&status))),
        Ok(Ok(None)) => {
            return Err(Ok(convert::invalid(
                "the stream ended before a hello",
                "send Hello first",
            )));
        }
        Ok(Ok(Some(RouterMessage {
            kind: Some(FromRouter::Hello(hello)),
        }))) => hello,
        Ok(Ok(Some(_))) => {
            return Err(Ok(convert::invalid(
                "the first message is not a hello",
                "send Hello first",
            )));
        }
    };
    let outputs = hello.outputs.take().map(bounded);
    let zone = hello.zone.parse().ok();
    let opening: Opening =
        convert::opening(hello).map_err(|why| Ok(convert::invalid(&why.to_string(), "correct the hello")))?;
    if !caller.may_speak_for_router(&opening.router) {
        return Err(Err(wrong_identity(caller, &format!("router {}", opening.router))));
    }
    let info = service.info().map_err(|why| Ok(convert::not_serving(why)))?;
    let agreed = negotiate(&info.support, &opening.support)
        .map_err(|why| Ok(convert::incompatible(&why, info.support.protocols)))?;
    let Opening {
        router,
        boot,
        software_version,
        held,
        ..
    } = opening;
    let live = Arc::new(LiveSession::new(router, boot, &software_version, agreed.protocol, held));
    live.hear(|facts| (facts.outputs, facts.zone) = (outputs, zone));
    let has_verdicts = agreed.capabilities.contains(verdicts::CAPABILITY);
    // Its first report follows, and until then it must not count as too old for one.
    live.hear(|facts| facts.forwarding = (has_verdicts && facts.outputs.is_some()).then(Arc::default));
    let subscription = service
        .subscribe(live.clone())
        .map_err(|why| Ok(convert::not_serving(why)))?;
    let intervals = SessionIntervals::of(service.publisher.occupied(), timeouts.heartbeat);
    let welcome = convert::welcome(&info, &agreed, service.serving.leader(), intervals);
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

/// The last message to a router whose own one could not be decoded.
pub(super) fn unreadable(status: &Status) -> Status {
    let (code, reason) = match status.code() {
        Code::OutOfRange | Code::ResourceExhausted => (Code::ResourceExhausted, "oversized"),
        _ => (Code::InvalidArgument, "invalid"),
    };
    let hint = "send messages of pilothouse.router.v1 within 256 KiB";
    refusal(code, reason, excerpt(status.message(), TEXT_CHARS_MAX), hint)
}
