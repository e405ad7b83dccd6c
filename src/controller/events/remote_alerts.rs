//! Finds out which controller should send a router's alerts.
//!
//! A controller sends alerts to Alertmanager for the conditions that its routers report. Once such a router has a
//! session only with another controller, this controller leaves the alerts to that one, so that the two do not
//! contradict each other for long. If the router has no session at all, this controller keeps the alerts for a while.
//! This file only locates the routers, and `AlertSource` acts on their locations.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::feed::{EventFeed, router_of};
use crate::cluster::context::ControllerContext;
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::alerts::{AlertSource, RouterLocation};
use pilothouse_ops::join_all;
use pilothouse_proto::relay::SessionsRequest;
use pilothouse_raft::Node;

/// How often the routers are located, which is several times before an alert is posted again.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Most routers that other members are asked about in one round; the next round continues with the others.
const LOOK_UPS_MAX: usize = 16;

/// Locates the routers at regular intervals; never returns.
pub(crate) async fn locate_routers(node: Node, context: ControllerContext, feed: Arc<EventFeed>) {
    let mut rounds = tokio::time::interval(CHECK_EVERY);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 0.. {
        rounds.tick().await;
        for alerts in feed.alert_sources() {
            locate(&node, &context, alerts, round).await;
        }
    }
}

/// Runs one round. Other members are asked only about routers without a session here.
async fn locate(node: &Node, context: &ControllerContext, alerts: &AlertSource, round: usize) {
    let mut missing = Vec::new();
    // The sources are the routers for which this controller keeps conditions.
    for source in alerts.sources() {
        match router_of(&source) {
            Some(router) if context.publisher.has_session(&router) => {
                alerts.set_location(&source, RouterLocation::Here);
            }
            Some(router) if is_admitted(node, &router) => missing.push((source, router)),
            _ => alerts.set_location(&source, RouterLocation::Forgotten),
        }
    }
    let lookups = turn(&missing, round).map(|(source, router)| async move { (source, look_up(context, router).await) });
    for (source, location) in join_all(lookups).await {
        alerts.set_location(source, location);
    }
}

/// Whether the router is registered, and not banned.
fn is_admitted(node: &Node, router: &RouterId) -> bool {
    node.read(|state| state.routers.contains(router) && !state.banned.contains(router))
}

/// Asks the other members whether the router has a session with one of them.
async fn look_up(context: &ControllerContext, router: &RouterId) -> RouterLocation {
    let request = SessionsRequest {
        only: router.to_string(),
        ..Default::default()
    };
    let answers = context.ask_members(request).await;
    let has_session = answers
        .into_iter()
        .any(|(_, answer)| answer.is_some_and(|answer| !answer.sessions.is_empty()));
    if has_session {
        RouterLocation::Elsewhere
    } else {
        RouterLocation::Away
    }
}

/// The routers to ask about in this round.
fn turn<T>(missing: &[T], round: usize) -> impl Iterator<Item = &T> {
    let chunks = missing.len().div_ceil(LOOK_UPS_MAX).max(1);
    missing.chunks(LOOK_UPS_MAX).nth(round % chunks).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asks_about_every_router_in_bounded_rounds() {
        let missing: Vec<_> = (0..2 * LOOK_UPS_MAX + 1).collect();
        let turns: Vec<Vec<_>> = (0..6).map(|look| turn(&missing, look).copied().collect()).collect();
        assert!(turns.iter().all(|turn| turn.len() <= LOOK_UPS_MAX));
        assert_eq!((turns[..3].concat(), turns[3..].concat()), (missing.clone(), missing));
        assert_eq!(turn::<u8>(&[], 7).count(), 0);
    }
}
