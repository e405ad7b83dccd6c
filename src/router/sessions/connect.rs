//! Opens a session with a candidate: connect, send a hello, wait for the welcome. Every step has a timeout.
//!
//! A *candidate* is an address at which the router expects a controller. The session is not in use yet when this module
//! returns it: `vetting` first examines what the controller offers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::connector::Connected;
use super::flaw::Flaw;
use super::{Context, TEXT_CHARS_MAX};
use crate::candidates::KnownControllers;
use crate::keeper::SessionPeer;
use crate::session_registry::{ControllerIdentity, Reservation};
use pilothouse_domain::access::Denial;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerMessage, Goodbye, Hello, Refused, RouterMessage, Welcome};
use pilothouse_rpc::convert::events::CAPABILITY;
use pilothouse_rpc::convert::session::PACED;
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::list_codec::held_to_wire;
use pilothouse_rpc::status::reason_of;

/// Largest message in either direction, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Capacity of the queue of messages to a controller: responses, a heartbeat and events.
const OUTGOING_MESSAGES_MAX: usize = 8;

/// A session whose controller has sent its welcome.
pub(super) struct OpenSession {
    /// Keeps the router's other sessions away from this address and this controller, until it is dropped.
    pub(super) reservation: Reservation,
    pub(super) peer: SessionPeer,
    /// Whether the controller had a leader when it responded, or has had recent contact with one since.
    pub(super) sees_leader: bool,
    /// The interval of the heartbeats of both sides. The controller chooses it.
    pub(super) heartbeat: Duration,
    /// When the session ends, wait a random time up to this before reconnecting. The controller chooses it.
    pub(super) reconnect_spread: Duration,
    /// Whether the controller accepts events. An older one does not know the message.
    pub(super) takes_events: bool,
    /// Whether the controller sends the results of health checks, and accepts reports of the forwarders.
    pub(super) has_verdicts: bool,
    pub(super) client: RouterControlClient<Channel>,
    pub(super) outgoing: mpsc::Sender<RouterMessage>,
    pub(super) incoming: Streaming<ControllerMessage>,
    /// What is wrong with the controller's lists, if anything.
    pub(super) flaw: Option<Flaw>,
    /// Messages that were read to vet the controller, and that the session has yet to handle.
    pub(super) unhandled: Vec<Kind>,
}

impl OpenSession {
    pub(super) fn identity(&self, known: &KnownControllers) -> ControllerIdentity {
        identity_of(&self.peer, known)
    }

    /// Records in the session registry whether the controller's lists are usable. It also sets or clears this address's
    /// entry in the status, which names a flaw or the lack of a leader.
    pub(super) fn report_standing(&self, context: &Context) {
        self.reservation.set_flawed(self.flaw.is_some());
        let endpoint = self.reservation.endpoint();
        context.telemetry.update(|status| match &self.flaw {
            Some(flaw) => status.failed(endpoint, excerpt(&flaw.to_string(), TEXT_CHARS_MAX)),
            None if !self.sees_leader => status.failed(endpoint, "it has no contact with a leader".into()),
            None => {
                status.failures.remove(&endpoint.to_string());
            }
        });
    }

    /// Closes the router's side and waits up to `grace` for the controller to close its own, so that pending messages
    /// arrive.
    pub(super) async fn close(self, grace: Duration) {
        let Self {
            outgoing, mut incoming, ..
        } = self;
        drop(outgoing);
        let drained = async { while let Ok(Some(_)) = incoming.message().await {} };
        // The session has ended even if the controller does not close its side in time.
        let _ = tokio::time::timeout(grace, drained).await;
    }
}

/// Why a session was not opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("cannot connect: {0}")]
    Unreachable(String),
    #[error("no response to the hello within {} ms", .0.as_millis())]
    Silent(Duration),
    #[error("the controller ended the session before the welcome: {0}")]
    Ended(String),
    /// Like [`Self::Ended`], but the controller will refuse this certificate again: the router is or was banned, or the
    /// certificate has lapsed.
    #[error("the controller ended the session before the welcome: {0}")]
    Barred(String),
    #[error("the controller refused the hello ({}): {}; {}", .0.reason, .0.message, .0.hint)]
    Refused(Box<Refused>),
    #[error(
        "controller {0} was removed from the cluster but still runs: stop it, unless the cluster was restored under this id"
    )]
    Retired(ControllerId),
    #[error("invalid welcome: {0}")]
    Invalid(&'static str),
    #[error("it belongs to another cluster, {0}: see \"A second cluster was founded\" in `pilothouse help recovery`")]
    Foreign(ClusterId),
    /// The controller sent its welcome, but then no list or heartbeat in time.
    #[error("the controller fell silent after its welcome")]
    Mute,
    #[error("the session ended right after the welcome: {0}")]
    Aborted(String),
    #[error("the controller sent the router away ({}): {}", .0.reason, .0.hint)]
    SentAway(Box<Goodbye>),
    /// This is no fault of the address.
    #[error("another attempt of this router has reached the same controller")]
    Displaced,
}

impl DialError {
    /// Whether the router is banned, or its certificate no longer counts. Another attempt soon would not help.
    pub(super) fn is_lasting(&self) -> bool {
        match self {
            Self::Barred(_) => true,
            Self::Refused(refused) => refused.reason == Denial::Banned.code(),
            _ => false,
        }
    }

    /// Minimum delay that the controller asks for before the next attempt.
    pub(super) fn retry_after(&self) -> Duration {
        match self {
            Self::Refused(refused) => Duration::from_millis(refused.retry_after_ms.into()),
            Self::SentAway(goodbye) => Duration::from_millis(goodbye.retry_after_ms.into()),
            _ => Duration::ZERO,
        }
    }
}

/// Opens a session with a reserved candidate.
pub(super) async fn open_session(context: &Arc<Context>, reservation: Reservation) -> Result<OpenSession, DialError> {
    let timing = &context.timing;
    let Connected { channel, principal } = context
        .connector
        .connect(reservation.endpoint().clone(), timing.dial)
        .await
        .map_err(|error| DialError::Unreachable(error.reason))?;
    let client = RouterControlClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    tokio::time::timeout(timing.welcome, handshake(context, reservation, principal, client))
        .await
        .unwrap_or(Err(DialError::Silent(timing.welcome)))
}

async fn handshake(
    context: &Arc<Context>,
    reservation: Reservation,
    principal: Option<Principal>,
    mut client: RouterControlClient<Channel>,
) -> Result<OpenSession, DialError> {
    let (outgoing, messages) = mpsc::channel(OUTGOING_MESSAGES_MAX);
    let hello = RouterMessage {
        kind: Some(FromRouter::Hello(hello(context))),
    };
    outgoing.try_send(hello).expect("the queue is empty and has room");
    let mut incoming = client
        .session(ReceiverStream::new(messages))
        .await
        .inspect_err(|status| note_denial(context, reason_of(status)))
        .map_err(ended)?
        .into_inner();
    let welcome = match incoming
        .message()
        .await
        .map_err(ended)?
        .and_then(|message| message.kind)
    {
        Some(Kind::Welcome(welcome)) => welcome,
        Some(Kind::Refused(refused)) => {
            note_denial(context, Some(&refused.reason));
            return Err(DialError::Refused(Box::new(refused)));
        }
        Some(_) => return Err(DialError::Invalid("the first message is neither Welcome nor Refused")),
        None => return Err(DialError::Ended("the stream ended".into())),
    };
    let peer = peer(&welcome, principal.as_ref(), &reservation)?;
    tracing::debug!(
        protocol = peer.protocol.get(),
        reason = format!("the controller has chosen it from {}", ProtocolRange::SUPPORTED),
        "negotiated the protocol"
    );
    let known = context.known();
    let identity = identity_of(&peer, &known);
    // The ids of another cluster's controllers mean nothing here.
    if let Some(id) = peer.id.filter(|id| !identity.foreign && known.is_shunned(*id)) {
        return Err(DialError::Retired(id));
    }
    let has_capability =
        |wanted| !identity.foreign && welcome.capabilities.iter().any(|capability| capability == wanted);
    // This also ends any other session of this router with the same controller.
    reservation.identified(identity);
    Ok(OpenSession {
        reservation,
        peer,
        sees_leader: welcome.leader_hint != 0,
        heartbeat: context.timing.heartbeat_of(welcome.heartbeat_ms),
        reconnect_spread: context.timing.spread_of(welcome.reconnect_spread_ms),
        takes_events: has_capability(CAPABILITY),
        has_verdicts: has_capability(verdicts::CAPABILITY),
        client,
        outgoing,
        incoming,
        flaw: None,
        unhandled: Vec::new(),
    })
}

/// Tells the task that looks after the certificate if a controller has refused a lapsed certificate or a banned router.
fn note_denial(context: &Context, reason: Option<&str>) {
    context.telemetry.upkeep.lock().hints.has_lapsed |= reason == Some(Denial::Lapsed.code());
    if reason == Some(Denial::Banned.code()) {
        context.telemetry.upkeep.lock().banned_at = Some(Instant::now());
        // A ban deletes the registration.
        context.telemetry.update(|status| status.registered = false);
    }
}

fn identity_of(peer: &SessionPeer, known: &KnownControllers) -> ControllerIdentity {
    ControllerIdentity {
        id: peer.id,
        cluster: peer.cluster,
        foreign: known.is_foreign(peer.cluster),
    }
}

fn hello(context: &Context) -> Hello {
    let description = context.registrar.current();
    Hello {
        router_id: context.router.to_string(),
        software_version: crate::SOFTWARE_VERSION.to_owned(),
        boot_id: description.boot.to_bytes().to_vec(),
        protocol_min: ProtocolRange::SUPPORTED.min().get(),
        protocol_max: ProtocolRange::SUPPORTED.max().get(),
        capabilities: [CAPABILITY, PACED, verdicts::CAPABILITY].map(str::to_owned).into(),
        held: context
            .lists
            .borrow()
            .as_ref()
            .map(|held| held_to_wire(held.held_version())),
        trust_floor: None,
        required_capabilities: Vec::new(),
        outputs: context.telemetry.outputs.borrow().clone(),
        zone: context.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
        primaries: context.telemetry.verdicts.used_primaries(),
    }
}

/// The identity of the controller. From protocol 2 on its id is required: an anonymous controller would evade the rules
/// for members.
fn peer(welcome: &Welcome, principal: Option<&Principal>, reservation: &Reservation) -> Result<SessionPeer, DialError> {
    let protocol = ProtocolVersion::new(welcome.protocol)
        .filter(|protocol| ProtocolRange::SUPPORTED.versions().any(|ours| ours == *protocol))
        .ok_or(DialError::Invalid(
            "the controller chose a protocol that was not offered",
        ))?;
    let id = identify(ControllerId::new(welcome.controller_id), principal)?;
    if id.is_none() && protocol.has_versioned_lists() {
        return Err(DialError::Invalid("the controller id is missing"));
    }
    let cluster = ClusterId::from_slice(&welcome.cluster_id);
    Ok(SessionPeer {
        id,
        cluster,
        endpoint: reservation.endpoint().clone(),
        protocol,
    })
}

/// Over TLS, the certificate determines the controller's id in every protocol. The controller cannot claim another one.
fn identify(claimed: Option<ControllerId>, principal: Option<&Principal>) -> Result<Option<ControllerId>, DialError> {
    let Some(principal) = principal else { return Ok(claimed) };
    match principal.role {
        Role::Controller(certified) if claimed.is_none_or(|claimed| claimed == certified) => Ok(Some(certified)),
        _ => Err(DialError::Invalid(
            "the controller id differs from the one in the certificate",
        )),
    }
}

fn ended(status: Status) -> DialError {
    let text = format!("{:?}: {}", status.code(), status.message());
    let lasting = [Denial::Banned, Denial::Replaced, Denial::Lapsed].map(Denial::code);
    let is_denied = reason_of(&status).is_some_and(|reason| lasting.contains(&reason));
    match status.code() {
        Code::Unimplemented => DialError::Ended("this is not a router port: check the address".into()),
        _ if is_denied => DialError::Barred(text),
        _ => DialError::Ended(text),
    }
}

/// If a stream error means that a message was undecodable, has the keeper report that to the operator as a refused
/// list. The keeper is the task that judges offered lists.
pub(super) async fn report_if_unreadable(context: &Context, from: &SessionPeer, status: &Status) {
    // A network error has a source, and a controller's error has a reason code. An error with neither comes from the
    // decoder.
    let is_of_the_decoder = std::error::Error::source(status).is_none() && reason_of(status).is_none();
    if is_of_the_decoder && matches!(status.code(), Code::OutOfRange | Code::Internal | Code::DataLoss) {
        context
            .keeper
            .unreadable(from.clone(), status.message().to_owned())
            .await;
    }
}

#[cfg(test)]
mod tests {
    use pilothouse_rpc::status::refusal;

    use super::*;

    #[test]
    fn remedy_for_a_refused_certificate_is_not_cut_off() {
        for denial in [Denial::Banned, Denial::Replaced, Denial::Lapsed] {
            let status = refusal(Code::PermissionDenied, denial.code(), denial.to_string(), denial.hint());
            let shown = excerpt(&ended(status).to_string(), TEXT_CHARS_MAX);
            assert!(shown.ends_with(denial.hint()), "{shown}");
        }
    }

    #[test]
    fn certificate_determines_the_controller_id_over_tls() {
        let (one, two) = (ControllerId::new(1), ControllerId::new(2));
        let certificate = |text: &str| text.parse::<Principal>().unwrap();
        let controller = certificate("spiffe://x/controller/1");
        for claimed in [one, None] {
            assert_eq!(identify(claimed, Some(&controller)).unwrap(), one);
        }
        assert!(identify(two, Some(&controller)).is_err());
        for claimed in [one, None] {
            assert!(identify(claimed, Some(&certificate("spiffe://x/router/1"))).is_err());
        }
        assert_eq!(
            [two, None].map(|claimed| identify(claimed, None).unwrap()),
            [two, None],
            "over plain text"
        );
    }
}
