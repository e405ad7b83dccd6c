//! Converts the responses of the keeper, the task that accepts or refuses offered lists, to protocol messages. Nothing
//! here does I/O.

use crate::keeper::Answer;
use pilothouse_domain::acceptance::Refusal;
use pilothouse_proto::router::router_message::Kind;
use pilothouse_proto::router::{Ack, Nack};
use pilothouse_rpc::list_codec::{digest_to_wire, list_version_to_wire};

/// The message to the controller that made the offer. `nonce` is the number of that offer.
pub(super) fn message(nonce: u64, answer: &Answer) -> Kind {
    match answer {
        Answer::Ack { version, digest, rank } => Kind::Ack(Ack {
            nonce,
            version: version.map(list_version_to_wire),
            digest: Some(digest_to_wire(*digest)),
            rank: rank.to_wire(),
        }),
        Answer::Nack { refusal, late } => Kind::Nack(Nack {
            late: *late,
            ..nack(nonce, refusal)
        }),
    }
}

/// A refusal with its reason, message and hint, for the operator of the controller that made the offer.
pub fn nack(nonce: u64, refusal: &Refusal) -> Nack {
    Nack {
        nonce,
        reason: refusal.code().to_owned(),
        message: refusal.to_string(),
        hint: refusal.hint(),
        late: false,
    }
}
