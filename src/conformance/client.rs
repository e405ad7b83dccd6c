//! The fake router: one session with a controller, in which its owner decides what is sent. It is the counterpart of
//! [`crate::server`], for load and for tests of controllers.

use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{Ack, ControllerList, ControllerMessage, Hello, ListUpdate, RouterMessage};

/// Most messages that a controller has not read yet.
const MESSAGES_MAX: usize = 512;

/// A session. Dropping it ends the session.
#[derive(Debug)]
pub struct FakeRouter {
    /// Keeps the connection open.
    _client: RouterControlClient<Channel>,
    outgoing: Outgoing,
    incoming: Streaming<ControllerMessage>,
}

/// The sending half of a session.
#[derive(Debug, Clone)]
pub struct Outgoing(mpsc::Sender<RouterMessage>);

impl Outgoing {
    /// Sends a message without waiting. Returns false if the session has ended or the controller reads too slowly.
    pub fn send(&self, kind: FromRouter) -> bool {
        self.0.try_send(RouterMessage { kind: Some(kind) }).is_ok()
    }

    /// As [`Outgoing::send`], but waits while the controller reads too slowly. The caller sets the deadline.
    pub async fn send_patiently(&self, kind: FromRouter) -> bool {
        self.0.send(RouterMessage { kind: Some(kind) }).await.is_ok()
    }
}

impl FakeRouter {
    /// Opens a session that begins with this hello, or with silence.
    ///
    /// # Errors
    /// The status with which the controller or the connection refuses the call.
    pub async fn open(channel: Channel, hello: Option<Hello>) -> Result<Self, Status> {
        let (sender, messages) = mpsc::channel(MESSAGES_MAX);
        let outgoing = Outgoing(sender);
        let mut client = RouterControlClient::new(channel);
        if let Some(hello) = hello {
            outgoing.send(FromRouter::Hello(hello));
        }
        let incoming = client.session(ReceiverStream::new(messages)).await?.into_inner();
        Ok(Self {
            _client: client,
            outgoing,
            incoming,
        })
    }

    pub fn outgoing(&self) -> &Outgoing {
        &self.outgoing
    }

    /// The next message of a known kind, or `None` at the regular end of the stream. The caller sets the deadline.
    ///
    /// # Errors
    /// The status that ended the stream.
    pub async fn next(&mut self) -> Result<Option<Kind>, Status> {
        while let Some(message) = self.incoming.message().await? {
            if message.kind.is_some() {
                return Ok(message.kind);
            }
        }
        Ok(None)
    }

    /// Closes the router's side of the stream, once every clone of its `Outgoing` is dropped too. Later messages of the
    /// controller can still be read.
    pub fn close(&mut self) {
        // This drops the stream's sender. Its substitute has no receiver, so later sends return false.
        self.outgoing = Outgoing(mpsc::channel(1).0);
    }
}

/// The hello of a router that speaks every protocol, holds no list and has no capabilities.
pub fn hello(router_id: &str) -> Hello {
    Hello {
        router_id: router_id.to_owned(),
        protocol_min: ProtocolRange::SUPPORTED.min().get(),
        protocol_max: ProtocolRange::SUPPORTED.max().get(),
        ..Hello::default()
    }
}

/// Acknowledges a list without judging it. For a list of protocol 1, which has another encoding, it states no version.
pub fn acknowledgement(update: &ListUpdate) -> Ack {
    let list = ControllerList::decode(update.list.clone()).ok();
    Ack {
        nonce: update.nonce,
        version: list.and_then(|list| list.version),
        digest: update.digest.clone(),
        // The rank says how well the list is signed, and 0 leaves that unstated.
        rank: 0,
    }
}
