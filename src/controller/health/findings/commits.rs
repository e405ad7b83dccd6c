//! Reports a leader that commits nothing, although a majority answers its heartbeats.

use std::time::Duration;

use crate::cluster::serving::Serving;
use pilothouse_ops::events::Event;

/// How long an entry may wait for its commit: longer than two syncs of the slowest disk that a cluster can work with.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The oldest entry that waits for its commit.
#[derive(Debug, Default)]
pub(super) struct Commits(Option<Waiting>);

#[derive(Debug, Clone, Copy)]
struct Waiting {
    index: u64,
    since: Duration,
}

impl Commits {
    pub(super) fn look(&mut self, serving: &Serving, now: Duration) -> Option<Event> {
        let raft = serving.node().status();
        let next = raft.committed.map_or(0, |at| at.index + 1);
        // `serving.leader()` names no leader once this leader has lost its majority, which is a condition of its own.
        let is_waiting = raft.leads() && serving.leader().leader.is_some() && raft.last_log >= Some(next);
        self.track_stall(is_waiting.then_some(next), now)
            .then_some(Event::WritesStalled)
    }

    /// Notes which entry is `waiting` for its commit now, and returns whether that entry has waited too long.
    fn track_stall(&mut self, waiting: Option<u64>, now: Duration) -> bool {
        let same = self.0.filter(|before| Some(before.index) == waiting);
        self.0 = same.or(waiting.map(|index| Waiting { index, since: now }));
        self.0.is_some_and(|oldest| now >= oldest.since + STALLED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_entry_that_keeps_waiting_is_a_stall() {
        let mut commits = Commits::default();
        for (second, waiting, is_stalled) in [
            (0, Some(1), false),
            (5, Some(2), false),
            (9, Some(2), false),
            (10, Some(2), true),
            (11, None, false),
            (20, Some(2), false),
        ] {
            assert_eq!(commits.track_stall(waiting, Duration::from_secs(second)), is_stalled);
        }
    }
}
