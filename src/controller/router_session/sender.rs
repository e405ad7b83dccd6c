//! Sends the messages of a session, each with a deadline.

use tokio::sync::mpsc;
use tonic::{Code, Status};

use crate::routers::SessionTimeouts;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::ControllerMessage;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_rpc::session::TEXT_CHARS_MAX;
use pilothouse_rpc::status::refusal;

/// A message to a router. It is boxed, because a channel reserves the space of 32 messages.
pub(crate) type Outgoing = Box<Result<ControllerMessage, Status>>;
pub(super) type ToRouter = mpsc::Sender<Outgoing>;

/// The session has ended, and nothing more can be sent.
pub(super) struct SessionEnded;

pub(super) struct RouterSender {
    pub(super) to_router: ToRouter,
    pub(super) timeouts: SessionTimeouts,
}

impl RouterSender {
    pub(super) async fn send(&self, kind: Kind) -> Result<(), SessionEnded> {
        let sent = match self
            .to_router
            .try_send(Box::new(Ok(ControllerMessage { kind: Some(kind) })))
        {
            Ok(()) => Ok(()),
            Err(full) => Box::pin(self.to_router.send_timeout(full.into_inner(), self.timeouts.send)).await,
        };
        sent.map_err(|_| SessionEnded)
    }

    pub(super) async fn send_last(&self, last: Result<Kind, Status>) {
        let last = last.map(|kind| ControllerMessage { kind: Some(kind) });
        // If the router does not read this message, it still sees that the stream ends.
        let _ = self.to_router.send_timeout(Box::new(last), self.timeouts.send).await;
    }
}

/// The last message to a router whose own one could not be decoded.
pub(super) fn unreadable(status: &Status) -> Status {
    let hint = "send messages of pilothouse.router.v1 within 256 KiB";
    match status.code() {
        Code::OutOfRange | Code::ResourceExhausted => refusal(
            Code::ResourceExhausted,
            "oversized",
            excerpt(status.message(), TEXT_CHARS_MAX),
            hint,
        ),
        _ => refusal(
            Code::InvalidArgument,
            "invalid",
            excerpt(status.message(), TEXT_CHARS_MAX),
            hint,
        ),
    }
}
