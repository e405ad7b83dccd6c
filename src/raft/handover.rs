//! A leader that cannot do its work transfers leadership to a voter that responds.
//!
//! With a hung or full disk, it can still commit entries while the other disks are a majority, but it can neither
//! publish controller lists nor vote. Nothing here waits for that disk.
//!
//! Without a quorum, its heartbeats keep the voters that it still reaches from electing another leader (Raft thesis,
//! 6.2). openraft's `quorum_loss_probe_interval` would end that too, but silences a leader after any short stall.

use std::collections::BTreeSet;
use std::time::Duration;

use super::node::Node;
use super::status::Status;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::CAUGHT_UP_LAG_ENTRIES_MAX;

/// How often the disk and the quorum are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a transfer that was not confirmed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// For how many leases a leader waits for its quorum to return.
const LEASES_WITHOUT_QUORUM: u32 = 2;

/// Runs until the node stops.
pub(super) async fn run(node: Node) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let disk = node.sync_times();
        let status = node.status();
        let voters = node.read(|state| state.membership.as_ref().map(|applied| applied.membership.voters()));
        let (voters, lease) = (
            voters.unwrap_or_default(),
            Duration::from_millis(node.settings().election_max_ms),
        );
        let Some(to) = successor(&status, &voters, lease) else {
            continue;
        };
        // Of three voters, the leader and its successor are a quorum.
        let lacks_quorum = voters.len() > 3 && status.leader_contact_age() > Some(lease * LEASES_WITHOUT_QUORUM);
        if disk.is_hung() || disk.disk_full {
            tracing::warn!(%to, "the disk of the log does not accept writes: transferring leadership");
        } else if lacks_quorum {
            tracing::warn!(%to, "no majority responds: transferring leadership to a voter that may reach one");
        } else {
            continue;
        }
        if let Err(error) = node.transfer_leadership(to).await {
            // The transfer may have worked: this controller cannot follow the new leader before its own vote is on
            // disk.
            tracing::warn!(%to, %error, "cannot confirm the leadership transfer; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The most caught-up live voter, if this controller leads.
fn successor(status: &Status, voters: &BTreeSet<ControllerId>, lease: Duration) -> Option<ControllerId> {
    let lag = |id: &ControllerId| status.lag_entries(*id).unwrap_or(u64::MAX);
    let others = status
        .live(lease)
        .filter(|id| status.leads() && Some(*id) != status.id && voters.contains(id));
    others.filter(|id| lag(id) <= CAUGHT_UP_LAG_ENTRIES_MAX).min_by_key(lag)
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::{Progress, RaftRole};
    use pilothouse_domain::state::LogPosition;

    #[test]
    fn chooses_the_most_caught_up_live_voter() {
        let id = |id| ControllerId::new(id).unwrap();
        let at = |index| Progress {
            matched: Some(LogPosition { term: 1, index }),
            contact: Some(Instant::now()),
        };
        let silent = Progress {
            contact: None,
            ..at(100)
        };
        let members = [(1, at(100)), (2, at(98)), (3, at(99)), (4, silent), (5, at(100))];
        let mut status = Status {
            id: Some(id(1)),
            role: RaftRole::Leader,
            last_log: Some(100),
            members: members.map(|(member, progress)| (id(member), progress)).into(),
            ..Status::default()
        };
        let (voters, lease) = ([1, 2, 3, 4].map(id).into(), Duration::from_secs(60));
        assert_eq!(successor(&status, &voters, lease), Some(id(3)));
        status.last_log = Some(1_000_000);
        assert_eq!(successor(&status, &voters, lease), None, "none of them is caught up");
        (status.last_log, status.role) = (Some(100), RaftRole::Follower);
        assert_eq!(successor(&status, &voters, lease), None, "it does not lead");
    }
}
