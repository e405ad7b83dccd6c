//! Tests of the conditions of routers: how long they are active, their handover, and their limits.

use super::*;
use crate::events::{Event, NumberedEvent, Phase};

const FIRING_MS: u64 = millis(FIRING_MIN);
const EVENT_MS: u64 = millis(EVENT_FIRES_FOR);
const AWAY_MS: u64 = millis(AWAY_MAX);

fn record(source: &str, words: &str) -> EventRecord {
    let event = Event::NotSaved {
        message: words.to_owned(),
    };
    EventRecord::of(
        &NumberedEvent {
            number: 1,
            at: Duration::from_secs(1),
            phase: Phase::Started,
            event,
        },
        7,
        source,
    )
}

fn active(conditions: &mut RemoteConditions, now_ms: u64) -> Vec<String> {
    conditions
        .take(now_ms)
        .0
        .into_iter()
        .map(|record| record.source)
        .collect()
}

#[test]
fn a_condition_is_active_until_the_router_omits_it() {
    let mut conditions = RemoteConditions::default();
    conditions.started(record("a", "full"), 0);
    conditions.replace("a", vec![record("a", "full")], 1);
    conditions.replace("b", vec![], 2);
    assert_eq!(active(&mut conditions, 100 * AWAY_MS), ["a"]);
    // The event of its start arrives late, with another message.
    conditions.started(record("a", "read only"), 100 * AWAY_MS);
    let (lasts, left) = conditions.take(200 * AWAY_MS);
    assert_eq!((lasts.len(), left), (1, vec![]));
    assert!(lasts[0].message.contains("read only"));
    conditions.replace("a", vec![], 200 * AWAY_MS);
    assert_eq!(
        conditions.take(200 * AWAY_MS),
        (vec![], vec![]),
        "it is over, and not left to others"
    );
}

#[test]
fn a_condition_known_from_its_start_alone_fires_like_an_event() {
    let mut conditions = RemoteConditions::default();
    conditions.started(record("a", "full"), 5);
    assert_eq!(active(&mut conditions, 4 + EVENT_MS), ["a"]);
    assert_eq!(conditions.take(5 + EVENT_MS), (vec![], vec![]));
}

#[test]
fn a_short_condition_fires_for_the_shortest_time() {
    let mut conditions = RemoteConditions::default();
    conditions.started(record("a", "full"), 5);
    conditions.resolved(&record("a", "full"));
    // An empty list of conditions does not shorten the alert.
    conditions.replace("a", vec![], 6);
    assert_eq!(active(&mut conditions, 4 + FIRING_MS), ["a"]);
    assert_eq!(active(&mut conditions, 5 + FIRING_MS), [""; 0]);
    // The event of its end is enough.
    conditions.replace("a", vec![record("a", "full")], 500_000);
    conditions.resolved(&record("a", "full"));
    assert_eq!(active(&mut conditions, 499_999 + FIRING_MS), ["a"]);
    assert_eq!(active(&mut conditions, 500_000 + FIRING_MS), [""; 0]);
    // The same for a condition that was active only for a moment. It may start again.
    conditions.replace("a", vec![record("a", "full")], 1_000_000);
    conditions.replace("a", vec![], 1_000_001);
    assert_eq!(active(&mut conditions, 999_999 + FIRING_MS), ["a"]);
    conditions.replace("a", vec![record("a", "full")], 1_000_002);
    assert_eq!(active(&mut conditions, 9_000_000), ["a"]);
}

#[test]
fn hands_alerts_over_as_the_table_of_states_says() {
    use RouterLocation::{Away, Elsewhere, Forgotten, Here};
    let state = |conditions: &mut RemoteConditions, now_ms| match conditions.take(now_ms) {
        (active, released) if active.is_empty() && released.len() == 1 => "released",
        (active, _) if active.is_empty() => "resolved",
        _ if conditions.away.is_empty() => "serving",
        _ => "waiting",
    };
    let columns = [
        (Here, 1),
        (Away, AWAY_MS - 1),
        (Away, AWAY_MS),
        (Elsewhere, 1),
        (Forgotten, 1),
    ];
    for (from, first) in [("serving", Here), ("waiting", Away), ("released", Elsewhere)] {
        let (_, row) = include_str!("../remote_conditions.rs")
            .split_once(&format!("//! | {from}"))
            .unwrap();
        for ((at, now_ms), next) in columns.into_iter().zip(row.split('|').skip(1)) {
            let mut conditions = RemoteConditions::default();
            conditions.replace("a", vec![record("a", "full")], 0);
            conditions.take(0);
            conditions.set_location("a", first, 0);
            conditions.set_location("a", at, now_ms);
            assert_eq!(
                state(&mut conditions, now_ms),
                next.trim(),
                "{from}, then {at:?} at {now_ms}"
            );
            conditions.replace("a", vec![record("a", "full")], now_ms);
            assert_eq!(state(&mut conditions, now_ms), "serving");
        }
    }
}

#[test]
fn releases_conditions_of_routers_that_left_or_are_away_for_long() {
    for at in [RouterLocation::Elsewhere, RouterLocation::Forgotten] {
        let mut conditions = RemoteConditions::default();
        conditions.replace("a", vec![record("a", "full")], 0);
        conditions.replace("b", vec![record("b", "full")], 0);
        conditions.take(0);
        conditions.set_location("a", at, 1);
        let (lasts, left) = conditions.take(1);
        assert_eq!(
            (lasts, left),
            (vec![record("b", "full")], vec![record("a", "full")]),
            "{at:?}"
        );
    }
    let mut conditions = RemoteConditions::default();
    conditions.replace("a", vec![record("a", "full")], 0);
    conditions.set_location("a", RouterLocation::Away, 10);
    conditions.set_location("a", RouterLocation::Away, 9 + AWAY_MS);
    assert_eq!(active(&mut conditions, 9 + AWAY_MS), ["a"]);
    // The router reconnected in between, so its time without a session starts again.
    conditions.replace("a", vec![record("a", "full")], 9 + AWAY_MS);
    conditions.set_location("a", RouterLocation::Away, 9 + AWAY_MS);
    conditions.set_location("a", RouterLocation::Away, 10 + AWAY_MS);
    assert_eq!(active(&mut conditions, 10 + AWAY_MS), ["a"]);
    conditions.set_location("a", RouterLocation::Here, 11 + AWAY_MS);
    conditions.set_location("a", RouterLocation::Away, 20 + AWAY_MS);
    assert_eq!(active(&mut conditions, 20 + AWAY_MS), ["a"]);
    conditions.set_location("a", RouterLocation::Away, 19 + 2 * AWAY_MS);
    assert_eq!(active(&mut conditions, 19 + 2 * AWAY_MS), ["a"]);
    conditions.set_location("a", RouterLocation::Away, 20 + 2 * AWAY_MS);
    assert_eq!(conditions.take(20 + 2 * AWAY_MS), (vec![], vec![record("a", "full")]));
    assert!(conditions.sources().is_empty() && conditions.away.is_empty());
}

#[test]
fn limits_the_conditions_of_one_router() {
    let mut conditions = RemoteConditions::default();
    let different = |number: usize| EventRecord {
        code: format!("kind_{number}"),
        ..record("loud", "full")
    };
    assert_eq!(conditions.started(record("quiet", "full"), 0), 0);
    let many = 3 * CONDITIONS_PER_ROUTER_MAX;
    let dropped: u64 = (0..many).map(|number| conditions.started(different(number), 0)).sum();
    assert_eq!(dropped, (many - CONDITIONS_PER_ROUTER_MAX) as u64);
    let (lasts, _) = conditions.take(1);
    assert_eq!(lasts.len(), CONDITIONS_PER_ROUTER_MAX + 1);
    assert!(
        lasts.iter().all(|record| record.code != "kind_0"),
        "the oldest goes first"
    );
    assert_eq!(conditions.sources(), ["loud", "quiet"]);
}

#[test]
fn groups_a_condition_of_many_routers_into_one_alert() {
    let mut conditions = RemoteConditions::default();
    let stand = |conditions: &mut RemoteConditions, router: usize, lasts: bool| {
        let source = format!("router {router:05}");
        let record = if lasts {
            vec![record(&source, "full")]
        } else {
            Vec::new()
        };
        conditions.replace(&source, record, 1);
    };
    (5_000..5_000 + GROUP_ABOVE).for_each(|router| stand(&mut conditions, router, true));
    assert_eq!(
        conditions.take(2).0.len(),
        GROUP_ABOVE,
        "few routers have an alert each"
    );
    (0..10_000).for_each(|router| stand(&mut conditions, router, true));
    let (lasts, left) = conditions.take(2);
    let message = &lasts[0].message;
    assert_eq!(
        (lasts.len(), lasts[0].source.as_str(), left.len()),
        (1, "many routers", GROUP_ABOVE)
    );
    assert_eq!(
        left[0].source, "router 05000",
        "the alerts that the group replaces are not resolved"
    );
    assert!(
        message.starts_with("10000 routers, among them router 00000, router 00001, "),
        "{message}"
    );
    (GROUP_ABOVE..10_000).for_each(|router| stand(&mut conditions, router, false));
    let later = 1 + FIRING_MS;
    assert_eq!(conditions.take(later).0.len(), 1, "the number goes up and down");
    (1..GROUP_ABOVE).for_each(|router| stand(&mut conditions, router, false));
    assert_eq!(active(&mut conditions, later), ["router 00000"]);
}

#[test]
fn limits_the_conditions_of_all_routers() {
    let mut conditions = RemoteConditions::default();
    let mut dropped = 0;
    for router in 0..CONDITIONS_MAX + 10 {
        dropped += conditions.started(record(&format!("{router}"), "full"), 0);
    }
    assert_eq!((conditions.kept.len(), dropped), (CONDITIONS_MAX, 10));
    let away: Vec<_> = (0..10 * GROUP_ABOVE).map(|number| format!("gone-{number}")).collect();
    away.iter()
        .for_each(|source| conditions.set_location(source, RouterLocation::Away, 4));
    conditions.take(5);
    assert_eq!(conditions.away.len(), 0, "none of them record of anything that is kept");
}

#[test]
fn conditions_of_other_routers_displace_no_alert() {
    let known = <Kind as strum::VariantArray>::VARIANTS
        .iter()
        .map(|kind| kind.as_str().to_owned());
    let codes: Vec<_> = known
        .filter(|code| code != "not_saved")
        .chain((0..200).map(|number| format!("a_{number}")))
        .collect();
    let mut conditions = RemoteConditions::default();
    conditions.replace("quiet", vec![record("quiet", "full")], 0);
    for (number, code) in codes.iter().cycle().take(CONDITIONS_MAX + 100).enumerate() {
        conditions.started(
            EventRecord {
                code: code.clone(),
                ..record(&format!("loud-{number}"), "full")
            },
            0,
        );
        if number % 1_000 == 999 {
            let sources = active(&mut conditions, 1);
            assert!(
                sources.len() <= ACTIVE_MAX && sources.contains(&"quiet".to_owned()),
                "{number}"
            );
        }
    }
    assert!(active(&mut conditions, 1).contains(&"quiet".to_owned()));
}
