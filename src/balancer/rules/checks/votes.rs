//! Counts the controllers' results for one address.
//!
//! A controller has a vote if it has the service's check and can run it. It is *heard* if its last report is recent.
//! "Most" means more than half of the heard controllers. A "majority" is more than half of all voters with a vote,
//! including the silent ones.
//!
//! Terms: bad status in `balancer/rules/checks/mod.rs`.

use super::{CheckOutcome, CheckResult, Policy, TIMEOUTS_UNTIL_DEAD};
use crate::judgement::may_become_primary;
use crate::verdicts::RoutingVerdict;

/// The order of preference for a primary. The least value is the best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrimaryPreference {
    #[default]
    Regular,
    Backup,
    Drained,
}

impl PrimaryPreference {
    pub const fn of(is_backup: bool, is_drained: bool) -> Self {
        if is_drained {
            Self::Drained
        } else if is_backup {
            Self::Backup
        } else {
            Self::Regular
        }
    }

    pub(super) const fn may_be_chosen(self, has_backup: bool) -> bool {
        may_become_primary(matches!(self, Self::Drained), has_backup)
    }
}

/// The results of all controllers for one address. A controller is "heard" if it has a recent report.
#[derive(Debug, Default)]
pub(super) struct Votes<'a> {
    /// The number of controllers that have a vote, as far as is known.
    pub(super) electorate: usize,
    /// How many of those controllers are heard. Some of them may have no result yet.
    pub(super) heard: usize,
    /// Whether the heard controllers are a majority. If they are not, this controller may be cut off.
    pub(super) has_majority: bool,
    /// How many heard controllers name the server as the primary, and see it pass.
    pub(super) backers: usize,
    /// The rank of the server.
    pub(super) rank: PrimaryPreference,
    /// Whether this controller may have missed a drain or a change of the backups, because it follows no leader's log.
    pub(super) rank_may_be_outdated: bool,
    /// Unlike the rank, this also holds while the server is drained.
    pub(super) is_backup: bool,
    /// The results of the heard controllers that have one.
    pub(super) results: Vec<&'a CheckResult>,
}

impl Votes<'_> {
    pub(super) fn count(&self, is_counted: impl Fn(CheckOutcome) -> bool) -> usize {
        self.results.iter().filter(|result| is_counted(result.outcome)).count()
    }

    pub(super) fn passes(&self) -> usize {
        self.count(CheckOutcome::is_pass)
    }

    /// Whether more than half of the heard controllers have such a result.
    pub(super) fn most(&self, is_counted: impl Fn(CheckOutcome) -> bool) -> bool {
        2 * self.count(is_counted) > self.heard
    }

    /// Whether at least half of the heard controllers see the server pass. So a tie passes.
    pub(super) fn is_passing(&self) -> bool {
        2 * self.passes() >= self.heard.max(1)
    }

    /// Whether at least half of the heard controllers fail the server, for whatever reason.
    pub(super) fn is_in_doubt(&self) -> bool {
        2 * self.count(CheckOutcome::is_failure) >= self.heard.max(1)
    }

    /// Whether enough results have arrived to say that the server passes or is in doubt.
    pub(super) fn has_result(&self) -> bool {
        self.is_passing() || self.is_in_doubt()
    }

    /// Whether a majority is heard, and the server passes and is not in doubt.
    pub(super) fn is_surely_passing(&self) -> bool {
        self.has_majority && self.is_passing() && !self.is_in_doubt()
    }

    /// Whether a majority has named this server as the primary. That counts for more than any term.
    pub(super) const fn is_backed(&self) -> bool {
        2 * self.backers > self.electorate
    }

    /// Whether each heard controller gets a bad status, and at least one is heard.
    pub(super) fn is_rejected_by_all(&self) -> bool {
        self.count(CheckOutcome::is_bad_status) >= self.heard.max(1)
    }

    fn is_failed_by_majority(&self) -> bool {
        self.has_majority && 2 * self.count(CheckOutcome::is_failure) > self.electorate
    }

    /// Whether the server fails, and the controllers that are not heard could not plausibly contradict that.
    pub(super) fn is_surely_failing(&self) -> bool {
        self.is_failed_by_majority() || self.is_rejected_by_all()
    }

    /// Returns the verdict for routers, or `None` if the address keeps its earlier verdict.
    pub(super) fn status(&self, policy: Policy) -> Option<RoutingVerdict> {
        // Without a majority, this controller may be the one that is cut off.
        let fails = if self.is_failed_by_majority() {
            CheckOutcome::is_failure
        } else {
            CheckOutcome::is_bad_status
        };
        if !self.most(fails) {
            return self.is_passing().then_some(RoutingVerdict::Passing);
        }
        // The kind of failure tells routers how soon to end open connections. Those to a primary stay until it has a
        // successor.
        Some(if policy.primary {
            RoutingVerdict::Failing
        } else if policy.resets {
            RoutingVerdict::Reset
        } else if self.most(|outcome| outcome == CheckOutcome::NotLive) {
            RoutingVerdict::NotLive
        } else {
            self.failing_or_dead(policy)
        })
    }

    pub(super) fn failing_or_dead(&self, policy: Policy) -> RoutingVerdict {
        if self.most(|outcome| outcome == CheckOutcome::Dead) {
            RoutingVerdict::Dead {
                silent_ms: policy.timeout_ms.saturating_mul(TIMEOUTS_UNTIL_DEAD),
            }
        } else {
            RoutingVerdict::Failing
        }
    }

    /// The most common failure among the results; `None` if there is no failure.
    pub(super) fn failure(&self) -> Option<&CheckResult> {
        let failures = self
            .results
            .iter()
            .copied()
            .filter(|result| result.outcome.is_failure());
        failures.max_by_key(|failure| self.results.iter().filter(|other| *other == failure).count())
    }
}
