//! When a leader that cannot do its work hands over to another voter, its successor, or steps down without one.
//! `tasks::handover` calls `Reign::decide` at short intervals, and carries out the decision.
//!
//! There are four such cases:
//! - With a slow or full disk, the leader still commits entries on the disks of the others, but it can neither publish
//!   controller lists nor vote.
//! - Without a quorum, its heartbeats keep the voters that it still reaches from electing another leader (Raft thesis,
//!   6.2).
//! - If heartbeats pass but entries do not, it commits nothing.
//! - After a transfer of leadership that failed, openraft would neither write nor send heartbeats again.
//!
//! A leader asks only one successor, because two would split the votes. The successor must have caught up with the log,
//! or only with its committed part while commits stall. A leader that steps down drops the entries that it has not sent
//! yet, because a follower that still received them would refuse to vote for another leader.

use std::time::Duration;

use tokio::time::Instant;

use super::limits::{
    COMMITS_STALL_MIN, DISK_BEHIND_COMMITS, DISK_BEHIND_MIN, Limits, SLOW_LINKS_MIN, SLOW_LINKS_PAUSE,
};

/// What a leader knows about its own condition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen {
    pub(crate) term: u64,
    /// When the leader began to transfer leadership; `None` if it has not done so in this term.
    pub(crate) resigned: Option<Instant>,
    /// The median duration of the fsyncs of the leader's log.
    pub(crate) sync: Duration,
    pub(crate) disk_is_full: bool,
    pub(crate) log: LogPositions,
    pub(crate) followers: Followers,
    /// Whether another voter is live and caught up.
    pub(crate) has_successor: bool,
}

/// Positions in the leader's log.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogPositions {
    pub(crate) last: Option<u64>,
    pub(crate) committed: Option<u64>,
    /// The entries below this index are on the leader's own disk.
    pub(crate) durable_below: u64,
}

impl LogPositions {
    fn oldest_uncommitted(self) -> Option<u64> {
        let next = self.committed.map_or(0, |index| index + 1);
        (self.last >= Some(next)).then_some(next)
    }
}

/// How the other voters answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Followers {
    /// A majority answers in time.
    Timely,
    /// A majority answers, but not within the lease.
    Slow,
    /// Some voters answer, but no majority.
    Minority,
    /// No voter answers. Such a leader blocks no election, so it stays, and reports the lost quorum.
    Silent,
}

/// What to do, and the reason for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReignDecision {
    Stay,
    HandOver(&'static str),
    StepDown(&'static str),
}

const ABANDONED: ReignDecision = ReignDecision::StepDown("no voter has taken over");
const BAD_DISK: ReignDecision = ReignDecision::HandOver("the disk of the log is full, or much slower than the others");
const SLOW_LINKS: ReignDecision = ReignDecision::HandOver("a majority is slow to answer, or to store entries");
const NO_MAJORITY: ReignDecision = ReignDecision::StepDown("no majority responds");

/// What a controller remembers of its time as leader.
#[derive(Debug, Default)]
pub(crate) struct Reign {
    term: u64,
    /// The entry by which `track_disk_lag` judges the leader's disk.
    unsynced: Option<Unsynced>,
    /// The oldest entry that was not committed at the last decision.
    uncommitted: Option<u64>,
    /// Since when that entry has kept waiting.
    waits_since: Option<Instant>,
    /// Since when no majority has been timely.
    late_since: Option<Instant>,
    /// When this controller last handed over because of slow links. This is kept across terms.
    left_slow_links: Option<Instant>,
}

/// An entry that is not on the leader's disk yet.
#[derive(Debug, Clone, Copy)]
struct Unsynced {
    index: u64,
    /// When a decision first saw the entry in the log.
    appended: Instant,
    /// When a decision first saw the entry committed; `None` until then.
    committed: Option<Instant>,
}

impl Reign {
    /// Called at short intervals while this controller leads.
    pub(crate) fn decide(&mut self, limits: &Limits, seen: &Seen, now: Instant) -> ReignDecision {
        if self.term != seen.term {
            self.term = seen.term;
            self.unsynced = None;
            self.waits_since = None;
            self.late_since = None;
            self.uncommitted = seen.log.oldest_uncommitted();
        }
        // If a transfer is under way, the leader waits for it, and steps down if it takes too long.
        match seen.resigned {
            Some(at) if now >= at + limits.transfer(seen.sync) => return ABANDONED,
            Some(_) => return ReignDecision::Stay,
            None => {}
        }
        let disk_is_behind = self.track_disk_lag(seen.log, now);
        if (disk_is_behind || seen.disk_is_full) && seen.has_successor {
            return BAD_DISK;
        }
        // `late_since` is set before the followers are judged, and cleared again below if they are timely.
        let late_since = *self.late_since.get_or_insert(now);
        let late_for = now - late_since;
        let pause_is_over = self.left_slow_links.is_none_or(|at| now >= at + SLOW_LINKS_PAUSE);
        match self.judge_followers(seen, now) {
            Followers::Timely => {
                self.late_since = None;
                // If no entry waits for its commit, the links are no longer slow.
                if self.uncommitted.is_none() {
                    self.left_slow_links = None;
                }
                ReignDecision::Stay
            }
            // This may be a short stall. The answers had been overdue for a lease before they counted as late.
            _ if late_for + limits.lease < limits.silence => ReignDecision::Stay,
            Followers::Slow if late_for >= SLOW_LINKS_MIN && pause_is_over && seen.has_successor => {
                self.left_slow_links = Some(now);
                SLOW_LINKS
            }
            Followers::Minority => NO_MAJORITY,
            Followers::Slow | Followers::Silent => ReignDecision::Stay,
        }
    }

    /// The index of the entry at which commits have stalled, if they have.
    pub(crate) fn stalled_at(&self, now: Instant) -> Option<u64> {
        let since = self.waits_since?;
        self.uncommitted.filter(|_| now >= since + COMMITS_STALL_MIN)
    }

    /// Notes which entry waits for its commit and since when, and returns how the followers count. Heartbeats are
    /// small, and need no disk. So timely followers count as slow if the same entry already waited at the last
    /// decision.
    fn judge_followers(&mut self, seen: &Seen, now: Instant) -> Followers {
        let before = std::mem::replace(&mut self.uncommitted, seen.log.oldest_uncommitted());
        let keeps_waiting = before.is_some() && before == self.uncommitted;
        self.waits_since = if keeps_waiting {
            self.waits_since.or(Some(now))
        } else {
            None
        };
        match seen.followers {
            Followers::Timely if keeps_waiting => Followers::Slow,
            others => others,
        }
    }

    /// Whether this disk still lacks an entry long after the disks of a majority have committed it. Each call also
    /// updates `unsynced`, so the times are as precise as the interval between the calls.
    fn track_disk_lag(&mut self, log: LogPositions, now: Instant) -> bool {
        let newest = log.last.map(|index| Unsynced {
            index,
            appended: now,
            committed: None,
        });
        // The leader watches one entry until that entry is on its disk, and then the newest entry.
        let mut candidates = [self.unsynced, newest].into_iter().flatten();
        self.unsynced = candidates.find(|entry| entry.index >= log.durable_below);
        let Some(entry) = &mut self.unsynced else { return false };
        if log.committed < Some(entry.index) {
            return false;
        }
        let committed_at = *entry.committed.get_or_insert(now);
        let commit_took = committed_at - entry.appended;
        now - committed_at > DISK_BEHIND_MIN.max(commit_took * DISK_BEHIND_COMMITS)
    }
}

#[cfg(test)]
mod tests {
    use super::Followers::{Minority, Silent, Slow, Timely};
    use super::ReignDecision::Stay;
    use super::*;
    use pilothouse_domain::timing::Profile;

    /// The time in milliseconds, what has changed since the row before, and the decision.
    type Row<'a> = (u64, &'a dyn Fn(&mut Seen), ReignDecision);

    fn play(start: Instant, rows: &[Row<'_>]) {
        let mut reign = Reign::default();
        let mut seen = Seen {
            term: 1,
            resigned: None,
            sync: Duration::ZERO,
            disk_is_full: false,
            log: LogPositions::default(),
            followers: Timely,
            has_successor: true,
        };
        for (at_ms, change, expected) in rows {
            change(&mut seen);
            let now = start + Duration::from_millis(*at_ms);
            let decision = reign.decide(&Limits::of(Profile::Local.timing()), &seen, now);
            assert_eq!(decision, *expected, "at {at_ms}");
        }
    }

    #[test]
    fn a_transfer_is_taken_back_later_on_slow_disks() {
        let start = Instant::now();
        let rows: &[Row<'_>] = &[
            (2_999, &|seen| seen.resigned = Some(start), Stay),
            (3_000, &|_| (), ABANDONED),
            (6_999, &|seen| seen.sync = Duration::from_secs(1), Stay),
            (7_000, &|_| (), ABANDONED),
            (7_001, &|seen| seen.sync = Duration::from_secs(17), ABANDONED),
        ];
        play(start, rows);
    }

    #[test]
    fn a_disk_is_left_behind_only_by_much_faster_ones() {
        let rows: &[Row<'_>] = &[
            (0, &|seen| seen.log.last = Some(1), Stay),
            (5, &|seen| seen.log.committed = Some(1), Stay),
            (1_255, &|_| (), Stay),
            (1_256, &|_| (), BAD_DISK),
            (1_300, &|seen| seen.log.durable_below = 2, Stay),
            // All disks are slow.
            (2_000, &|seen| seen.log.last = Some(2), Stay),
            (5_000, &|seen| seen.log.committed = Some(2), Stay),
            (9_000, &|_| (), Stay),
            (9_001, &|seen| seen.disk_is_full = true, BAD_DISK),
            (9_002, &|seen| seen.has_successor = false, Stay),
        ];
        play(Instant::now(), rows);
    }

    #[test]
    fn a_leader_that_commits_nothing_hands_over_once() {
        let rows: &[Row<'_>] = &[
            (0, &|seen| seen.log.durable_below = 99, Stay),
            (1_000, &|seen| seen.log.last = Some(9), Stay),
            // Slow commits are progress.
            (9_000, &|seen| seen.log.committed = Some(1), Stay),
            (10_000, &|_| (), Stay),
            (19_999, &|_| (), Stay),
            (20_000, &|_| (), SLOW_LINKS),
            // It is elected again, and commits its first entry before the next one is stuck.
            (21_000, &|seen| seen.term = 3, Stay),
            (22_000, &|seen| seen.log.committed = Some(2), Stay),
            (23_000, &|_| (), Stay),
            (319_999, &|_| (), Stay),
            (320_000, &|_| (), SLOW_LINKS),
        ];
        play(Instant::now(), rows);
    }

    #[test]
    fn a_leader_gives_way_only_if_another_may_do_better() {
        let rows: &[Row<'_>] = &[
            (0, &|seen| seen.followers = Minority, Stay),
            (999, &|_| (), Stay),
            (1_000, &|_| (), NO_MAJORITY),
            (1_001, &|seen| seen.followers = Silent, Stay),
            (9_999, &|seen| seen.followers = Slow, Stay),
            (10_000, &|_| (), SLOW_LINKS),
            // It is elected again, over the same links.
            (11_000, &|seen| seen.term = 3, Stay),
            (309_999, &|_| (), Stay),
            (310_000, &|_| (), SLOW_LINKS),
            (311_000, &|seen| seen.followers = Timely, Stay),
            (312_000, &|seen| seen.followers = Slow, Stay),
            (322_000, &|_| (), SLOW_LINKS),
        ];
        play(Instant::now(), rows);
    }
}
