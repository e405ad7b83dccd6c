//! Notices that a router with a working session would find no controller if that session ended.
//!
//! There are two signs of that. The router's attempts at all other controllers fail, which its heartbeats report. Or
//! its sessions use addresses that have left the list while no listed address works, which raises the condition
//! `address_outdated`.

use std::sync::Arc;
use std::time::Duration;

use super::{Context, TEXT_CHARS_MAX};
use crate::candidates::Tier;
use crate::reporting::status::{SessionState, SessionStatus};
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::retry;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::events::{Event, Kind, Subject};

/// Shortest time between two tests of the listed addresses. A random part of the same length is added.
const LISTED_ADDRESSES_INTERVAL: Duration = Duration::from_secs(10);

/// Whether the router uses one controller of several, and its latest attempts at all others have failed.
pub(super) fn reaches_no_other(context: &Context) -> bool {
    let Some(list) = context.known().list.clone() else {
        return false;
    };
    let [only] = &open_sessions(context)[..] else {
        return false;
    };
    // The address of an open session counts as unreachable if its controller offers no usable list. A router that gets
    // no usable list from any controller has another problem.
    if may_be_balanced(only, context) || context.registry.is_unreachable(&only.endpoint) {
        return false;
    }
    let others = list
        .controllers()
        .iter()
        .filter(|listed| Some(listed.id) != only.controller);
    let mut addresses = others.flat_map(|listed| &listed.endpoints).peekable();
    addresses.peek().is_some() && addresses.all(|address| context.registry.is_unreachable(address))
}

/// Reports a router that depends on addresses which have left its list. Sessions outlast a change of address, so no
/// search would try the new addresses.
pub(crate) async fn watch_listed_addresses(context: Arc<Context>) {
    let mut working = None;
    let forever = async {
        loop {
            let spread = retry::spread(LISTED_ADDRESSES_INTERVAL, (context.random)());
            tokio::time::sleep(LISTED_ADDRESSES_INTERVAL + spread).await;
            match find_outdated(&context, &mut working).await {
                Some(outdated) => context.telemetry.events.raise(outdated),
                None => context
                    .telemetry
                    .events
                    .resolve(Kind::AddressOutdated, &Subject::Itself),
            }
        }
    };
    context.stop.run_until_cancelled(forever).await;
}

/// The condition to raise if no session uses a listed address, and no listed address accepts a connection. There is
/// none without an open session, or if a session may go through a load balancer. `working` remembers a listed address
/// that has accepted a connection, so that it is tested only once.
async fn find_outdated(context: &Context, working: &mut Option<Endpoint>) -> Option<Event> {
    let list = context.known().list.clone()?;
    let sessions = open_sessions(context);
    let former = sessions.first()?;
    let mut proven = sessions.iter().map(|session| &session.endpoint).chain(&*working);
    if proven.any(|address| is_listed(address, &list))
        || sessions.iter().any(|session| may_be_balanced(session, context))
    {
        return None;
    }
    let mut message = String::new();
    for address in list.controllers().iter().flat_map(|listed| &listed.endpoints) {
        // This only connects, because a hello would end the session that the router has with this controller.
        let Err(error) = context.connector.connect(address.clone(), context.timing.dial).await else {
            *working = Some(address.clone());
            return None;
        };
        message = excerpt(&format!("{address}: {}", error.reason), TEXT_CHARS_MAX);
    }
    Some(Event::AddressOutdated {
        at: former.endpoint.to_string(),
        message,
    })
}

fn open_sessions(context: &Context) -> Vec<SessionStatus> {
    let mut sessions = context.telemetry.status().borrow().sessions.clone();
    sessions.retain(|session| session.state != SessionState::Connecting);
    sessions
}

/// A seed that no list has named may be a load balancer, which leads to every controller.
fn may_be_balanced(session: &SessionStatus, context: &Context) -> bool {
    session.known_from == Tier::Seeds && !context.registry.was_listed(&session.endpoint)
}

pub(super) fn is_listed(address: &Endpoint, list: &ControllerList) -> bool {
    list.controllers()
        .iter()
        .any(|listed| listed.endpoints.contains(address))
}
