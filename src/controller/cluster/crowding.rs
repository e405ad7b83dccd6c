//! When this controller is crowded, it redirects some of its routers to controllers with room. `domain::crowding` has
//! the rules.
//!
//! A controller is *crowded* when its sessions with routers use a large share of its capacity. To *redirect* a router
//! is to end its session with a request to connect to a named controller instead.

use std::time::Duration;

use super::context::ControllerContext;
use crate::list_publisher::send_away;
use crate::transport::connection_quotas::session_capacity;
use crate::transport::peers::count_request;
use pilothouse_domain::crowding::{Load, sent_on};
use pilothouse_domain::ids::ControllerId;
use pilothouse_rpc::session::STAYS_AFTER_GOODBYE;

/// The pause after a round without a redirect. At most half the remaining room of a crowded controller fills during it.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the controller stops.
pub(crate) async fn redirect_routers_when_crowded(context: ControllerContext) {
    loop {
        let redirects = plan_redirects(&context).await;
        let pause = if redirects.is_empty() {
            CHECK_INTERVAL
        } else {
            redirect(&context, &redirects)
        };
        tokio::time::sleep(pause).await;
    }
}

/// Redirects the given number of sessions to each controller. Returns how long the sessions of the last batch may take
/// to leave: their moves are spread over some time, and each session stays open for a moment after that.
fn redirect(context: &ControllerContext, redirects: &[(ControllerId, u64)]) -> Duration {
    let mut open = context.publisher.sessions();
    // The oldest sessions go first. Routers that could not move have returned with a new session, so they come last.
    open.sort_by_key(|session| session.opened);
    let mut remaining = open.into_iter();
    let mut spread = Duration::ZERO;
    for &(to, count) in redirects {
        let batch: Vec<_> = remaining.by_ref().take(count as usize).collect();
        tracing::debug!(%to, sessions = batch.len(), "sending routers on");
        spread = send_away(&batch, Some(to));
    }
    spread + STAYS_AFTER_GOODBYE
}

/// Returns how many sessions to redirect to each other controller. It is empty unless this controller is crowded.
async fn plan_redirects(context: &ControllerContext) -> Vec<(ControllerId, u64)> {
    let Some(me) = context.serving.node().me().id else {
        return Vec::new();
    };
    let count = context.publisher.session_count() as u64;
    let own_load = Load::new(me, context.config.zone.clone(), count, session_capacity());
    if !own_load.is_crowded() {
        return Vec::new();
    }
    let mut other_loads = Vec::new();
    let mut is_one_down = false;
    for (id, response) in context.ask_members(count_request()).await {
        let Some(response) = response else {
            is_one_down = true;
            continue;
        };
        // A controller reports no priority if it does not serve routers, or has a fault.
        if response.priority.is_some() {
            other_loads.push(Load::new(
                id,
                response.zone.parse().ok(),
                response.count,
                response.capacity,
            ));
        }
    }
    sent_on(&own_load, &other_loads, is_one_down)
}
