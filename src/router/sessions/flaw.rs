//! Why a controller of the router's own cluster is of no use, although it responds. Nothing here does I/O.
//!
//! Such a reason is a *flaw*. A session with a flawed controller stays open, and searches for a better controller
//! meanwhile.

use crate::keeper::Answer;
use pilothouse_domain::acceptance::Refusal;
use pilothouse_domain::controller_list::Digest;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::router::ControllerHeartbeat;
use pilothouse_rpc::list_codec::digest_from_wire;

/// What is wrong with the lists of a controller. Both are normal during a recovery, so neither ends a session.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Flaw {
    #[error("the router refuses its list ({}): {}", .0.code(), .0)]
    RefusedList(Refusal),
    #[error("it offers no list that the router could use: it lags behind, or has missed a recovery")]
    NoOffer,
}

impl Flaw {
    /// The flaw that the response to an offered list reveals. A `late` refusal reveals none, because a newer list has
    /// only just overtaken that offer.
    pub(super) fn of(answer: &Answer) -> Option<Self> {
        match answer {
            Answer::Ack { .. } | Answer::Nack { late: true, .. } => None,
            Answer::Nack { refusal, .. } => Some(Self::RefusedList(refusal.clone())),
        }
    }
}

/// The list that a controller publishes according to its heartbeat, compared with the held list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublishedList {
    Held,
    /// It differs from the held list, or the router holds no list.
    Other,
    /// The heartbeat has no digest that can be compared, as in protocol 1.
    Unknown,
}

impl PublishedList {
    pub(super) fn of(heartbeat: &ControllerHeartbeat, protocol: ProtocolVersion, held: Option<Digest>) -> Self {
        let Some(published) = digest_in(heartbeat).filter(|_| protocol.has_versioned_lists()) else {
            return Self::Unknown;
        };
        let Some(held) = held else { return Self::Other };
        match held.same_content(&published) {
            Some(true) => Self::Held,
            Some(false) => Self::Other,
            None => Self::Unknown,
        }
    }
}

pub(super) fn digest_in(heartbeat: &ControllerHeartbeat) -> Option<Digest> {
    digest_from_wire(heartbeat.digest.as_ref()?).ok().flatten()
}
