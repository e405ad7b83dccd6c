//! Tables of what a command sees while it waits, and of the step that follows its last look.

use super::Obstacle::{Connections, Primary, Routers, Undrained};
use super::Purpose::{Host, IdleServer, Server};
use super::Step::{Cut, Done, Fail, Wait};
use super::*;

const REPLACEMENT: Purpose = Purpose::Replacement {
    grace: Some(Duration::from_secs(40)),
};

fn observation(words: &str) -> Observation {
    let mut seen = Observation::default();
    for word in words.split_whitespace() {
        match word {
            "undrained" => seen.is_undrained = true,
            "outage" => seen.has_new_outage = true,
            "primary" => seen.has_primary = true,
            "routers" => seen.awaits_routers = true,
            "open" => seen.has_connections = true,
            "uncounted" => seen.has_uncounted = true,
            _ => panic!("unknown word {word}"),
        }
    }
    seen
}

/// Commas separate the looks, and each begins with its second.
fn last_step(mut wait: DrainWait, looks: &str) -> Step {
    let mut step = Wait(Routers);
    for look in looks.split(", ") {
        assert!(matches!(step, Wait(_)), "{looks} has ended early");
        let (second, words) = look.split_once(':').unwrap();
        step = wait.next_step(&observation(words), Duration::from_secs(second.parse().unwrap()));
    }
    step
}

#[test]
fn no_drain_succeeds_while_new_clients_may_reach_its_servers() {
    for purpose in [Host, Server, IdleServer, REPLACEMENT] {
        for (looks, expected) in [
            ("0:", Done),
            ("0: undrained", Fail(Undrained)),
            ("0: primary", Wait(Primary)),
            ("0: primary routers, 1: routers", Wait(Routers)),
            ("119: routers, 120: routers", Fail(Routers)),
            ("119: routers, 120:", Done),
        ] {
            assert_eq!(
                last_step(DrainWait::new(purpose, false, None), looks),
                expected,
                "{purpose:?}, {looks}"
            );
        }
    }
}

#[test]
fn each_command_has_its_own_patience() {
    for (purpose, looks, expected) in [
        (Host, "0: open uncounted", Done),
        (Server, "0: open uncounted", Done),
        (Server, "5: primary, 14: primary, 15: primary", Fail(Primary)),
        (IdleServer, "0: open, 299: open, 300: open", Fail(Connections)),
        (IdleServer, "0: open, 299: routers", Wait(Routers)),
        (
            IdleServer,
            "0: routers, 5: uncounted, 34: uncounted, 35: uncounted",
            Done,
        ),
        (REPLACEMENT, "0: primary, 299: primary, 300: primary", Fail(Primary)),
        (REPLACEMENT, "0: routers, 5: open, 44: uncounted, 45: open", Cut),
        (REPLACEMENT, "0: open, 1:", Done),
    ] {
        assert_eq!(
            last_step(DrainWait::new(purpose, false, None), looks),
            expected,
            "{purpose:?}, {looks}"
        );
    }
}

#[test]
fn replacement_leaves_the_grace_to_the_routers() {
    for (accepts_risk, looks, expected) in [
        (false, "0: open, 11: open, 31: open, 120: open", Wait(Connections)),
        (false, "0: open, 120: open, 121:", Done),
        (false, "0: open, 3:", Done),
        (false, "0: uncounted, 29: uncounted, 30: uncounted", Done),
        (false, "0: open, 329: open, 330: open", Fail(Connections)),
        (true, "0: open, 120: open", Wait(Connections)),
        (true, "0: primary open, 29: primary open, 30: primary open", Cut),
    ] {
        let wait = DrainWait::new(Purpose::Replacement { grace: None }, accepts_risk, None);
        assert_eq!(last_step(wait, looks), expected, "{looks}");
    }
}

#[test]
fn a_timeout_replaces_the_default_limits_but_not_the_grace() {
    for (purpose, looks, expected) in [
        (Host, "4: routers, 5: routers", Fail(Routers)),
        (Server, "4: primary, 5: primary", Fail(Primary)),
        (IdleServer, "4: open, 5: open", Fail(Connections)),
        (REPLACEMENT, "1: open, 40: open, 41: open", Cut),
        (REPLACEMENT, "1: open, 44: routers, 45: routers", Fail(Routers)),
    ] {
        let wait = DrainWait::new(purpose, false, Some(Duration::from_secs(5)));
        assert_eq!(last_step(wait, looks), expected, "{purpose:?}, {looks}");
    }
}

#[test]
fn an_accepted_risk_ends_only_the_waits_that_may_never_end() {
    for (purpose, looks, expected) in [
        (Host, "0: routers", Done),
        (REPLACEMENT, "0: routers open", Wait(Connections)),
        (Server, "0: routers", Wait(Routers)),
        (Server, "0: primary routers", Done),
        (IdleServer, "0: primary open", Wait(Connections)),
        (Host, "0: undrained", Fail(Undrained)),
    ] {
        assert_eq!(
            last_step(DrainWait::new(purpose, true, None), looks),
            expected,
            "{purpose:?}, {looks}"
        );
    }
}

#[test]
fn a_new_outage_is_put_before_the_guard_at_once() {
    for (words, accepts_risk, expected) in [
        ("outage open", false, true),
        ("open", false, false),
        ("outage undrained", false, false),
        ("outage", true, false),
    ] {
        let wait = DrainWait::new(IdleServer, accepts_risk, None);
        assert_eq!(wait.needs_guard(&observation(words)), expected, "{words}");
    }
}
