//! Finds links that are too slow for the configured timing, and members that run with another timing.
//!
//! The *timing* is Raft's heartbeat interval and election timeouts, from which the longest allowed round trip follows.
//!
//! Terms: link in `raft/peers/links.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::member_reports::members;
use pilothouse_domain::debounce::{Debounce, DebounceDelays};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::Timing;
use pilothouse_ops::events::Event;
use pilothouse_raft::Node;
use pilothouse_raft::peers::links::RoundTrip;

/// How long a link must be slow before it is reported. A start or a burst of work keeps a small host busy for less
/// time.
const SLOW_REPORTED_AFTER: Duration = Duration::from_secs(30);
/// A link that is fast for this long must be slow for the whole time again before it is reported.
const SLOW_FORGOTTEN_AFTER: Duration = Duration::from_secs(5);
/// A reported link must be fast for this long, so that a round trip near the limit does not raise the condition again
/// and again.
const SLOW_RESOLVED_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct SlowLinks(BTreeMap<ControllerId, SlowLink>);

#[derive(Default)]
struct SlowLink {
    debounce: Debounce,
    /// The typical round trip at the last check at which the link was slow.
    last_slow_ms: u64,
}

impl SlowLinks {
    pub(super) fn look(&mut self, node: &Node, now: Duration) -> Vec<Event> {
        let members = node.read(members);
        // The other members' timings are known as they announce them, so this controller's is compared in that form.
        let own = node.settings().timing().announced();
        let mut round_trips = node.links().round_trips();
        round_trips.retain(|link| members.contains(&link.member));
        let mut timings = node.links().timings();
        timings.retain(|(member, _)| members.contains(member));
        judge(own, &self.lasting(round_trips, own.round_trip_ms_max(), now), &timings)
    }

    /// Records the `measured` round trips. Returns the last slow round trip of each link that has been slow for a
    /// while.
    fn lasting(&mut self, mut measured: Vec<RoundTrip>, allowed_ms: u64, now: Duration) -> Vec<RoundTrip> {
        // A member that no longer answers is not slow.
        self.0
            .retain(|member, _| measured.iter().any(|link| link.member == *member));
        measured.retain(|link| link.typical_ms > allowed_ms);
        for slow in &measured {
            self.0.entry(slow.member).or_default().last_slow_ms = slow.typical_ms;
        }
        let mut lasting = Vec::new();
        for (&member, link) in &mut self.0 {
            let delays = DebounceDelays {
                begins_after: SLOW_REPORTED_AFTER,
                ends_after: if link.debounce.lasts() {
                    SLOW_RESOLVED_AFTER
                } else {
                    SLOW_FORGOTTEN_AFTER
                },
            };
            let is_slow = measured.iter().any(|slow| slow.member == member);
            if link.debounce.look(is_slow, now, delays) {
                lasting.push(RoundTrip {
                    member,
                    typical_ms: link.last_slow_ms,
                });
            }
        }
        lasting
    }
}

fn judge(own: Timing, round_trips: &[RoundTrip], timings: &[(ControllerId, Timing)]) -> Vec<Event> {
    let allowed_ms = own.round_trip_ms_max();
    let slow = round_trips
        .iter()
        .filter(|link| link.typical_ms > allowed_ms)
        .map(|link| Event::LinkSlow {
            controller: link.member,
            round_trip_ms: link.typical_ms,
            allowed_ms,
        });
    let differ = timings
        .iter()
        .filter(|(_, theirs)| *theirs != own)
        .map(|(controller, theirs)| Event::TimingDiffers {
            controller: *controller,
            theirs: theirs.to_string(),
            own: own.to_string(),
        });
    slow.chain(differ).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::timing::Profile;

    /// The seconds of five minutes in which the link is reported.
    fn reported(is_slow_at: fn(u64) -> bool) -> Vec<u64> {
        let mut links = SlowLinks::default();
        let mut seconds = Vec::new();
        for second in 0..300 {
            let measured = RoundTrip {
                member: ControllerId::new(2).unwrap(),
                typical_ms: if is_slow_at(second) { 51 } else { 50 },
            };
            if !links
                .lasting(vec![measured], 50, Duration::from_secs(second))
                .is_empty()
            {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn a_link_near_its_limit_is_one_condition_and_a_burst_is_none() {
        assert_eq!(
            reported(|second| second < 100 && second % 3 == 0),
            Vec::from_iter(30..160)
        );
        assert!(reported(|second| second % 40 < 20).is_empty());
    }

    #[test]
    fn names_slow_links_and_members_with_other_times() {
        let id = |id| ControllerId::new(id).unwrap();
        let (local, far) = (Profile::Local.timing(), Profile::Far.timing());
        let links = [(2, 50), (3, 130)].map(|(member, typical_ms)| RoundTrip {
            member: id(member),
            typical_ms,
        });
        let found = judge(local, &links, &[(id(2), local), (id(3), far)]);
        let slow = Event::LinkSlow {
            controller: id(3),
            round_trip_ms: 130,
            allowed_ms: 50,
        };
        let (theirs, own) = (far.to_string(), local.to_string());
        assert_eq!(
            found,
            [
                slow,
                Event::TimingDiffers {
                    controller: id(3),
                    theirs,
                    own
                }
            ]
        );
        assert_eq!(judge(far, &links, &[]), []);
    }
}
