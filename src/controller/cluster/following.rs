//! Tasks that watch Raft. They report its leaders and the changes that it applies, and notice when this controller has
//! caught up.
//!
//! `daemon::wiring` starts `defects`, `leaders` and `catch_up_then_report_changes` on every controller. They report by
//! raising events.

use std::time::Duration;

use tokio::time::timeout;

use super::leader::Leader;
use super::serving::{Serving, Stage};
use crate::metrics::Metrics;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_ops::events::{Event, Events};
use pilothouse_raft::Node;

/// Longest time to wait for the leader's applied index, and then to reach it. While this controller is far behind, the
/// leader may change, and the next attempt asks the new one.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(2);

/// Reports each applied membership that yields no valid list. The last valid list stays published until an operator
/// acts.
pub(crate) async fn defects(node: Node, events: Events, metrics: Metrics) {
    let mut defects = node.list_defects();
    loop {
        if let Some(found) = defects.borrow_and_update().clone() {
            metrics.withheld(found.defect.code());
            let index = found.position.map_or(0, |position| position.index);
            let message = format!("the membership at log index {index}: {}", found.defect);
            events.raise(Event::PublicationWithheld {
                reason: found.defect.code(),
                message,
            });
        }
        if defects.changed().await.is_err() {
            return;
        }
    }
}

/// Reports each new leader. Every controller does so, because a leader that is killed may not have had the time to
/// report itself.
pub(crate) async fn leaders(serving: Serving, events: Events) {
    let node = serving.node();
    let mut last = None;
    loop {
        // `serving.leader()` names a leader only if this controller has heard from it recently.
        let raft = node
            .await_status(|raft| raft.leader.is_some() && raft.leader == serving.leader().leader)
            .await;
        let Some(leader) = raft.leader else { continue };
        let term = raft.term;
        let before = last.replace(leader).filter(|last| *last != leader);
        events.raise(Event::LeaderChanged { leader, before, term });
        node.await_term_after(term).await;
    }
}

/// Waits until this controller has caught up, and then reports each change of members or feature level that is applied.
/// Other controllers have already reported the earlier ones. Serving routers depends on this task too, through
/// `catch_up`.
pub(crate) async fn catch_up_then_report_changes(serving: Serving, leader: Leader, events: Events) {
    let mut changes = serving.node().changes();
    let mut reported = catch_up(&serving, &leader).await;
    loop {
        let new: Vec<_> = changes
            .borrow_and_update()
            .iter()
            .filter(|change| change.index > reported)
            .cloned()
            .collect();
        reported = new.last().map_or(reported, |last| last.index);
        for change in new {
            events.raise(change.into());
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until this controller has applied everything that its leader had applied when asked, and returns that index.
/// It also moves the controller to `Stage::CaughtUp`, in which its list counts as current enough to serve routers.
async fn catch_up(serving: &Serving, leader: &Leader) -> u64 {
    let mut attempt = 0;
    loop {
        let asked = serving.node().status().leader;
        if let Ok(target) = leader.catch_up(CATCH_UP_WITHIN).await {
            tracing::info!(applied = target, "caught up with the cluster");
            serving.advance(Stage::CaughtUp);
            return target;
        }
        // Retry at once when the leader changes, and after the pause in any case.
        let pause = delay(Backoff::PEER, attempt, serving.node().random());
        let _ = timeout(pause, leader.moved_from(asked)).await;
        attempt = attempt.saturating_add(1);
    }
}
