//! Both list encodings, and the messages in which a controller sends them. Signatures are not verified here.

use std::collections::BTreeSet;

use super::oracle::{MIB, Outcome, Refused, within};
use super::transport::receive;
use pilothouse_controller::routers::service::ROUTER_MESSAGE_BYTES_MAX;
use pilothouse_domain::acceptance::{HINTS_MAX, Held, HeldList, OfferDecision, Offerer, Refusal, decide};
use pilothouse_domain::controller_list::{CONTROLLERS_MAX, ControllerList};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::{ControllerMessage, ListUpdate};
use pilothouse_rpc::list_codec;

const ALLOCATED_BYTES_MAX: usize = 8 * MIB;

/// Kinds: 0 is a message of a session, 1 and 2 are a list in that protocol.
pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    let update = match kind % 3 {
        0 => {
            match within(ALLOCATED_BYTES_MAX, || {
                receive::<ControllerMessage>(bytes, ROUTER_MESSAGE_BYTES_MAX)
            })?
            .kind
            {
                Some(Kind::Update(update)) => update,
                _ => return Ok(()),
            }
        }
        protocol => ListUpdate {
            protocol: protocol.into(),
            list: bytes.to_vec().into(),
            ..ListUpdate::default()
        },
    };
    for sent in &update.endorsements {
        assert!(
            list_codec::endorsement_from_wire(sent).is_none_or(|one| list_codec::endorsement_to_wire(&one) == *sent)
        );
    }
    match within(ALLOCATED_BYTES_MAX, || verdict(&Held::default(), &update)) {
        OfferDecision::Adopt(held) => {
            check(&held.list);
            assert_eq!(verdict(&Held::of(held), &update), OfferDecision::Unchanged);
        }
        OfferDecision::Merge(hints) => {
            assert!((1..=HINTS_MAX).contains(&hints.len()));
            assert!(
                hints.iter().all(|hint| hint.to_string().parse().as_ref() == Ok(hint)),
                "{hints:?}"
            );
        }
        OfferDecision::Unchanged => panic!("a router without a list must accept or refuse"),
        OfferDecision::Refuse(refusal) => {
            assert_eq!(Refusal::known_code(refusal.code()), Some(refusal.code()));
            assert!(!refusal.hint().is_empty());
            return Err(Refused::new(refusal.code(), refusal));
        }
    }
    Ok(())
}

/// An accepted list cannot strand a router, and is the same after encoding and decoding.
pub(super) fn check(list: &ControllerList) {
    assert!((1..=CONTROLLERS_MAX).contains(&list.controllers().len()));
    assert!(
        list.controllers()
            .iter()
            .all(|controller| !controller.endpoints.is_empty())
    );
    assert!(!list.voters().is_empty() && list.voters().iter().all(|id| list.get(*id).is_some()));
    let protocol = ProtocolVersion::STRUCTURED;
    let update = ListUpdate {
        protocol: protocol.get(),
        list: list_codec::encode(list, protocol),
        ..ListUpdate::default()
    };
    match verdict(&Held::default(), &update) {
        OfferDecision::Adopt(HeldList { list: again, .. }) => assert_eq!(*again, *list),
        other => panic!("an accepted list was encoded again: {other}"),
    }
}

fn verdict(held: &Held, update: &ListUpdate) -> OfferDecision {
    decide(held, &list_codec::offer(update, Offerer::Unidentified, BTreeSet::new()))
}
