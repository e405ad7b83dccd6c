//! What this controller has observed about its connections to the other members, which are its *links*: round trips,
//! last responses and the members' timing settings. It also keeps the snapshot transfers, the broken links between
//! followers, and the strangers at members' addresses. Other modules record these facts, and draw the conclusions.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::snapshot_transfers::SnapshotTransfers;
use pilothouse_domain::controller_list::CONTROLLERS_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::timing::{Timing, median, millis, steady};
use pilothouse_proto::peer;

/// Round trips that are kept for each member, to take their median.
const ROUND_TRIPS_KEPT: usize = 16;
/// Fewer round trips give no median, because the first ones after an election are slow on every network.
const ROUND_TRIPS_MIN: usize = 8;
/// Older observations are ignored. Longer than several elections, during which nothing is measured.
const OBSERVATION_MAX_AGE: Duration = Duration::from_secs(30);
/// Largest number of members: a full cluster, and as many former members.
const LINKS_MAX: usize = 2 * CONTROLLERS_MAX;

#[derive(Debug, Default)]
pub struct Links {
    pub(crate) transfers: SnapshotTransfers,
    observed: Mutex<BTreeMap<ControllerId, Link>>,
    broken: Mutex<Vec<[ControllerId; 2]>>,
    strangers: Mutex<BTreeMap<ControllerId, Stranger>>,
    moves: Mutex<BTreeMap<ControllerId, Move>>,
}

/// Where a member has answered a call back, although the membership does not list it there. This controller dials it
/// there too. Otherwise it could not be elected, and its log may be the only one that is long enough.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Move {
    /// The member's listed addresses at that time. The move is void once they change.
    pub(crate) listed: Vec<Endpoint>,
    pub(crate) found_at: Vec<Endpoint>,
}

/// A controller that answers at the address of a member, without belonging to the member's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stranger {
    /// It belongs to no cluster, as after its data directory was wiped.
    Blank,
    OfCluster(ClusterId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundTrip {
    pub member: ControllerId,
    /// Median round trip, in milliseconds.
    pub typical_ms: u64,
}

#[derive(Debug, Default)]
struct Link {
    /// When each round trip was recorded and its milliseconds, oldest first.
    round_trips: VecDeque<(Instant, u64)>,
    /// When the member last accepted a message of this controller as its leader.
    answered: Option<Instant>,
    /// The round trip that was reported last. A small change is not reported, so that messages about it stay the same.
    reported_ms: Option<i64>,
    /// When the member last sent its timing settings, and those settings.
    timing: Option<(Instant, Timing)>,
}

impl Links {
    /// The pairs of followers that cannot connect to each other, as far as this leader knows.
    pub fn broken(&self) -> Vec<[ControllerId; 2]> {
        self.broken.lock().clone()
    }

    pub fn set_broken(&self, pairs: Vec<[ControllerId; 2]>) {
        *self.broken.lock() = pairs;
    }

    /// The stranger that answered when this member was last asked who it is.
    pub fn stranger_at(&self, member: ControllerId) -> Option<Stranger> {
        self.strangers.lock().get(&member).copied()
    }

    /// Records who answered at a member's address; `None` if no stranger did, which forgets an earlier one.
    pub(crate) fn record_stranger(&self, member: ControllerId, stranger: Option<Stranger>) {
        let mut strangers = self.strangers.lock();
        match stranger {
            Some(stranger) => strangers.insert(member, stranger),
            None => strangers.remove(&member),
        };
        // The lowest id is the most likely to be a former member.
        if strangers.len() > LINKS_MAX {
            strangers.pop_first();
        }
    }

    pub(crate) fn record_move(&self, member: ControllerId, moved: Move) {
        let mut moves = self.moves.lock();
        moves.insert(member, moved);
        if moves.len() > LINKS_MAX {
            moves.pop_first();
        }
    }

    /// The addresses at which to dial a member that is `listed` at these. A new address goes first, because without TLS
    /// another member at the old one would accept the connection.
    pub(crate) fn addresses_of(&self, member: ControllerId, listed: Vec<Endpoint>) -> Vec<Endpoint> {
        let mut moves = self.moves.lock();
        match moves.get(&member) {
            Some(moved) if moved.listed == listed => [moved.found_at.clone(), listed].concat(),
            _ => {
                moves.remove(&member);
                listed
            }
        }
    }

    /// Records that a member has accepted a message of this leader.
    pub(crate) fn record_answer(&self, member: ControllerId) {
        let now = Instant::now();
        self.update_link(now, member, |link| link.answered = Some(now));
    }

    /// When a member last accepted a message of this leader.
    pub(crate) fn answered(&self, member: ControllerId) -> Option<Instant> {
        self.observed.lock().get(&member)?.answered
    }

    /// Records the round trip of a heartbeat.
    pub(crate) fn record_round_trip(&self, member: ControllerId, round_trip: Duration) {
        self.record_round_trip_at(Instant::now(), member, round_trip);
    }

    fn record_round_trip_at(&self, now: Instant, member: ControllerId, round_trip: Duration) {
        self.update_link(now, member, |link| {
            if link.round_trips.len() >= ROUND_TRIPS_KEPT {
                link.round_trips.pop_front();
            }
            link.round_trips.push_back((now, millis(round_trip)));
        });
    }

    /// Records a member's timing settings; `None` for older builds.
    pub(crate) fn record_timing(&self, member: ControllerId, timing: Option<Timing>) {
        self.record_timing_at(Instant::now(), member, timing);
    }

    fn record_timing_at(&self, now: Instant, member: ControllerId, timing: Option<Timing>) {
        if let Some(timing) = timing {
            self.update_link(now, member, |link| link.timing = Some((now, timing)));
        }
    }

    pub const fn transfers(&self) -> &SnapshotTransfers {
        &self.transfers
    }

    /// Typical round trips to all members that answered enough heartbeats recently.
    pub fn round_trips(&self) -> Vec<RoundTrip> {
        self.round_trips_at(Instant::now())
    }

    fn round_trips_at(&self, now: Instant) -> Vec<RoundTrip> {
        let mut round_trips = Vec::new();
        for (member, link) in self.observed.lock().iter_mut() {
            if let Some(typical_ms) = link.typical_ms(now) {
                round_trips.push(RoundTrip {
                    member: *member,
                    typical_ms,
                });
            }
        }
        round_trips
    }

    /// Timing settings of all members that sent them recently.
    pub fn timings(&self) -> Vec<(ControllerId, Timing)> {
        self.timings_at(Instant::now())
    }

    fn timings_at(&self, now: Instant) -> Vec<(ControllerId, Timing)> {
        let mut timings = Vec::new();
        for (member, link) in self.observed.lock().iter() {
            if let Some((at, timing)) = link.timing
                && is_recent(at, now)
            {
                timings.push((*member, timing));
            }
        }
        timings
    }

    fn update_link(&self, now: Instant, member: ControllerId, update: impl FnOnce(&mut Link)) {
        let mut links = self.observed.lock();
        if links.len() >= LINKS_MAX && !links.contains_key(&member) {
            links.retain(|_, link| link.is_recent(now));
        }
        // A cluster never has this many recent links, so additional ones are ignored.
        if links.len() < LINKS_MAX || links.contains_key(&member) {
            update(links.entry(member).or_default());
        }
    }
}

impl Link {
    /// The median of the recent round trips; `None` if they are too few. The result is remembered, and is returned
    /// again until the median differs from it by more than a quarter.
    fn typical_ms(&mut self, now: Instant) -> Option<u64> {
        let recent = self
            .round_trips
            .iter()
            .filter(|(at, _)| is_recent(*at, now))
            .map(|(_, ms)| *ms);
        let recent: Vec<u64> = recent.collect();
        let measured = if recent.len() < ROUND_TRIPS_MIN {
            None
        } else {
            median(recent)
        };
        let reported = measured.map(|ms| steady(self.reported_ms, i64::try_from(ms).unwrap_or(i64::MAX)));
        self.reported_ms = reported;
        reported.map(i64::unsigned_abs)
    }

    fn is_recent(&self, now: Instant) -> bool {
        let answered = self.round_trips.back().is_some_and(|(at, _)| is_recent(*at, now));
        answered || self.timing.is_some_and(|(at, _)| is_recent(at, now))
    }
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < OBSERVATION_MAX_AGE
}

/// Encodes the [announced](Timing::announced) timing settings, which may differ from those in use.
pub(crate) fn timing_to_wire(timing: Timing) -> peer::Timing {
    let Timing {
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
    } = timing.announced();
    peer::Timing {
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
    }
}

/// Decodes timing settings; `None` if they are absent, or a value is 0.
pub(crate) fn timing_from_wire(timing: Option<&peer::Timing>) -> Option<Timing> {
    let &peer::Timing {
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
    } = timing?;
    let is_complete = heartbeat_ms > 0 && election_min_ms > 0 && election_max_ms > 0;
    let timing = Timing {
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
    };
    // A later release may send its real timeouts.
    is_complete.then(|| timing.announced())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::fixtures::id;
    use pilothouse_domain::timing::Profile;

    #[test]
    fn a_peer_may_announce_the_real_timeouts_of_the_default_profile() {
        let local = Profile::Local.timing();
        let real = peer::Timing {
            heartbeat_ms: local.heartbeat_ms,
            election_min_ms: local.election_min_ms,
            election_max_ms: local.election_max_ms,
        };
        let announced = timing_to_wire(local);
        assert_ne!(real, announced);
        assert_eq!(timing_from_wire(Some(&real)), timing_from_wire(Some(&announced)));
        let other = peer::Timing {
            heartbeat_ms: real.heartbeat_ms + 1,
            ..real
        };
        assert_ne!(timing_from_wire(Some(&other)), timing_from_wire(Some(&announced)));
    }

    #[test]
    fn the_typical_round_trip_needs_several_recent_answers() {
        let (links, now) = (Links::default(), Instant::now());
        let answer = |milliseconds| links.record_round_trip_at(now, id(2), Duration::from_millis(milliseconds));
        (1..ROUND_TRIPS_MIN).for_each(|_| answer(130));
        assert_eq!(links.round_trips_at(now), []);
        answer(900);
        assert_eq!(
            links.round_trips_at(now),
            [RoundTrip {
                member: id(2),
                typical_ms: 130
            }]
        );
        assert_eq!(links.round_trips_at(now + OBSERVATION_MAX_AGE), []);
    }

    #[test]
    fn links_to_former_members_are_replaced_by_new_ones() {
        let (links, now, timing) = (Links::default(), Instant::now(), Profile::Far.timing());
        (1..=LINKS_MAX as u64 + 1).for_each(|member| links.record_timing_at(now, id(member), Some(timing)));
        assert_eq!(links.timings_at(now).len(), LINKS_MAX);
        let later = now + OBSERVATION_MAX_AGE;
        links.record_timing_at(later, id(999), Some(timing));
        assert_eq!(links.timings_at(later), [(id(999), timing)]);
    }

    #[test]
    fn timing_survives_a_round_trip_and_is_absent_for_older_builds() {
        let timing = Profile::Far.timing();
        let wire = timing_to_wire(timing);
        assert_eq!(timing_from_wire(Some(&wire)), Some(timing));
        assert_eq!(timing_from_wire(None), None);
        assert_eq!(
            timing_from_wire(Some(&peer::Timing {
                heartbeat_ms: 0,
                ..wire
            })),
            None
        );
    }
}
