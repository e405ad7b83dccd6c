//! The session of a simulated router: the stream on which a controller sends lists and heartbeats. It answers them as
//! the protocol requires, but accepts every list without a check, and saves nothing.

use std::error::Error as _;
use std::iter::successors;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::routers::{Router, with_hint};
use pilothouse_conformance::client::{FakeRouter, acknowledgement, hello};
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::session_pacing::ACK_AFTER_MS_MAX;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{Goodbye, HeldVersion, Hello, ListUpdate, Refused, RouterHeartbeat, WatchRequest};
use pilothouse_router::sessions::HEARTBEATS_MISSED_MAX;
use pilothouse_rpc::convert::session::PACED;
use pilothouse_rpc::status::reason_of;

/// Heartbeat interval until the controller states one.
const FIRST_HEARTBEAT: Duration = Duration::from_secs(1);

pub(super) struct Session {
    router: FakeRouter,
    /// The controller's heartbeat interval.
    heartbeat: Duration,
    /// Identifies the last list that has arrived. Its digest is `None` before the first list.
    pub(super) held: HeldVersion,
}

impl Session {
    /// Opens a session and waits for the first list.
    pub(super) async fn open(channel: Channel, router: &Router) -> Result<Self, String> {
        let hello = Hello {
            software_version: "simulated".to_owned(),
            boot_id: router.boot_id.clone(),
            capabilities: vec![PACED.to_owned()],
            ..hello(router.id.as_str())
        };
        let mut session = Self {
            router: FakeRouter::open(channel, Some(hello))
                .await
                .map_err(|status| reason(&status))?,
            heartbeat: FIRST_HEARTBEAT,
            held: HeldVersion::default(),
        };
        while session.held.digest.is_none() {
            session.next().await?;
        }
        Ok(session)
    }

    /// Waits for the controller's next message, and answers it. Returns true if it was a list that differs from the
    /// held one. The error says why the session has ended.
    pub(super) async fn next(&mut self) -> Result<bool, String> {
        let message = timeout(self.heartbeat * HEARTBEATS_MISSED_MAX, self.router.next()).await;
        let message = message.map_err(|_| "the controller sent no heartbeat")?;
        let message = message
            .map_err(|status| reason(&status))?
            .ok_or("the controller ended the stream")?;
        match message {
            Kind::Welcome(welcome) => {
                self.held.cluster_id = welcome.cluster_id;
                self.heartbeat = Duration::from_millis(welcome.heartbeat_ms.into());
            }
            Kind::Update(update) => return Ok(self.adopt(&update)),
            Kind::Heartbeat(heartbeat) => {
                if heartbeat.heartbeat_ms > 0 {
                    self.heartbeat = Duration::from_millis(heartbeat.heartbeat_ms.into());
                }
                let heartbeat = RouterHeartbeat {
                    held: Some(self.held.clone()),
                    ..RouterHeartbeat::default()
                };
                if !self.router.outgoing().send(FromRouter::Heartbeat(heartbeat)) {
                    return Err("the controller reads nothing".to_owned());
                }
            }
            Kind::Refused(Refused { reason, .. }) | Kind::Goodbye(Goodbye { reason, .. }) => return Err(reason),
            Kind::EventsTaken(_) | Kind::Verdicts(_) => {}
        }
        Ok(false)
    }

    /// Records the list as held, and schedules its acknowledgement. Returns whether it differs from the previous list.
    fn adopt(&mut self, update: &ListUpdate) -> bool {
        let ack = acknowledgement(update);
        self.held.version = ack.version;
        let before = std::mem::replace(&mut self.held.digest, update.digest.clone());
        // The acknowledgement is held back, as by real routers. A failure to send is ignored, because the next
        // heartbeat notices a controller that reads nothing.
        let outgoing = self.router.outgoing().clone();
        let delay = sleep(Duration::from_millis(update.ack_after_ms.min(ACK_AFTER_MS_MAX).into()));
        tokio::spawn(delay.map(move |()| outgoing.send(FromRouter::Ack(ack))));
        before != self.held.digest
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
    let message = if status.message().is_empty() {
        status.code().to_string()
    } else {
        status.message().to_owned()
    };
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
