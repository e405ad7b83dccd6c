//! Describes the requests of operators for the audit trail. Each action has a stable name, a subject and a text.

use crate::events::audit::Action;
use pilothouse_domain::ids::{AdminId, ControllerId, RouterId};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::CreateTokenRequest;
use pilothouse_rpc::session::TEXT_CHARS_MAX;

pub(super) fn transfer(to: Option<ControllerId>) -> Action {
    let whom = to.map_or_else(|| "another controller".to_owned(), |to| format!("controller {to}"));
    Action::new("transfer_leadership", &whom, format!("hand leadership to {whom}"))
}

pub(super) fn forget_router(router: &RouterId, ban: bool) -> Action {
    if ban {
        about_router("ban_router", "ban", router)
    } else {
        about_router("forget_router", "forget", router)
    }
}

pub(super) fn allow_router(router: &RouterId) -> Action {
    about_router("allow_router", "lift the ban of", router)
}

fn about_router(name: &'static str, verb: &str, router: &RouterId) -> Action {
    Action::new(name, format!("router {router}"), format!("{verb} router {router}"))
}

pub(super) fn forget_routers(ids: &[String], ban: bool) -> Action {
    let name = if ban { "ban_routers" } else { "forget_routers" };
    let verb = if ban { "ban" } else { "forget" };
    Action::new(
        name,
        "routers",
        format!("{verb} {} routers ({})", ids.len(), ids.join(", ")),
    )
}

pub(super) fn ban_admin(admin: &AdminId, lift: bool) -> Action {
    let name = if lift { "allow_admin" } else { "ban_admin" };
    let verb = if lift { "lift the ban of" } else { "ban" };
    Action::new(name, format!("admin {admin}"), format!("{verb} admin {admin}"))
}

pub(super) fn create_token(request: &CreateTokenRequest) -> Action {
    let subject = match request.uses {
        // A token for one identity has no number of uses. Only a token for a prefix of router ids has one.
        0 => format!("{} {}", request.role, request.id),
        uses => format!("{uses} routers {}*", request.prefix),
    };
    let name = if request.invite.is_some() {
        "invite"
    } else {
        "create_token"
    };
    let verb = if request.known.is_some() { "restore" } else { "create" };
    Action::new(name, &subject, format!("{verb} a join token for {subject}"))
}

pub(super) fn reset_trust(routers: &[String]) -> Action {
    Action::new(
        "reset_trust",
        "routers",
        format!("reset the trust of {}", routers.join(", ")),
    )
}

pub(super) fn drain(id: ControllerId, lift: bool) -> Action {
    let name = if lift { "undrain_controller" } else { "drain_controller" };
    let verb = if lift { "undrain" } else { "drain" };
    Action::new(name, format!("controller {id}"), format!("{verb} controller {id}"))
}

pub(super) fn move_sessions(count: u64, to: ControllerId) -> Action {
    Action::new(
        "move_sessions",
        "routers",
        format!("move {count} sessions to controller {to}"),
    )
}

pub(super) fn set_log_filter(filter: &str) -> Action {
    Action::new(
        "set_log_filter",
        "log",
        format!("set the log filter to {}", excerpt(filter, TEXT_CHARS_MAX)),
    )
}
