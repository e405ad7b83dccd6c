//! What a forwarder concludes from its observations of an address, and from the list.

use std::time::Duration;

use super::forwarding::{Attempt, Health, Observations, Standing, Traffic, order};
use pilothouse_domain::controller_list::Backend;
use pilothouse_domain::fixtures::id;

#[test]
fn connections_prefer_health_then_service_then_zone_and_take_turns() {
    let north = "north".parse().ok();
    let rank = |zone: &str, drained| {
        let mut backend = Backend::new("h:1".parse().unwrap(), id(1), "c".parse().unwrap());
        backend.zone = zone.parse().ok();
        backend.drained = drained;
        backend.rank(north.as_ref())
    };
    let all = [
        ("down", Health::Down, rank("north", false)),
        ("mute", Health::Mute, rank("north", false)),
        ("drained", Health::Up, rank("north", true)),
        ("far", Health::Up, rank("south", false)),
        ("a", Health::Up, rank("north", false)),
        ("b", Health::Up, rank("north", false)),
    ];
    assert_eq!(order(all.into_iter(), 0), ["a", "b", "far", "drained", "mute", "down"]);
    assert_eq!(order(all.into_iter(), 7)[..3], ["b", "a", "far"]);
    assert_eq!(order(all.into_iter().take(0), 7), [""; 0]);
}

#[test]
fn only_a_failed_address_is_probed_with_growing_pauses() {
    let probed = |seen: &mut Observations| {
        let due = |_: &u32| {
            seen.observed(Traffic {
                has_received: false,
                awaiting: 0,
            });
            seen.needs_probe(true)
        };
        (1..=30).filter(due).collect::<Vec<_>>()
    };
    let mut seen = Observations::default();
    assert_eq!((probed(&mut seen), seen.health()), (vec![], Health::Unknown));
    seen.attempted(Attempt::Failed);
    assert_eq!(probed(&mut seen), [1, 2, 4, 8, 16, 24]);
    seen.attempted(Attempt::Failed);
    assert_eq!(
        probed(&mut seen),
        [2, 10, 18, 26],
        "failed clients do not shorten the pause"
    );
    seen.attempted(Attempt::Connected);
    assert_eq!((probed(&mut seen), seen.health()), (vec![], Health::Up));
}

#[test]
fn an_application_that_stops_answering_is_avoided_for_a_while() {
    let mut seen = Observations::default();
    seen.attempted(Attempt::Connected);
    (0..9).for_each(|_| {
        seen.observed(Traffic {
            has_received: false,
            awaiting: 1,
        })
    });
    assert_eq!(seen.health(), Health::Up, "it has never answered");
    let mut beside_others = seen;
    beside_others.expect_answers();
    (0..3).for_each(|_| {
        beside_others.observed(Traffic {
            has_received: false,
            awaiting: 1,
        })
    });
    assert_eq!(beside_others.health(), Health::Mute);
    assert!(beside_others.has_answered() && !seen.has_answered());
    let mut idle = seen;
    idle.observed(Traffic {
        has_received: true,
        awaiting: 0,
    });
    (0..3).for_each(|_| {
        idle.observed(Traffic {
            has_received: false,
            awaiting: 0,
        })
    });
    assert_eq!(idle.health(), Health::Up, "no client waits for an answer");
    seen.observed(Traffic {
        has_received: true,
        awaiting: 1,
    });
    let healths = [(); 29].map(|()| {
        seen.observed(Traffic {
            has_received: false,
            awaiting: 0,
        });
        seen.health()
    });
    assert_eq!(
        [0, 1, 27, 28].map(|nth| healths[nth]),
        [Health::Up, Health::Mute, Health::Mute, Health::Up]
    );
}

#[test]
fn connections_to_a_drained_member_end_only_if_they_can_move() {
    let ends = |standing: Standing, since_s, has_alternative| {
        standing.ends_connections(Duration::from_secs(since_s), Duration::from_secs(30), has_alternative)
    };
    assert!(ends(Standing::Drained, 30, true) && ends(Standing::Withdrawn, 30, false));
    assert!(!ends(Standing::Drained, 29, true) && !ends(Standing::Drained, 99, false));
    assert!(ends(Standing::Removed, 0, false) && !ends(Standing::Serving, 99, true));
}

#[test]
fn new_connections_use_only_listed_addresses() {
    let all = [
        Standing::Serving,
        Standing::Drained,
        Standing::Withdrawn,
        Standing::Removed,
    ];
    assert_eq!(all.map(Standing::is_listed), [true, true, false, false]);
}
