//! How sessions reach the keeper: the requests in its queue, and its responses.
//!
//! The keeper *adopts* an offer as the new held list, finds nothing new in it, or refuses it. In protocol 1, an offer
//! has only addresses, which never replace the held list.
//!
//! Terms: hold in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`; keeper in `router/agent/mod.rs`.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::list_store::RegistrationId;
use pilothouse_domain::acceptance::Refusal;
use pilothouse_domain::controller_list::{Digest, ListVersion};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::router::ListUpdate;

/// Longest wait for a place in the queue. Beyond it the keeper is stuck, and the session starts over.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The controller at the other end of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionPeer {
    /// The controller's id, if its welcome or its certificate names one.
    pub id: Option<ControllerId>,
    /// The controller's cluster, if its welcome names one.
    pub cluster: Option<ClusterId>,
    /// The address that the router connected to.
    pub endpoint: Endpoint,
    /// Protocol version of the session.
    pub protocol: ProtocolVersion,
}

/// The keeper's response to an offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The offered list is held now, or adds nothing new.
    Ack {
        /// Version of the held list; `None` in protocol 1.
        version: Option<ListVersion>,
        /// Digest of the held list; in protocol 1, of the offer.
        digest: Digest,
        /// How well the held list is signed; `Unsigned` in protocol 1.
        rank: Rank,
    },
    /// The offer was refused, and the held list stays in use.
    Nack {
        /// Why it was refused.
        refusal: Refusal,
        /// Whether the offer was only overtaken by a newer one a moment ago, which is harmless.
        late: bool,
    },
}

/// The methods of `KeeperHandle` and `LivenessProbe` that send these requests say what they mean.
pub(super) enum Request {
    Offer {
        update: ListUpdate,
        from: SessionPeer,
        reply: oneshot::Sender<Answer>,
    },
    RefuseIfBad {
        update: ListUpdate,
        from: SessionPeer,
        reply: oneshot::Sender<Option<Answer>>,
    },
    Heard(SessionPeer),
    Unreadable {
        from: SessionPeer,
        detail: String,
    },
    Registered(RegistrationId),
    /// Asks only for a sign of life.
    Answer(oneshot::Sender<()>),
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only a daemon hands over"))]
    Repair(oneshot::Sender<()>),
}

/// Sends requests to the keeper. Clones share its queue. The keeper ends when all handles are dropped.
#[derive(Clone)]
pub struct KeeperHandle {
    pub(super) requests: mpsc::Sender<Request>,
}

impl KeeperHandle {
    /// Passes an offer to the keeper. The receiver fails only if the keeper is gone or stuck.
    pub async fn offer(&self, update: ListUpdate, from: SessionPeer) -> oneshot::Receiver<Answer> {
        let (reply, answer) = oneshot::channel();
        // If the queue is closed or stays full, the sender is dropped and the receiver fails.
        self.send(Request::Offer { update, from, reply }).await;
        answer
    }

    /// Checks an offer without adopting it, while a search for a controller is still going on. If the offer would be
    /// refused even when no member of the held list responds, the keeper reports that refusal, and this returns the
    /// `Nack`. Otherwise it returns `None`.
    pub(crate) async fn refuse_if_bad(&self, update: ListUpdate, from: SessionPeer) -> Option<Answer> {
        let (reply, answer) = oneshot::channel();
        self.send(Request::RefuseIfBad { update, from, reply }).await;
        // If the keeper is gone or stuck, the session finds that out with the same offer.
        answer.await.ok().flatten()
    }

    async fn send(&self, request: Request) {
        let _ = self.requests.send_timeout(request, QUEUE_WAIT_MAX).await;
    }

    /// Reports a heartbeat of a controller. If the held list names that controller, the keeper may take the list as
    /// confirmed, and forget the former controllers. The report is dropped if the queue is full, because the next
    /// heartbeat repeats it.
    pub fn heard(&self, from: SessionPeer) {
        let _ = self.requests.try_send(Request::Heard(from));
    }

    /// Saves the boot id and the sequence number of the registration.
    pub async fn registered(&self, registered: RegistrationId) {
        self.send(Request::Registered(registered)).await;
    }

    /// Reports an offer that could not be decoded as a message.
    pub async fn unreadable(&self, from: SessionPeer, detail: String) {
        self.send(Request::Unreadable { from, detail }).await;
    }

    /// Returns a probe that tells whether the keeper responds.
    pub fn liveness_probe(&self) -> LivenessProbe {
        LivenessProbe(self.requests.downgrade())
    }
}

/// Checks whether the keeper responds, without keeping it alive.
#[derive(Debug, Clone)]
pub struct LivenessProbe(mpsc::WeakSender<Request>);

impl LivenessProbe {
    /// Returns whether the keeper responds. Waits while it is busy.
    pub async fn responds(&self) -> bool {
        self.ask(Request::Answer).await
    }

    /// Waits until the keeper has checked its files, and saved them again if necessary.
    #[cfg(feature = "http")]
    pub(crate) async fn repair_files(&self) {
        self.ask(Request::Repair).await;
    }

    async fn ask(&self, request: fn(oneshot::Sender<()>) -> Request) -> bool {
        let (reply, answer) = oneshot::channel();
        // The upgraded sender is dropped before waiting, because the keeper ends when its last sender is dropped.
        let asked = match self.0.upgrade() {
            Some(requests) => requests.send_timeout(request(reply), QUEUE_WAIT_MAX).await.is_ok(),
            None => false,
        };
        asked && answer.await.is_ok()
    }
}
