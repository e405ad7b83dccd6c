//! Tests, on the leader, whether the other voters can connect to each other. Raft uses these links only once the leader
//! has failed, which is too late to find a firewall between them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::findings::ActiveConditions;
use crate::cluster::dialing::{self, Unreached};
use crate::cluster::leader::{LIVE_WITHIN, Leader};
use crate::cluster::maintenance::{membership, tolerance};
use pilothouse_domain::ids::ControllerId;
use pilothouse_ops::events::{Event, Events};
use pilothouse_ops::join_all;
use pilothouse_raft::Node;

/// Time between two rounds in which the followers connect to each other.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Time until the next round, while a failure is not confirmed yet, and after an election.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A link is broken once it has failed in this many rounds in a row. Fewer may have met a stall or a restart.
const FAILED_ROUNDS_MIN: u32 = 3;

/// The links that failed in the last round, each under its two ids in ascending order.
#[derive(Default)]
struct FailingLinks(BTreeMap<[ControllerId; 2], Failure>);

struct Failure {
    rounds: u32,
    message: String,
}

/// Tests the links and reports the broken ones, until the controller stops.
pub(crate) async fn report_broken_links(leader: Leader, events: Events) {
    let node = leader.node();
    let mut failing = FailingLinks::default();
    let mut conditions = ActiveConditions::default();
    loop {
        let term = node.status().term;
        failing.record(try_links(node).await);
        // The failure tolerance, also that in `costs_all_tolerance` below, takes the links that are stored here into
        // account.
        node.links()
            .set_broken(failing.broken().map(|(pair, _)| *pair).collect());
        conditions.replace(failing.events(costs_all_tolerance(&leader)), &events);
        // The long pause is skipped while a failure is not confirmed yet, and an election ends it early.
        if failing.broken().count() == failing.0.len() {
            let _ = timeout(ROUND_INTERVAL, node.await_term_after(term)).await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the attempts that have failed. Only a leader knows live members, so other controllers try nothing.
async fn try_links(node: &Node) -> Vec<Unreached> {
    let members = node.read(membership);
    let mut followers = &node.status().live(LIVE_WITHIN).collect::<BTreeSet<_>>() & &members.voters();
    followers.retain(|id| Some(*id) != node.me().id);
    let mut attempts = Vec::new();
    for to in followers.iter().filter_map(|id| members.member(*id)) {
        for from in followers.iter().filter(|from| **from != to.id) {
            attempts.push(async move { dialing::check(node, *from, to.id, &[&to.peer]).await.err() });
        }
    }
    join_all(attempts).await.into_iter().flatten().collect()
}

/// Whether the cluster could survive a failure with all links working, but cannot as they are.
fn costs_all_tolerance(leader: &Leader) -> bool {
    let members = leader.node().read(membership);
    let present = leader.present();
    members.failure_tolerance(&present) > 0 && tolerance(leader.node(), &members, &present) == 0
}

impl FailingLinks {
    fn record(&mut self, round: Vec<Unreached>) {
        let before = std::mem::take(&mut self.0);
        for attempt in &round {
            let Unreached::Failed { from, to, .. } = attempt else {
                continue;
            };
            // If `to` did not respond when it was asked to dial the others, it may just have stopped. That is not a
            // broken link.
            if round
                .iter()
                .any(|other| matches!(other, Unreached::Unknown(silent) if silent == to))
            {
                continue;
            }
            let pair = [*from.min(to), *from.max(to)];
            let rounds = before.get(&pair).map_or(1, |known| known.rounds.saturating_add(1));
            let message = attempt.to_string();
            self.0.insert(pair, Failure { rounds, message });
        }
    }

    fn broken(&self) -> impl Iterator<Item = (&[ControllerId; 2], &Failure)> {
        self.0.iter().filter(|(_, failure)| failure.rounds >= FAILED_ROUNDS_MIN)
    }

    /// The conditions of the broken links. `urgent` says that these links leave the cluster no failure tolerance.
    fn events(&self, urgent: bool) -> Vec<Event> {
        let mut events = Vec::new();
        for (&[one, other], failure) in self.broken() {
            let message = failure.message.clone();
            events.push(Event::LinkDown {
                one,
                other,
                message,
                urgent,
            });
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> ControllerId {
        ControllerId::new(number).unwrap()
    }

    fn failed(from: u64, to: u64) -> Unreached {
        Unreached::Failed {
            from: id(from),
            to: id(to),
            at: "http://host:7001".parse().unwrap(),
            reason: String::new(),
        }
    }

    #[test]
    fn a_link_is_broken_after_three_failed_rounds_between_running_voters() {
        let mut failing = FailingLinks::default();
        for (round, expected) in [
            (vec![failed(2, 3)], 0),
            (vec![failed(2, 3)], 0),
            (vec![failed(2, 3), Unreached::Unknown(id(3))], 0),
            (vec![failed(2, 3), failed(3, 2)], 0),
            (vec![failed(3, 2)], 0),
            (vec![failed(2, 3), failed(3, 2)], 1),
            (vec![], 0),
        ] {
            failing.record(round);
            assert_eq!(failing.broken().count(), expected);
        }
    }
}
