//! A router's session as the protocol asks for it, but without a router: it accepts every list.

use std::error::Error as _;
use std::iter::successors;
use std::time::Duration;

use futures::{FutureExt as _, stream};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::routers::{Router, with_hint};
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::session_pacing::ACK_AFTER_MS_MAX;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    Ack, ControllerList, ControllerMessage, Goodbye, HeldVersion, Hello, ListUpdate, Refused, RouterHeartbeat,
    RouterMessage, WatchRequest,
};
use pilothouse_router::SOFTWARE_VERSION;
use pilothouse_router::sessions::HEARTBEATS_MISSED_MAX;
use pilothouse_rpc::convert::session::PACED;
use pilothouse_rpc::status::reason_of;

/// Acknowledgements and heartbeats that a controller has not read yet.
const OUTGOING_MESSAGES_MAX: usize = 8;
/// Heartbeat interval until the controller states one.
const FIRST_HEARTBEAT: Duration = Duration::from_secs(1);

pub(super) struct Session {
    /// Keeps the connection open.
    _client: RouterControlClient<Channel>,
    outgoing: mpsc::Sender<RouterMessage>,
    incoming: Streaming<ControllerMessage>,
    heartbeat: Duration,
    pub(super) held: HeldVersion,
}

impl Session {
    /// Opens a session and waits for the first list.
    pub(super) async fn open(channel: Channel, router: &Router) -> Result<Self, String> {
        let (outgoing, mut messages) = mpsc::channel(OUTGOING_MESSAGES_MAX);
        let hello = Hello {
            router_id: router.id.to_string(),
            software_version: SOFTWARE_VERSION.to_owned(),
            boot_id: router.boot_id.clone(),
            protocol_min: ProtocolRange::SUPPORTED.min().get(),
            protocol_max: ProtocolRange::SUPPORTED.max().get(),
            capabilities: vec![PACED.to_owned()],
            ..Hello::default()
        };
        let mut client = RouterControlClient::new(channel);
        let hello = RouterMessage {
            kind: Some(FromRouter::Hello(hello)),
        };
        outgoing.try_send(hello).expect("the queue is empty and has room");
        let messages = stream::poll_fn(move |cx| messages.poll_recv(cx));
        let incoming = client
            .session(messages)
            .await
            .map_err(|status| reason(&status))?
            .into_inner();
        let (heartbeat, held) = (FIRST_HEARTBEAT, HeldVersion::default());
        let mut session = Self {
            _client: client,
            outgoing,
            incoming,
            heartbeat,
            held,
        };
        while session.held.digest.is_none() {
            session.next().await?;
        }
        Ok(session)
    }

    /// Answers the next message. Returns whether it was another list, or why the session has ended.
    pub(super) async fn next(&mut self) -> Result<bool, String> {
        let message = timeout(self.heartbeat * HEARTBEATS_MISSED_MAX, self.incoming.message()).await;
        let message = message.map_err(|_| "the controller sent no heartbeat")?;
        let message = message
            .map_err(|status| reason(&status))?
            .ok_or("the controller ended the stream")?;
        match message.kind {
            Some(Kind::Welcome(welcome)) => {
                self.held.cluster_id = welcome.cluster_id;
                self.heartbeat = Duration::from_millis(welcome.heartbeat_ms.into());
            }
            Some(Kind::Update(update)) => return Ok(self.adopt(update)),
            Some(Kind::Heartbeat(heartbeat)) => {
                if heartbeat.heartbeat_ms > 0 {
                    self.heartbeat = Duration::from_millis(heartbeat.heartbeat_ms.into());
                }
                let held = Some(self.held.clone());
                self.send(FromRouter::Heartbeat(RouterHeartbeat {
                    held,
                    ..RouterHeartbeat::default()
                }))?;
            }
            Some(Kind::Refused(Refused { reason, .. }) | Kind::Goodbye(Goodbye { reason, .. })) => return Err(reason),
            Some(Kind::EventsTaken(_)) | None => {}
        }
        Ok(false)
    }

    fn adopt(&mut self, update: ListUpdate) -> bool {
        // A list of protocol 1 has another encoding, and its acknowledgement states no version.
        self.held.version = ControllerList::decode(update.list).ok().and_then(|list| list.version);
        let before = std::mem::replace(&mut self.held.digest, update.digest);
        let HeldVersion {
            version, digest, rank, ..
        } = self.held.clone();
        let kind = Some(FromRouter::Ack(Ack {
            nonce: update.nonce,
            version,
            digest,
            rank,
        }));
        // Held back as real routers do. The next heartbeat notices a controller that reads nothing.
        let (outgoing, after_ms) = (self.outgoing.clone(), update.ack_after_ms.min(ACK_AFTER_MS_MAX));
        tokio::spawn(
            sleep(Duration::from_millis(after_ms.into()))
                .map(move |()| outgoing.try_send(RouterMessage { kind }).is_ok()),
        );
        before != self.held.digest
    }

    fn send(&self, kind: FromRouter) -> Result<(), String> {
        let message = RouterMessage { kind: Some(kind) };
        self.outgoing
            .try_send(message)
            .map_err(|_| "the controller reads nothing".to_owned())
    }
}

/// Watches the list until the first one arrives.
pub(super) async fn first_list(client: &mut RouterControlClient<Channel>) -> Result<ListUpdate, String> {
    let request = WatchRequest {
        protocol_min: ProtocolRange::SUPPORTED.min().get(),
        protocol_max: ProtocolRange::SUPPORTED.max().get(),
        ..WatchRequest::default()
    };
    let first = async { client.watch(request).await?.into_inner().message().await };
    let first = first.await.map_err(|status| reason(&status))?;
    first.ok_or_else(|| "the controller ended the stream".to_owned())
}

/// The stable code of a refusal, or else the message and its innermost cause.
pub(super) fn reason(status: &Status) -> String {
    if let Some(code) = reason_of(status) {
        return code.to_owned();
    }
    let message = Some(status.message()).filter(|message| !message.is_empty());
    let message = message.map_or_else(|| status.code().to_string(), str::to_owned);
    let cause = successors(status.source(), |&cause| cause.source())
        .last()
        .map(ToString::to_string);
    with_hint(match cause {
        Some(cause) if !message.contains(&cause) => format!("{message}: {cause}"),
        _ => message,
    })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use pilothouse_rpc::status::refusal;
    use tonic::Code;

    #[test]
    fn reason_names_the_cause_of_a_transport_error() {
        let reason_of_error = |text: &str| reason(&Status::from_error(io::Error::other(text).into()));
        assert_eq!(reason_of_error("connection reset"), "connection reset");
        let rejected = reason_of_error("received fatal alert: UnknownCA");
        assert!(
            rejected.ends_with("UnknownCA; check that --authority belongs to this cluster"),
            "{rejected}"
        );
        assert_eq!(reason(&Status::new(Code::Unknown, "")), Code::Unknown.to_string());
        assert_eq!(
            reason(&refusal(Code::Unavailable, "no_leader", "no leader", "wait")),
            "no_leader"
        );
    }
}
