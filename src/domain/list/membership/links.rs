//! The failure tolerance of a cluster in which some voters cannot connect to each other.
//!
//! A candidate needs the votes of a majority, and gets none from a voter with a newer log. Any voter may have the newest
//! log. So an election is certain only if there is a group in which every voter reaches a majority within that group.

use std::collections::BTreeSet;

use super::{Membership, majority};
use crate::identity::ids::ControllerId;

/// Most voters for which all combinations of failures are tried. Larger clusters get a cautious estimate.
const ENUMERATED_VOTERS_MAX: usize = 9;

type Voters = BTreeSet<ControllerId>;

impl Membership {
    /// Works like [`Self::failure_tolerance`], but takes into account that the pairs in `broken` cannot talk to each
    /// other.
    pub fn failure_tolerance_without(&self, live: &Voters, broken: &[[ControllerId; 2]]) -> usize {
        let mut live = live & &self.voters();
        if broken.is_empty() || live.len() > ENUMERATED_VOTERS_MAX {
            // The cautious estimate counts one voter of each broken pair as failed.
            for [one, other] in broken {
                if live.contains(one) {
                    live.remove(other);
                }
            }
            return self.failure_tolerance(&live);
        }
        // Each value of `bits` stands for one set of survivors. The loop finds the fewest failures that prevent an
        // election.
        let mut fatal_failures = live.len();
        for bits in 0..1_u32 << live.len() {
            let chosen = live.iter().enumerate().filter(|(place, _)| bits & (1 << place) != 0);
            let survivors: Voters = chosen.map(|(_, id)| *id).collect();
            let failures = live.len() - survivors.len();
            if !self.surely_elects(survivors, broken) {
                fatal_failures = fatal_failures.min(failures);
            }
        }
        fatal_failures.saturating_sub(1)
    }

    /// A broken link among the `live` voters, if only broken links could keep them from electing a leader.
    pub fn link_needed_by(&self, live: &Voters, broken: &[[ControllerId; 2]]) -> Option<[ControllerId; 2]> {
        let live = live & &self.voters();
        if self.surely_elects(live.clone(), broken) || !self.surely_elects(live.clone(), &[]) {
            return None;
        }
        broken
            .iter()
            .copied()
            .find(|pair| pair.iter().all(|id| live.contains(id)))
    }

    /// Whether these voters elect a leader, whichever of them has the newest log. Voters that reach no majority within
    /// the group are dropped one by one, and some must remain.
    fn surely_elects(&self, mut group: Voters, broken: &[[ControllerId; 2]]) -> bool {
        while let Some(&isolated) = group.iter().find(|id| !self.reaches_majority(**id, &group, broken)) {
            group.remove(&isolated);
        }
        !group.is_empty()
    }

    fn reaches_majority(&self, id: ControllerId, group: &Voters, broken: &[[ControllerId; 2]]) -> bool {
        let mut reached = group.clone();
        reached.retain(|other| !broken.contains(&[id, *other]) && !broken.contains(&[*other, id]));
        self.voter_sets
            .iter()
            .all(|set| set.intersection(&reached).count() >= majority(set.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;

    fn tolerance(voters: u64, broken: &[[u64; 2]]) -> usize {
        let all: Voters = (1..=voters).map(id).collect();
        let broken = Vec::from_iter(broken.iter().map(|pair| pair.map(id)));
        Membership::new(vec![all.clone()], []).failure_tolerance_without(&all, &broken)
    }

    /// The most survivors that elect no leader, over all orders of their logs. `older` have the older logs, and none wins.
    fn most_without_winner(voters: u64, broken: &[[u64; 2]], older: &[u64]) -> usize {
        let mut most = older.len();
        for next in (1..=voters).filter(|next| !older.contains(next)) {
            let backers = older
                .iter()
                .filter(|one| !broken.contains(&[next.min(**one), next.max(**one)]));
            if 2 * (backers.count() as u64 + 1) <= voters {
                most = most.max(most_without_winner(voters, broken, &[older, &[next]].concat()));
            }
        }
        most
    }

    #[test]
    fn agrees_with_all_elections_on_all_networks_of_up_to_five_voters() {
        for voters in 1..=5 {
            let pairs = Vec::from_iter((1..=voters).flat_map(|high| (1..high).map(move |low| [low, high])));
            for bits in 0..1 << pairs.len() {
                let broken = Vec::from_iter((0..pairs.len()).filter(|at| bits & (1 << at) != 0).map(|at| pairs[at]));
                let expected = (voters as usize - most_without_winner(voters, &broken, &[])).saturating_sub(1);
                assert_eq!(
                    tolerance(voters, &broken),
                    expected,
                    "{voters} voters without {broken:?}"
                );
            }
        }
    }

    #[test]
    fn a_link_is_needed_only_if_its_repair_allows_an_election() {
        let link = [2, 3].map(id);
        for (voters, live, is_needed) in [
            (3, 2..=3, true),
            (3, 1..=2, false),
            (5, 2..=5, false),
            (5, 2..=3, false),
        ] {
            let membership = Membership::new(vec![(1..=voters).map(id).collect()], []);
            let needed = membership.link_needed_by(&live.map(id).collect(), &[link]);
            assert_eq!(needed, is_needed.then_some(link));
        }
    }

    #[test]
    fn only_a_large_cluster_loses_one_voter_for_each_broken_link() {
        assert_eq!(tolerance(9, &[[2, 3], [4, 5]]), 3);
        assert_eq!(tolerance(11, &[[2, 3], [4, 5], [3, 6]]), 3);
    }
}
