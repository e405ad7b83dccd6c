//! The leader checks regularly whether all members have the same state, and whether an upgrade can be finalized
//! automatically. Writes continue meanwhile, and problems are reported as events.
//!
//! A level *soaks* while nothing blocks it. If `upgrade.finalize_after_s` is set, the leader raises a level that has
//! soaked for that long.
//!
//! Terms: finalize in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Upgrade;
use super::finalizing::raise_action;
use crate::cluster::leader::Origin;
use crate::cluster::serving::own_source;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_domain::state_digest::Agreement;
use pilothouse_domain::timing::millis;
use pilothouse_domain::upgrade::{Blocker, MemberObservation, blockers, newest};
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_raft::settings::CHECKPOINT_EVERY;
use pilothouse_rpc::errors::AdminError;

/// How often a leader checks.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// How long an upgrade may be blocked before an operator is alerted: controllers are restarted within minutes.
const BLOCKED_PATIENCE: Duration = Duration::from_secs(30 * 60);
/// Pause between two attempts to finalize automatically.
const RAISE_AGAIN: Backoff = Backoff {
    base: Duration::from_secs(30),
    cap: Duration::from_secs(10 * 60),
};

/// Intervals of the leader's checks. Tests use shorter ones.
#[derive(Debug, Clone, Copy)]
pub struct SoakIntervals {
    pub look_every: Duration,
    /// Time between two hashes of the state, on all members.
    pub hash_every: Duration,
    /// Time until an upgrade is reported as blocked.
    pub blocked_patience: Duration,
}

impl Default for SoakIntervals {
    fn default() -> Self {
        Self {
            look_every: CHECK_EVERY,
            hash_every: CHECKPOINT_EVERY,
            blocked_patience: BLOCKED_PATIENCE,
        }
    }
}

/// The soak time, which is how long a level has been possible without interruption, as this leader has observed it. It
/// is not replicated. A new leader starts at zero, which only lengthens the soak.
#[derive(Debug)]
pub(crate) struct Soak {
    /// The soak time after which a level is raised automatically; `None` leaves that to an operator.
    needed: Option<Duration>,
    /// The level that is soaking, and since when; `None` while no level is.
    possible: Mutex<Option<(FeatureLevel, Instant)>>,
}

impl Soak {
    /// `needed` is the soak time after which a level is raised automatically; `None` disables that.
    pub(crate) fn new(needed: Option<Duration>) -> Self {
        Self {
            needed,
            possible: Mutex::default(),
        }
    }

    /// Required soak time in milliseconds.
    pub(super) fn needed_ms(&self) -> Option<u64> {
        self.needed.map(millis)
    }

    /// Soak time so far in milliseconds; `None` if the level is blocked or was not checked yet.
    pub(super) fn so_far_ms(&self, level: FeatureLevel) -> Option<u64> {
        self.possible
            .lock()
            .filter(|(soaking, _)| *soaking == level)
            .map(|(_, since)| millis(since.elapsed()))
    }

    /// Records that nothing blocks this level now, and returns whether it has soaked long enough to be raised
    /// automatically. Without a configured soak time, it returns `false`.
    fn advance(&self, level: FeatureLevel, now: Instant) -> bool {
        let mut possible = self.possible.lock();
        let since = match *possible {
            Some((soaking, since)) if soaking == level => since,
            _ => {
                *possible = Some((level, now));
                now
            }
        };
        self.needed
            .is_some_and(|needed| now.saturating_duration_since(since) >= needed)
    }

    fn reset(&self) {
        *self.possible.lock() = None;
    }
}

/// What a leader remembers between two checks.
#[derive(Debug, Default)]
struct LeaderChecks {
    /// Members whose state differs, with the log index at which that was found.
    differing: BTreeMap<ControllerId, u64>,
    /// Since when the upgrade has been blocked; `None` while it is not.
    blocked_since: Option<Instant>,
    raising: RaiseAttempts,
}

/// The members whose state differs now. A member without a current result keeps its earlier difference: a restart loses
/// the hashes, but does not repair the state.
fn differing(
    before: &BTreeMap<ControllerId, u64>,
    observations: &BTreeMap<ControllerId, MemberObservation>,
) -> BTreeMap<ControllerId, u64> {
    let mut differing = BTreeMap::new();
    for (id, observation) in observations {
        let index = match observation.agreement {
            Agreement::Differs { index } => Some(index),
            Agreement::Unknown => before.get(id).copied(),
            Agreement::Equal { .. } => None,
        };
        differing.extend(index.map(|index| (*id, index)));
    }
    differing
}

/// Failed attempts of a leader to raise the level automatically. Each costs a log entry and a hash on every member.
#[derive(Debug, Default)]
struct RaiseAttempts {
    failed: u32,
    again_at: Option<Instant>,
    /// What blocked the last attempt.
    left: Vec<Blocker>,
}

impl RaiseAttempts {
    fn is_due(&self, now: Instant) -> bool {
        self.again_at.is_none_or(|at| now >= at)
    }

    fn failed(&mut self, left: Vec<Blocker>, now: Instant, random: u32) {
        self.again_at = Some(now + delay(RAISE_AGAIN, self.failed, random));
        self.failed = self.failed.saturating_add(1);
        self.left = left;
    }
}

impl Upgrade {
    /// Runs for as long as this controller does. The leader makes the checks. Any other controller updates the metric
    /// of the feature level, and ends what it has reported as leader.
    pub(crate) async fn check_regularly(self: Arc<Self>) {
        let mut checks = LeaderChecks::default();
        loop {
            tokio::time::sleep(self.intervals.look_every).await;
            self.metrics.feature_level(self.node().read(|state| state.level));
            if self.node().status().leads() {
                self.check(&mut checks).await;
            } else {
                self.soak.reset();
                self.stop_leading(&mut checks);
            }
        }
    }

    async fn check(&self, checks: &mut LeaderChecks) {
        let observations = self.observations().await;
        let (current, level, blocking) = self.node().read(|state| {
            let level = newest(state, &observations);
            (state.level, level, blockers(state, level, &observations))
        });
        self.report_differing(checks, differing(&checks.differing, &observations));
        self.metrics.newest_level(level);
        if current >= Some(level) {
            self.soak.reset();
            return self.report_unblocked(checks);
        }
        // Members that were not compared yet are compared when the level is raised.
        let mut blocking = blocking;
        blocking.retain(|blocker| !matches!(blocker, Blocker::NotCompared { .. }));
        if blocking.is_empty() {
            blocking = self.raise_if_soaked(level, checks).await;
        } else {
            self.soak.reset();
        }
        if blocking.is_empty() {
            return self.report_unblocked(checks);
        }
        let since = *checks.blocked_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= self.intervals.blocked_patience {
            self.report_blocked(level, &blocking);
        }
    }

    /// Called while nothing is known to block the level. Raises it once it has soaked long enough, and returns what
    /// blocked that attempt.
    async fn raise_if_soaked(&self, level: FeatureLevel, checks: &mut LeaderChecks) -> Vec<Blocker> {
        if !self.soak.advance(level, Instant::now()) {
            return Vec::new();
        }
        if !checks.raising.is_due(Instant::now()) {
            return checks.raising.left.clone();
        }
        tracing::info!(
            feature_level = level.get(),
            "the upgrade has soaked for the configured time; finalizing it"
        );
        let Err(error) = self.raise_level(level).await else {
            let origin = Origin::here(format!(
                "{} by itself (upgrade.finalize_after_s)",
                own_source(self.node())
            ));
            self.audit
                .record(&origin, raise_action(Some(level)), "done".into())
                .await;
            checks.raising = RaiseAttempts::default();
            return Vec::new();
        };
        tracing::warn!(%error, "could not finalize the upgrade automatically; will try again");
        let left = if let AdminError::UpgradeBlocked { blockers, .. } = error {
            blockers
        } else {
            Vec::new()
        };
        checks.raising.failed(left, Instant::now(), self.node().random());
        checks.raising.left.clone()
    }

    /// Starts the condition `StateDiffers` for each member that is new in `differing`, and ends it for each member that
    /// is no longer in it. Then stores `differing` in `checks`.
    fn report_differing(&self, checks: &mut LeaderChecks, differing: BTreeMap<ControllerId, u64>) {
        self.metrics.states_differ(differing.len());
        for (controller, index) in &differing {
            if !checks.differing.contains_key(controller) {
                self.events.raise(Event::StateDiffers {
                    controller: *controller,
                    index: *index,
                });
            }
        }
        for controller in checks.differing.keys().filter(|was| !differing.contains_key(was)) {
            self.events
                .resolve(Kind::StateDiffers, &Subject::Controller(controller.to_string()));
        }
        checks.differing = differing;
    }

    /// Resolves the conditions that this controller reported as leader; the new leader runs its own checks.
    fn stop_leading(&self, checks: &mut LeaderChecks) {
        self.metrics.reset_newest_level();
        self.report_unblocked(checks);
        self.report_differing(checks, BTreeMap::new());
        checks.raising = RaiseAttempts::default();
    }

    fn report_unblocked(&self, checks: &mut LeaderChecks) {
        checks.blocked_since = None;
        self.events.resolve(Kind::UpgradeBlocked, &Subject::Itself);
    }

    fn report_blocked(&self, level: FeatureLevel, left: &[Blocker]) {
        let message = left.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        let hint = left.first().map_or("", Blocker::hint);
        self.events.raise(Event::UpgradeBlocked { level, message, hint });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_level_soaks_while_it_is_possible_without_interruption() {
        let (soak, began) = (Soak::new(Some(HOUR)), Instant::now());
        assert!(!soak.advance(FeatureLevel::THREE, began));
        assert!(!soak.advance(FeatureLevel::THREE, began + HOUR / 2));
        assert!(soak.so_far_ms(FeatureLevel::THREE).is_some());
        assert!(soak.advance(FeatureLevel::THREE, began + HOUR));

        soak.reset();
        assert_eq!(soak.so_far_ms(FeatureLevel::THREE), None);
        assert!(
            !soak.advance(FeatureLevel::THREE, began + HOUR * 2),
            "the interruption restarted the soak"
        );
        let four = FeatureLevel::new(4).unwrap();
        assert!(!soak.advance(four, began + HOUR * 4), "another level starts at zero");
        assert_eq!(soak.so_far_ms(FeatureLevel::THREE), None);
    }

    #[test]
    fn a_state_differs_until_it_is_equal_or_its_member_is_removed() {
        let ids = [2, 3, 4].map(|id| ControllerId::new(id).unwrap());
        let seen = |agreements: [Agreement; 3]| -> BTreeMap<_, _> {
            ids.into_iter()
                .zip(agreements.map(|agreement| MemberObservation { runs: None, agreement }))
                .collect()
        };
        let differs = |index| Agreement::Differs { index };
        let equal = || Agreement::Equal { index: 9 };
        let first = differing(&BTreeMap::new(), &seen([differs(7), Agreement::Unknown, equal()]));
        assert_eq!(
            first,
            BTreeMap::from([(ids[0], 7)]),
            "a member without hashes has no difference yet"
        );
        let away = differing(&first, &seen([Agreement::Unknown, Agreement::Unknown, differs(8)]));
        assert_eq!(
            away,
            BTreeMap::from([(ids[0], 7), (ids[2], 8)]),
            "a restart does not repair a state"
        );
        assert_eq!(
            differing(&away, &seen([equal(), equal(), Agreement::Unknown])),
            BTreeMap::from([(ids[2], 8)])
        );
        assert_eq!(differing(&away, &BTreeMap::new()), BTreeMap::new(), "it was removed");
    }

    #[test]
    fn repeats_a_failed_raise_later_and_keeps_its_blockers() {
        let (mut raising, began) = (RaiseAttempts::default(), Instant::now());
        assert!(raising.is_due(began));
        let left = vec![Blocker::NotCompared {
            controller: ControllerId::new(2).unwrap(),
        }];
        raising.failed(left.clone(), began, u32::MAX);
        assert_eq!(raising.left, left);
        assert!(!raising.is_due(began + Duration::from_secs(29)) && raising.is_due(began + Duration::from_secs(30)));
        for _ in 0..20 {
            raising.failed(left.clone(), began, u32::MAX);
        }
        assert!(!raising.is_due(began + Duration::from_secs(599)) && raising.is_due(began + Duration::from_secs(600)));
    }

    #[test]
    fn never_raises_a_level_without_a_soak_time() {
        let (soak, began) = (Soak::new(None), Instant::now());
        assert!(!soak.advance(FeatureLevel::THREE, began));
        assert!(!soak.advance(FeatureLevel::THREE, began + HOUR * 24 * 365));
    }
}
