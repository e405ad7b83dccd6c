//! Where leadership and sessions should be, and which routers depend on a single controller.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::membership_change::Refusal;
use crate::identity::ids::ControllerId;
use crate::list::membership::{Membership, shortfall};

/// A session that ended within this time still shows which controller its router can reach. It is longer than a router
/// with one session takes to ask a second controller.
pub const RECENTLY_SEEN: Duration = Duration::from_secs(15 * 60);
/// Controllers are balanced if their numbers of sessions differ by at most this percentage of the mean, or by one.
const BALANCED_PERCENT: u64 = 10;
/// A number that reaches this percentage of its limit is reported.
const NEAR_PERCENT: u64 = 80;
/// The report stays until the number falls below this percentage, so that a fluctuating number raises only one alert.
const NEAR_UNTIL_PERCENT: u64 = 75;

/// Whether a router would be stranded (left without a controller) if `leaving` went away. `reached` are the controllers
/// that the router is known to reach. Another controller helps the router only if it is among `serving`, the members
/// that are up and not drained.
pub fn strands(reached: &BTreeSet<ControllerId>, leaving: ControllerId, serving: &BTreeSet<ControllerId>) -> bool {
    reached.contains(&leaving) && reached.intersection(serving).all(|id| *id == leaving)
}

/// Returns the `present` members without the one that is being `drained`, whose host is then expected to go down.
///
/// # Errors
/// Returns [`Refusal::LosesQuorum`] if they are not a majority of the voters.
pub fn without(
    membership: &Membership,
    present: &BTreeSet<ControllerId>,
    drained: ControllerId,
) -> Result<BTreeSet<ControllerId>, Refusal> {
    let left = present - &[drained].into();
    match membership.voter_sets().iter().find_map(|set| shortfall(set, &left)) {
        Some((needed, live)) => Err(Refusal::LosesQuorum { needed, live }),
        None => Ok(left),
    }
}

/// Decides when a leader hands over to a voter with a higher priority.
#[derive(Debug, Default)]
pub struct LeaderPreference {
    /// Since when each voter has been fit to lead without a break.
    fit_since: BTreeMap<ControllerId, Duration>,
}

impl LeaderPreference {
    /// Returns the voter that should lead instead of the leader; `None` if the leader should stay, or no voter is fit.
    /// Each call also records since when the voters have been fit, so the leader must call this regularly.
    ///
    /// `own` is the leader's configured priority. `fit` has the priorities of the other voters that are live, caught up
    /// and not drained. A successor needs a higher priority, and must have been fit for its time `steady`. Otherwise a
    /// controller that keeps crashing would take the leadership with it each time. `own` is `None` if the leader must
    /// leave, and then the fit voter with the highest priority takes over at once.
    pub fn successor(
        &mut self,
        own: Option<u32>,
        fit: &BTreeMap<ControllerId, u32>,
        now: Duration,
        steady: impl Fn(ControllerId) -> Duration,
    ) -> Option<ControllerId> {
        self.fit_since = fit
            .keys()
            .map(|id| (*id, self.fit_since.get(id).copied().unwrap_or(now)))
            .collect();
        let candidates = fit.keys().copied().filter(|id| match own {
            Some(own) => fit[id] > own && now >= self.fit_since[id] + steady(*id),
            None => true,
        });
        candidates.max_by_key(|id| (fit[id], Reverse(*id)))
    }
}

/// A leadership that ends sooner counts as short.
const SHORT_REIGN: Duration = Duration::from_secs(60);

/// Remembers which voters keep losing the leadership soon after they get it. A reign lasts from when a voter is seen to
/// lead until another voter is.
#[derive(Debug, Default)]
pub struct Reigns {
    /// The current leader, and since when it leads.
    current: Option<(ControllerId, Duration)>,
    /// For each voter, the number of its last leaderships in a row that were short.
    short: BTreeMap<ControllerId, u32>,
}

impl Reigns {
    /// Records who leads at the time `now`.
    pub fn observe(&mut self, leader: ControllerId, now: Duration) {
        if let Some((before, since)) = self.current {
            if before == leader {
                return;
            }
            let short = self.short_in_a_row(before).saturating_add(1);
            if now.saturating_sub(since) < SHORT_REIGN {
                self.short.insert(before, short);
            } else {
                self.short.remove(&before);
            }
        }
        self.current = Some((leader, now));
    }

    /// How many of a voter's last reigns lasted less than a minute.
    pub fn short_in_a_row(&self, voter: ControllerId) -> u32 {
        self.short.get(&voter).copied().unwrap_or(0)
    }
}

/// Sessions that should move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The controller with the most sessions.
    pub from: ControllerId,
    /// The controller with the fewest sessions.
    pub to: ControllerId,
    /// Number of sessions to move; at least one.
    pub sessions: u64,
}

/// The next move towards equal numbers of sessions; `None` if the controllers are balanced.
pub fn next_move(sessions: &BTreeMap<ControllerId, u64>) -> Option<Move> {
    let (&from, &most) = sessions.iter().max_by_key(|(_, count)| **count)?;
    let (&to, &fewest) = sessions.iter().min_by_key(|(_, count)| **count)?;
    let mean = sum(sessions.values().copied()) / sessions.len() as u64;
    let tolerated = (mean.saturating_mul(BALANCED_PERCENT) / 100).max(1);
    let sessions = (most - mean).min(mean.saturating_sub(fewest)).max(1);
    (most - fewest > tolerated).then_some(Move { from, to, sessions })
}

/// Checks whether the other controllers could take over the sessions if the largest controller failed. A single
/// controller is not checked.
///
/// `controllers` has the sessions and the capacity of each controller. If capacity is lacking, the result is the number
/// of all sessions and the capacity that would be left.
pub fn lacking_capacity(controllers: &[(u64, u64)]) -> Option<(u64, u64)> {
    let capacities = controllers.iter().map(|(_, capacity)| *capacity);
    let sessions = sum(controllers.iter().map(|(sessions, _)| *sessions));
    let left = sum(capacities.clone()) - capacities.max()?;
    (controllers.len() > 1 && sessions > left).then_some((sessions, left))
}

/// Whether a number is close to its limit. `was_near` is the result of the last check.
pub const fn is_near_limit(was_near: bool, used: u64, limit: u64) -> bool {
    let percent = if was_near { NEAR_UNTIL_PERCENT } else { NEAR_PERCENT };
    used.saturating_mul(100) >= limit.saturating_mul(percent)
}

/// Adds numbers without an overflow, because they come from other controllers and may be anything.
fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::id;

    #[test]
    fn short_reigns_are_counted_until_a_long_one() {
        let mut reigns = Reigns::default();
        let mut after = |leader, second| {
            reigns.observe(id(leader), Duration::from_secs(second));
            reigns.short_in_a_row(id(3))
        };
        let seen = [(3, 0), (3, 1), (1, 2), (3, 20), (2, 79), (3, 100), (1, 160)];
        assert_eq!(
            seen.map(|(leader, second)| after(leader, second)),
            [0, 0, 1, 1, 2, 2, 0]
        );
    }

    #[test]
    fn a_router_is_stranded_without_another_serving_controller() {
        let ids = |ids: &[u64]| ids.iter().copied().map(id).collect();
        let strands = |reached: &[u64]| strands(&ids(reached), id(1), &ids(&[1, 2]));
        assert!(strands(&[1]));
        assert!(strands(&[1, 3]), "controller 3 is down");
        assert!(!strands(&[1, 2]));
        assert!(!strands(&[3]), "this removal takes nothing from it");
    }

    #[test]
    fn leadership_moves_only_to_a_steady_voter_of_higher_priority() {
        let mut preference = LeaderPreference::default();
        let mut at = |second, own, fit: &[(u64, u32)]| {
            let fit = fit.iter().map(|(voter, priority)| (id(*voter), *priority)).collect();
            preference.successor(own, &fit, Duration::from_secs(second), |_| Duration::from_secs(10))
        };
        assert_eq!(at(0, Some(1), &[(2, 5), (3, 1)]), None);
        assert_eq!(at(9, Some(1), &[(3, 1)]), None);
        assert_eq!(
            at(10, Some(1), &[(2, 5), (3, 1)]),
            None,
            "controller 2 lagged a moment ago"
        );
        assert_eq!(at(20, Some(1), &[(2, 5), (3, 1)]), Some(id(2)));
        assert_eq!(at(21, None, &[(4, 0)]), Some(id(4)), "a drained leader does not wait");
        assert_eq!(at(22, None, &[]), None);
    }

    #[test]
    fn capacity_is_judged_without_the_largest_controller() {
        assert_eq!(lacking_capacity(&[(60, 100), (70, 100), (70, 900)]), None);
        assert_eq!(lacking_capacity(&[(61, 100), (70, 100), (70, 900)]), Some((201, 200)));
        assert_eq!(lacking_capacity(&[(5, 100)]), None);
    }

    #[test]
    fn a_limit_is_near_from_80_percent_down_to_75() {
        assert!(!is_near_limit(false, 79, 100) && is_near_limit(false, 80, 100));
        assert!(is_near_limit(true, 75, 100) && !is_near_limit(true, 74, 100));
    }

    proptest! {
        #![proptest_config(crate::tests::cases(256))]
        #[test]
        fn a_few_moves_balance_any_cluster(counts in prop::collection::vec(0..16_000_u64, 1..8)) {
            let mut sessions: BTreeMap<_, _> = (1..).map(id).zip(counts).collect();
            for _ in 0..2 * sessions.len() {
                let Some(next) = next_move(&sessions) else { break };
                *sessions.get_mut(&next.from).unwrap() -= next.sessions;
                *sessions.get_mut(&next.to).unwrap() += next.sessions;
            }
            let (most, fewest) = (sessions.values().max().unwrap(), sessions.values().min().unwrap());
            prop_assert!(most - fewest <= (most / 10).max(1), "{sessions:?}");
        }
    }

    #[test]
    fn move_brings_one_controller_to_the_mean() {
        let moved = |counts: [u64; 3]| next_move(&(1..).map(id).zip(counts).collect()).map(|next| next.sessions);
        assert_eq!([[130, 90, 80], [120, 110, 70]].map(moved), [Some(20); 2]);
        assert_eq!(
            [[105, 100, 95], [106, 100, 95]].map(moved),
            [None, Some(5)],
            "a tenth is tolerated"
        );
    }

    #[test]
    fn leadership_stays_among_voters_of_equal_priority() {
        let (fit, now) = ([(id(2), 1)].into(), Duration::ZERO);
        assert_eq!(
            LeaderPreference::default().successor(Some(1), &fit, now, |_| Duration::ZERO),
            None
        );
    }
}
