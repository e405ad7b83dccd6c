//! Decides when a controller with many sessions redirects routers, and to which other controllers.
//!
//! To redirect a router is to ask it to move its session to another controller. A controller's fair share is the number
//! of sessions that it would have if all were equally full, and its room is what it lacks of that number.
//!
//! Each controller decides by itself. Several crowded controllers do not overfill another one, because they work from
//! the same numbers, and each fills only its part of the room.

use crate::identity::ids::{ControllerId, Zone};

/// A controller redirects routers once it uses this percentage of its capacity. The condition `limit_near` begins at a
/// higher percentage.
const CROWDED_PERCENT: u128 = 70;
/// From this percentage on, it also redirects routers to other zones, and also while a member is down.
const NEARLY_FULL_PERCENT: u128 = 95;
/// A controller keeps its sessions if they exceed the mean by no more than this percentage of its capacity. Otherwise
/// the sessions would never come to rest.
const TOLERATED_PERCENT: u128 = 5;
/// The most sessions that a controller redirects at a time. Their handshakes take about a second.
pub const SENT_ON_MAX: u64 = 1_000;

/// The sessions of a controller that serves routers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Load {
    id: ControllerId,
    zone: Option<Zone>,
    sessions: u128,
    capacity: u128,
}

impl Load {
    /// `capacity` is the most sessions that the controller accepts.
    pub fn new(id: ControllerId, zone: Option<Zone>, sessions: u64, capacity: u64) -> Self {
        // The numbers come from other controllers, and may be anything.
        Self {
            id,
            zone,
            sessions: sessions.min(u32::MAX.into()).into(),
            capacity: capacity.min(u32::MAX.into()).into(),
        }
    }

    /// Whether the controller should look for other controllers with room.
    pub const fn is_crowded(&self) -> bool {
        self.reaches(CROWDED_PERCENT)
    }

    const fn reaches(&self, percent: u128) -> bool {
        self.sessions * 100 >= self.capacity * percent
    }

    /// The sessions that this controller would have if all controllers were equally full.
    fn fair_share(&self, all_sessions: u128, all_capacity: u128) -> u128 {
        self.capacity * all_sessions / all_capacity.max(1)
    }
}

/// Returns how many sessions `own`, this controller, redirects to each of the `others`. While a member is down
/// (`is_one_down`), only a nearly full controller redirects any, because that member's routers are still moving.
pub fn sent_on(own: &Load, others: &[Load], is_one_down: bool) -> Vec<(ControllerId, u64)> {
    let is_urgent = own.reaches(NEARLY_FULL_PERCENT);
    if !own.is_crowded() || (is_one_down && !is_urgent) {
        return Vec::new();
    }
    // The own zone comes first, because routers that are sent elsewhere return to their zone.
    let near = towards_mean(own, others.iter().filter(|other| other.zone == own.zone).collect());
    if near.is_empty() && is_urgent {
        return towards_mean(own, others.iter().collect());
    }
    near
}

/// Divides the sessions that `own` has above its fair share among the `others`, in proportion to their room.
fn towards_mean(own: &Load, others: Vec<&Load>) -> Vec<(ControllerId, u64)> {
    let all_sessions = own.sessions + others.iter().map(|load| load.sessions).sum::<u128>();
    let all_capacity = own.capacity + others.iter().map(|load| load.capacity).sum::<u128>();
    let excess = own.sessions.saturating_sub(own.fair_share(all_sessions, all_capacity));
    if excess * 100 <= own.capacity * TOLERATED_PERCENT {
        return Vec::new();
    }
    let rooms: Vec<u128> = others
        .iter()
        .map(|load| {
            load.fair_share(all_sessions, all_capacity)
                .saturating_sub(load.sessions)
        })
        .collect();
    let all_room = rooms.iter().sum::<u128>().max(1);
    let redirected = excess.min(all_room).min(SENT_ON_MAX.into());
    let mut shares = Vec::new();
    for (load, room) in others.iter().zip(rooms) {
        let share = (redirected * room / all_room) as u64;
        if share > 0 {
            shares.push((load.id, share));
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the first of these controllers sends to which other one. Each has a zone and room for 1,000 sessions.
    fn sent(all: &[(&str, u64)], is_one_down: bool) -> Vec<(u64, u64)> {
        let load = |(id, (zone, sessions)): (u64, &(&str, u64))| {
            Load::new(ControllerId::new(id).unwrap(), zone.parse().ok(), *sessions, 1_000)
        };
        let all: Vec<_> = (1..).zip(all).map(load).collect();
        let sent = sent_on(&all[0], &all[1..], is_one_down);
        sent.into_iter().map(|(id, sessions)| (id.get(), sessions)).collect()
    }

    #[test]
    fn only_a_crowded_controller_above_the_mean_sends_routers_on() {
        assert_eq!(sent(&[("", 699), ("", 0)], false), []);
        assert_eq!(sent(&[("", 700), ("", 0)], false), [(2, 350)]);
        assert_eq!(sent(&[("", 900), ("", 800)], false), []);
        assert_eq!(sent(&[("", 1_000)], false), []);
    }

    #[test]
    fn crowded_controllers_together_fill_others_only_to_the_mean() {
        assert_eq!(
            sent(&[("", 800), ("", 800), ("", 400), ("", 0)], false),
            [(3, 50), (4, 250)]
        );
    }

    #[test]
    fn only_a_nearly_full_controller_disregards_zones_and_failures() {
        assert_eq!(sent(&[("a", 900), ("b", 0)], false), []);
        assert_eq!(sent(&[("a", 950), ("a", 50), ("b", 0)], false), [(2, 450)]);
        assert_eq!(sent(&[("a", 950), ("a", 950), ("b", 200)], false), [(3, 250)]);
        assert_eq!(sent(&[("", 900), ("", 0)], true), []);
        assert_eq!(sent(&[("", 950), ("", 50)], true), [(2, 450)]);
    }

    #[test]
    fn no_numbers_of_a_peer_move_more_than_the_limit() {
        let load = |id, sessions, capacity| Load::new(ControllerId::new(id).unwrap(), None, sessions, capacity);
        for (sessions, capacity) in [(0, u64::MAX), (u64::MAX, 0), (0, 0), (u64::MAX, u64::MAX)] {
            let sent = sent_on(&load(1, 16_000, 16_000), &[load(2, sessions, capacity)], false);
            assert!(sent.iter().map(|(_, sessions)| sessions).sum::<u64>() <= SENT_ON_MAX);
        }
    }
}
