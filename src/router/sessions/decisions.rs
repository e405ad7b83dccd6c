//! Logs which controller a session uses, and why. `migration` and `candidates` make these decisions.

use tracing::Span;

use super::Context;
use super::connect::OpenSession;
use super::migration::Requirement;
use crate::candidates::Tier;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;

/// Each step of a session opens a span of its own. A span that was opened with the session would stay disabled if the
/// operator turned the log on later.
pub(super) fn session_span(endpoint: &Endpoint) -> Span {
    tracing::debug_span!("session", %endpoint)
}

/// Logs the controller that a search has chosen. `suggested` is the controller to which the former one has sent the
/// router. `failed` counts the addresses that failed.
pub(super) fn log_choice(context: &Context, live: &OpenSession, suggested: Option<ControllerId>, failed: usize) {
    let _span = session_span(live.reservation.endpoint()).entered();
    tracing::debug!(
        controller = live.peer.id.map(ControllerId::get),
        failed_addresses = failed,
        reason = reason_for_choice(context, live, suggested),
        "chose a controller"
    );
}

fn reason_for_choice(context: &Context, live: &OpenSession, suggested: Option<ControllerId>) -> &'static str {
    if suggested.is_some() && live.peer.id == suggested {
        return "the former controller has sent the router to it";
    }
    if live.peer.id.is_some_and(|id| context.near().contains(&id)) {
        return "it is in this router's zone, and has answered first";
    }
    match live.reservation.tier() {
        Tier::Held => "it is in the held list, no other session uses it, and it has answered first",
        Tier::Seeds if context.known().list.is_none() => "it is a seed, and the router has no list yet",
        Tier::Seeds => "it is a seed, and no other controller of the held list is usable",
        Tier::Reserve | Tier::Previous => {
            "it is in an earlier list, and no other controller of the held list is usable"
        }
        Tier::Hints => "a controller of protocol 1 has named it, and no other controller of the held list is usable",
    }
}

/// Logs that a session begins to look for a controller that meets the requirement.
pub(super) fn log_search(live: &OpenSession, wanted: Requirement) {
    let reason = match wanted {
        Requirement::Any => "this controller has asked the router to leave",
        Requirement::List | Requirement::UsableList { .. } => "this controller offers no list that the router accepts",
        Requirement::Member => "this controller is not in the held list",
        Requirement::Near => "this controller is in another zone",
        Requirement::Leader { .. } => "this controller has no contact with a leader",
    };
    let _span = session_span(live.reservation.endpoint()).entered();
    tracing::debug!(reason, "looking for another controller");
}
