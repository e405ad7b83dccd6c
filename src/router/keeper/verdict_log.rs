//! Logs the router's decision on each list that a controller offers, with its reason. A `OfferDecision` is that decision
//! here, not one on a server's health.

use tracing::Span;

use super::SessionPeer;
use pilothouse_domain::acceptance::{HeldList, OfferDecision, Refusal};
use pilothouse_domain::text::{counted, excerpt};

/// Most characters of a refusal, which may quote the controller.
const REASON_CHARS_MAX: usize = 400;

fn list_span(from: &SessionPeer) -> Span {
    tracing::debug_span!("list", endpoint = %from.endpoint)
}

/// Logs any verdict but a refusal. `held` is the list in use before the verdict. [`refused`] logs refusals, because a
/// message that cannot be decoded is refused without a verdict.
pub(super) fn accepted(from: &SessionPeer, verdict: &OfferDecision, held: Option<&HeldList>) {
    let _span = list_span(from).entered();
    match verdict {
        OfferDecision::Adopt(offered) => tracing::debug!(
            version = %offered.list.version(),
            reason = reason_to_adopt(offered, held),
            "accepted the list"
        ),
        OfferDecision::Merge(_) => tracing::debug!(
            reason = "a list of protocol 1 has no version, so it replaces nothing",
            "kept the held list, and noted the offered addresses"
        ),
        OfferDecision::Unchanged => tracing::debug!(
            version = held.map(|held| display(held.list.version())),
            reason = "the offer has nothing new",
            "kept the held list"
        ),
        OfferDecision::Refuse(_) => {}
    }
}

fn reason_to_adopt(offered: &HeldList, held: Option<&HeldList>) -> String {
    let advantage = match held.map(|held| held.list.version()) {
        None => "the router holds no list".to_owned(),
        Some(version) if version < offered.list.version() => format!("it is newer than list {version}"),
        // The list is not newer. Usually it is better signed.
        Some(version) => format!("it outranks list {version}"),
    };
    let signatures = counted(offered.signers.len(), "valid signature");
    format!("{advantage}, and the offer has {signatures}")
}

pub(super) fn refused(from: &SessionPeer, refusal: &Refusal) {
    let _span = list_span(from).entered();
    tracing::debug!(
        code = refusal.code(),
        reason = excerpt(&refusal.to_string(), REASON_CHARS_MAX),
        "refused the list"
    );
}
