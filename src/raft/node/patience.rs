//! How long a controller waits before it gives up on a leader, an election or its own disk.

use std::time::Duration;

use pilothouse_domain::timing::Timing;

/// Shortest silence after which a peer with an open connection counts as gone. A processor quota or a slow sync stalls a
/// healthy one for up to a second.
const SILENCE_MIN: Duration = Duration::from_millis(1_500);
/// Early attempts after a leader's connection broke. The lease of another voter may end a heartbeat later.
const EARLY_ATTEMPTS_MAX: u32 = 3;
/// Most that failed elections add to the timeout.
const GROWTH_MAX: Duration = Duration::from_secs(4);
/// Syncs between a saved vote and the first message of its winner: a voter's, the winner's, and one in progress.
const SYNCS_PER_ELECTION: u32 = 3;
/// Shortest time for which a leader's disk may lack a committed entry.
const DISK_BEHIND_MIN: Duration = Duration::from_millis(1_250);
/// The same, in times that the others took to commit the entry.
const DISK_BEHIND_COMMITS: u32 = 4;

/// What a controller that does not lead knows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Situation {
    /// The connection of its leader broke, as it does when a process crashes. `turn` is its place among the voters left.
    Crashed { turn: u32, attempts: u32 },
    /// It has a leader.
    Following,
    /// It has none. `terms` have passed without one, and it took the time `sync` to save its last vote.
    Electing { terms: u64, sync: Duration },
}

/// How long after the leader's last message, or after its own last vote, a controller stands for election.
pub(crate) fn stands_after(timing: Timing, situation: Situation, random: u32) -> Duration {
    let ms = Duration::from_millis;
    let (lease, timeout) = (ms(timing.election_max_ms), election_timeout(timing, random));
    match situation {
        // One after the other, so that they do not split the votes. Attempts are more than a round trip apart.
        Situation::Crashed { turn, attempts } if attempts < EARLY_ATTEMPTS_MAX => {
            lease + ms(timing.round_trip_ms_max()) * turn + ms(timing.heartbeat_ms * 5 / 4) * attempts
        }
        Situation::Crashed { .. } => lease + timeout,
        Situation::Following => (lease + timeout).max(SILENCE_MIN + timeout - ms(timing.election_min_ms)),
        Situation::Electing { terms, sync } => {
            let growth = timeout * ((1 << terms.saturating_sub(1).min(3)) - 1);
            let waited = growth.min(GROWTH_MAX) + sync * SYNCS_PER_ELECTION;
            // Up to half as much again, so that two slow candidates drift apart.
            timeout + waited + waited.mul_f64(share(random) / 2.0)
        }
    }
}

pub(crate) fn election_timeout(timing: Timing, random: u32) -> Duration {
    let spread = Duration::from_millis(timing.election_max_ms - timing.election_min_ms);
    Duration::from_millis(timing.election_min_ms) + spread.mul_f64(share(random))
}

fn share(random: u32) -> f64 {
    f64::from(random) / f64::from(u32::MAX)
}

/// The silence after which a leader, or the majority of one, counts as gone.
pub(crate) fn silence(timing: Timing) -> Duration {
    Duration::from_millis(timing.election_max_ms).max(SILENCE_MIN)
}

/// Whether a leader's disk is much slower than those of a majority: they committed an entry in the time `commit`, and it
/// has lacked the entry for the time `behind` since.
pub(crate) fn is_left_behind(commit: Duration, behind: Duration) -> bool {
    behind > DISK_BEHIND_MIN.max(commit * DISK_BEHIND_COMMITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::timing::Profile;

    fn waits(situation: Situation) -> [u128; 2] {
        [0, u32::MAX].map(|random| stands_after(Profile::Local.timing(), situation, random).as_millis())
    }

    #[test]
    fn a_crashed_leader_is_replaced_sooner_than_a_silent_one() {
        let crashed = |turn, attempts| waits(Situation::Crashed { turn, attempts });
        assert_eq!(
            [crashed(0, 0), crashed(1, 0), crashed(1, 2)],
            [[500; 2], [550; 2], [800; 2]]
        );
        assert_eq!(crashed(0, EARLY_ATTEMPTS_MAX), [900, 1_000]);
        assert_eq!(waits(Situation::Following), [1_500, 1_600]);
    }

    #[test]
    fn the_timeout_grows_with_failed_elections_and_slow_disks() {
        let electing = |terms, sync_ms| {
            let sync = Duration::from_millis(sync_ms);
            waits(Situation::Electing { terms, sync })
        };
        let grown = [0, 1, 2, 3, 4, u64::MAX].map(|terms| electing(terms, 0)[0]);
        assert_eq!(grown, [400, 400, 800, 1_600, 3_200, 3_200]);
        assert_eq!(electing(1, 1_000), [3_400, 5_000]);
    }

    #[test]
    fn a_disk_is_left_behind_only_by_much_faster_ones() {
        let ms = Duration::from_millis;
        assert!(is_left_behind(ms(5), ms(1_300)));
        assert!(!is_left_behind(ms(5), ms(1_000)), "a stall");
        assert!(!is_left_behind(ms(3_000), ms(3_000)), "all disks are slow");
    }
}
