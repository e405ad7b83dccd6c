//! Decides which routers count as connected, from repeated reports of the controllers. A router that is missing from
//! one report may only be moving, or its controller may have failed.
//!
//! All times are in milliseconds of one monotonic clock.

use std::collections::BTreeMap;

use crate::identity::ids::{ControllerId, RouterId};

/// A router stays connected for this long without a session, which hides a move to another controller.
const MOVE_MS: u64 = 5_000;
/// A router that is missing after a longer gap between two reports has presumably left early in that gap.
const GAP_MS_MAX: u64 = 10_000;
/// The routers of a failed controller stay connected for this long. They need three heartbeats to notice a frozen
/// controller, and then time to dial the next.
const FAILOVER_MS: u64 = 45_000;
/// After a pause of the reports, older sightings are dropped. Prometheus asks every minute.
const REMEMBERED_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub struct ConnectedRouters {
    routers: BTreeMap<RouterId, Sighting>,
    /// When the present series of reports began.
    began_ms: u64,
    is_complete: bool,
}

/// The last report that had a router.
#[derive(Debug)]
struct Sighting {
    at_ms: u64,
    controllers: Vec<ControllerId>,
    /// When a report first lacked the router; `None` if the last one had it.
    missed_at_ms: Option<u64>,
}

impl ConnectedRouters {
    /// Begins a series of reports.
    pub fn resume(&mut self, now_ms: u64) {
        self.routers.retain(|_, seen| now_ms - seen.at_ms < REMEMBERED_MS);
        self.began_ms = now_ms;
        self.is_complete = false;
    }

    /// Takes one report. `connected` has each router with the controllers that it is connected to. `remembers_ms` says
    /// for how long each member has known all of its sessions, and has `None` for a member that does not report.
    pub fn observe(
        &mut self,
        now_ms: u64,
        connected: impl Iterator<Item = (RouterId, Vec<ControllerId>)>,
        remembers_ms: &BTreeMap<ControllerId, Option<u64>>,
    ) {
        for seen in self.routers.values_mut() {
            seen.missed_at_ms.get_or_insert(now_ms);
        }
        for (router, controllers) in connected {
            let seen = Sighting {
                at_ms: now_ms,
                controllers,
                missed_at_ms: None,
            };
            self.routers.insert(router, seen);
        }
        self.routers.retain(|_, seen| seen.still_counts(now_ms, remembers_ms));
        let observed_ms = now_ms - self.began_ms;
        let none_has_failed = remembers_ms.values().all(|known_ms| *known_ms >= Some(FAILOVER_MS));
        self.is_complete |= observed_ms >= if none_has_failed { MOVE_MS } else { FAILOVER_MS };
    }

    /// The connected routers, in order.
    pub fn ids(&self) -> impl Iterator<Item = &RouterId> {
        self.routers.keys()
    }

    /// Whether every other router is disconnected. Until then, a router may be missing because it lost its controller
    /// just before the first report.
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }
}

impl Sighting {
    fn still_counts(&self, now_ms: u64, remembers_ms: &BTreeMap<ControllerId, Option<u64>>) -> bool {
        let Some(missed_at_ms) = self.missed_at_ms else {
            return true;
        };
        let unseen_ms = now_ms - self.at_ms;
        // Such a controller is silent, was removed, or has restarted.
        let has_failed = |controller| remembers_ms.get(controller).copied().flatten() < Some(unseen_ms);
        let left_ms = missed_at_ms.min(self.at_ms + GAP_MS_MAX);
        now_ms - left_ms < MOVE_MS || (now_ms - missed_at_ms < FAILOVER_MS && self.controllers.iter().any(has_failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Reports that controller 1 has run for a day, and controller 2 for `second_ms`. The one router is `at` these.
    fn report(routers: &mut ConnectedRouters, now_s: u64, at: &[u64], second_ms: Option<u64>) {
        let id = |number| ControllerId::new(number).unwrap();
        let router = (RouterId::new("edge").unwrap(), at.iter().copied().map(id).collect());
        let remembers_ms = [(id(1), Some(DAY_MS)), (id(2), second_ms)].into();
        routers.observe(
            now_s * 1_000,
            (!at.is_empty()).then_some(router).into_iter(),
            &remembers_ms,
        );
    }

    /// The second in which a router that was last seen at second 0 is dropped.
    fn dropped_at(seen_at: &[u64], second_ms: impl Fn(u64) -> Option<u64>) -> u64 {
        let mut routers = ConnectedRouters::default();
        report(&mut routers, 0, seen_at, Some(DAY_MS));
        let dropped = (1..100).find(|now_s| {
            report(&mut routers, *now_s, &[], second_ms(*now_s));
            routers.ids().next().is_none()
        });
        dropped.unwrap()
    }

    #[test]
    fn only_the_routers_of_a_failed_controller_get_longer_to_move() {
        assert_eq!(dropped_at(&[2], |_| Some(DAY_MS)), 6);
        assert_eq!(dropped_at(&[1], |_| None), 6);
        assert_eq!(dropped_at(&[2], |_| None), 46);
        assert_eq!(dropped_at(&[1, 2], |_| None), 46);
        assert_eq!(dropped_at(&[2], |now_s| Some(now_s * 1_000 - 500)), 46, "it restarted");
        assert_eq!(dropped_at(&[3], |_| Some(DAY_MS)), 46, "it was removed");
        assert_eq!(
            dropped_at(&[2], |now_s| (now_s >= 9).then_some(DAY_MS)),
            9,
            "it only was cut off"
        );
    }

    #[test]
    fn set_is_complete_once_a_moving_router_would_be_back() {
        let complete_at = |second_ms| {
            let mut routers = ConnectedRouters::default();
            (0..100).find(|now_s| {
                report(&mut routers, *now_s, &[], second_ms);
                routers.is_complete()
            })
        };
        assert_eq!(
            [Some(DAY_MS), Some(9_000), None].map(complete_at),
            [5, 45, 45].map(Some)
        );
    }

    #[test]
    fn scrape_after_a_minute_shows_that_a_router_has_left() {
        let mut routers = ConnectedRouters::default();
        report(&mut routers, 0, &[2], Some(DAY_MS));
        routers.resume(60_000);
        report(&mut routers, 60, &[], Some(DAY_MS));
        assert_eq!(routers.ids().count(), 0);
    }

    #[test]
    fn short_pause_keeps_the_routers_of_a_failed_controller() {
        for (pause_s, kept) in [(60, 1), (120, 0)] {
            let mut routers = ConnectedRouters::default();
            report(&mut routers, 9, &[2], Some(DAY_MS));
            routers.resume((9 + pause_s) * 1_000);
            report(&mut routers, 9 + pause_s, &[], None);
            assert_eq!((routers.ids().count(), routers.is_complete()), (kept, false));
        }
    }
}
