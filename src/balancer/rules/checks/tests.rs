//! The rules one by one. `model_tests` runs them together under random schedules.

use super::*;
use crate::verdicts::{RoutingVerdict, VerdictSet};
use pilothouse_domain::fixtures::id;

pub(crate) fn name() -> ServiceName {
    "db".parse().unwrap()
}

pub(crate) fn address(index: usize) -> Address {
    format!("h{index}:1").parse().unwrap()
}

pub(crate) const fn policy(primary: bool) -> Policy {
    Policy {
        primary,
        resets: false,
        interval_ms: 1_000,
        timeout_ms: 1_000,
    }
}

pub(crate) fn scope(voters: usize) -> Scope {
    Scope {
        voters: (1..=voters as u64).map(id).collect(),
        learners: [id(voters as u64 + 1)].into(),
        services: [(name(), (0..3).map(address).collect())].into(),
        ..Scope::default()
    }
}

pub(crate) fn with_saved(primary: Option<Primary>) -> CheckAggregator {
    let mut saved = Report::default();
    saved.primaries.extend(primary.map(|primary| (name(), primary)));
    CheckAggregator::new(saved)
}

/// Decides as the controller at this index does, and returns its report.
pub(crate) fn decide(
    aggregator: &mut CheckAggregator,
    index: usize,
    own: ServiceResults,
    scope: &Scope,
    now_ms: u64,
) -> Report {
    let mut report = aggregator.report([(name(), own)].into());
    aggregator.receive(id(index as u64 + 1), report.clone(), now_ms);
    aggregator.decide(scope, now_ms);
    report.primaries = aggregator.primaries();
    report
}

/// The view of a controller that started at this time, on a model's clock.
pub(crate) fn view_since(aggregator: &CheckAggregator, started_ms: u64) -> Option<VerdictSet> {
    let mut view = aggregator.view()?;
    for (_, changed_ms) in view.values_mut().flat_map(|service| service.verdicts.values_mut()) {
        *changed_ms += started_ms.cast_signed();
    }
    Some(view)
}

/// Plays rounds of a second with three voters. A round has a word for each controller, and a word has a letter for each
/// address: passed, rejected, unreachable, dead, not live, cannot run (x), or no result (?). A controller with `-` is not
/// heard, and one with `0` has no check. The fourth is a learner.
fn play(primary: bool, rounds: &[(u64, &str)]) -> CheckAggregator {
    play_in(&scope(3), primary, rounds)
}

fn play_in(scope: &Scope, primary: bool, rounds: &[(u64, &str)]) -> CheckAggregator {
    let mut aggregator = CheckAggregator::default();
    let each = rounds
        .iter()
        .flat_map(|(seconds, words)| (0..*seconds).map(move |_| words));
    for (now_ms, words) in (0..).step_by(1_000).zip(each) {
        for (number, word) in (1..).zip(words.split(' ')).filter(|(_, word)| *word != "-") {
            let results = word.chars().enumerate().filter_map(|(index, letter)| {
                let outcomes = [
                    CheckOutcome::Passed,
                    CheckOutcome::Rejected,
                    CheckOutcome::Unreachable,
                    CheckOutcome::Dead,
                    CheckOutcome::NotLive,
                    CheckOutcome::CannotRun,
                ];
                Some((address(index), CheckResult::new(outcomes["prudnx".find(letter)?], "")))
            });
            let own = ServiceResults {
                policy: policy(primary),
                results: results.collect(),
            };
            let mut report = Report::default();
            report.services.extend((word != "0").then(|| (name(), own)));
            aggregator.receive(id(number), report, now_ms);
        }
        aggregator.decide(scope, now_ms);
    }
    aggregator
}

#[test]
fn more_than_half_of_those_heard_fail_an_address() {
    use RoutingVerdict::{Dead, Failing, NotLive, Passing};
    for (words, expected) in [
        ("p p d", Some(Passing)),
        ("r u p", Some(Failing)),
        ("p r -", Some(Passing)),
        ("r ? ?", Some(Passing)),
        ("d d p", Some(Dead { silent_ms: 3_000 })),
        ("d r p", Some(Failing)),
        ("n n r", Some(NotLive)),
        ("d - -", Some(Dead { silent_ms: 3_000 })),
        ("u - -", Some(Failing)),
        ("r - -", Some(Failing)),
        ("u x 0", Some(Failing)),
        ("x x x", None),
        ("p r - r", Some(Passing)),
        ("0 0 0 u", Some(Failing)),
        ("- - - u", Some(Failing)),
    ] {
        let view = play(false, &[(1, "p p p"), (5, words)]).view().unwrap();
        assert_eq!(view[&name()].status(&address(0)), expected, "{words}");
    }
}

#[test]
fn a_survivor_does_not_confirm_a_stored_check_that_was_just_added() {
    let rounds = [(1, "p 0 0"), (5, "d - -")];
    let mut stored = scope(3);
    stored.with_stored_check.insert(name());
    assert!(!play_in(&stored, false, &rounds).decisions()[&name()].is_confirmed());
    assert!(play_in(&stored, false, &rounds[..1]).decisions()[&name()].is_confirmed());
    // A check in a file may well be on one controller only.
    assert!(play(false, &rounds).decisions()[&name()].is_confirmed());
}

#[test]
fn a_controller_waits_for_its_peers_after_its_start() {
    assert_eq!(play(false, &[(3, "r - -")]).view(), None);
    let waiting = &play(true, &[(3, "p - -")]).view().unwrap()[&name()];
    assert!(waiting.primary && waiting.verdicts.is_empty(), "{waiting:?}");
    let alone = play(false, &[(4, "r - -")]).view().unwrap();
    assert!(alone[&name()].verdicts[&address(0)].1 < 0, "any other session wins");
}

#[test]
fn the_primary_moves_only_for_a_reason() {
    const REPLICAS: (u64, &str) = (5, "prr prr prr");
    const EQUALS: (u64, &str) = (5, "ppp ppp ppp");
    for (rounds, expected, why) in [
        (&[REPLICAS, (1, "rrp rrp prr")][..], Some(2), "a switchover"),
        (&[REPLICAS, (9, "rrr rrr rrp")], Some(0), "no successor"),
        (&[REPLICAS, (9, "ppr ppr upr")], Some(0), "a former primary returns"),
        (
            &[REPLICAS, (4, "urr - -"), (1, "urp - -")],
            Some(2),
            "one survivor sees a promotion",
        ),
        (
            &[REPLICAS, (9, "prr ppp -"), (1, "rrp ppp -")],
            Some(2),
            "a tie, and a promotion",
        ),
        (
            &[REPLICAS, (1, "rpp rrp prr"), (2, "ppr rrp prr")],
            Some(2),
            "a wrong controller sides with one that has not seen the switchover",
        ),
        (
            &[REPLICAS, (1, "rrp rrp rrp"), (3, "prr prr prr")],
            Some(0),
            "a switchover back",
        ),
        (
            &[REPLICAS, (1, "rrp rrp rrp"), (1, "rpr rpr rpr")],
            Some(1),
            "two switchovers",
        ),
        (&[EQUALS, (3, "upp upp upp")], Some(0), "a short fault"),
        (&[EQUALS, (4, "upp upp upp"), EQUALS], Some(1), "a long fault"),
        (&[EQUALS, (9, "uup - -")], Some(0), "this controller is cut off"),
        (&[EQUALS, (9, "rpp ppp -")], Some(0), "a tie"),
        (&[REPLICAS, (9, "0 - -")], Some(0), "one survivor lacks the check"),
        (&[REPLICAS, (9, "0 0 -")], Some(0), "the check was removed"),
    ] {
        let named = play(true, rounds).primaries().remove(&name());
        assert_eq!(named.map(|primary| primary.address), expected.map(address), "{why}");
    }
}

#[test]
fn a_survivor_follows_a_promotion_that_it_sees_before_the_crash() {
    const HEALTHY: (u64, &str) = (5, "prr prr prr");
    const CRASHED: (u64, &str) = (3, "drp - -");
    let mut with_backup = scope(3);
    with_backup.backups.insert(name(), [address(2)].into());
    for scope in [scope(3), with_backup] {
        for (rounds, expected, why) in [
            (
                &[HEALTHY, CRASHED][..],
                2,
                "the reports of the lost controllers still count",
            ),
            (
                &[HEALTHY, (5, "prr - -"), (4, "prp - -"), CRASHED],
                2,
                "the checks must time out first",
            ),
            (
                &[HEALTHY, (9, "prp prr prr"), CRASHED],
                0,
                "the survivor was wrong before",
            ),
            (
                &[HEALTHY, (9, "prp - -"), CRASHED, CRASHED],
                0,
                "both servers have passed for long",
            ),
        ] {
            assert_eq!(
                play_in(&scope, true, rounds).primaries()[&name()].address,
                address(expected),
                "{why}"
            );
        }
    }
}

#[test]
fn a_drained_address_is_the_primary_only_while_no_other_passes() {
    let drained = Scope {
        drained: [address(0)].into(),
        ..scope(3)
    };
    for (words, expected) in [("prr prr ppp", 0), ("prp prp prp", 2)] {
        let mut aggregator = play(true, &[(1, words)]);
        aggregator.decide(&drained, 1);
        assert_eq!(aggregator.primaries()[&name()].address, address(expected));
    }
}

/// All servers pass and no majority has named one, so only the term can tell which choice is newer.
#[test]
fn a_controller_adopts_a_newer_choice_and_ignores_an_older_one() {
    for (their_term, expected) in [(2, address(2)), (0, address(0))] {
        let mut aggregator = play(true, &[(5, "ppp ppp ppp")]);
        assert_eq!(aggregator.primaries()[&name()].term, 1);
        let theirs = Primary {
            term: their_term,
            address: address(2),
        };
        let mut report = Report::default();
        report.primaries.insert(name(), theirs);
        aggregator.receive(id(3), report, 5_000);
        aggregator.decide(&scope(3), 5_000);
        assert_eq!(aggregator.primaries()[&name()].address, expected, "term {their_term}");
    }
}

#[test]
fn one_report_cannot_use_up_the_terms() {
    let mut aggregator = play(true, &[(1, "ppp ppp ppp")]);
    let mut report = Report::default();
    report.primaries.insert(
        name(),
        Primary {
            term: u64::MAX,
            address: address(1),
        },
    );
    aggregator.receive(id(3), report, 1);
    aggregator.decide(&scope(3), 1);
    assert!(aggregator.primaries()[&name()].term < u32::MAX.into());
}

#[test]
fn a_majority_outbids_a_controller_that_keeps_another_primary() {
    let mut aggregator = play(true, &[(5, "prr prr prr")]);
    let passed = CheckResult::new(CheckOutcome::Passed, "");
    let own = ServiceResults {
        policy: policy(true),
        results: [(address(0), passed.clone()), (address(2), passed)].into(),
    };
    let theirs = Primary {
        term: 7,
        address: address(2),
    };
    for now_ms in (5_000..9_000).step_by(1_000) {
        let mut report = Report {
            services: [(name(), own.clone())].into(),
            primaries: aggregator.primaries(),
            ..Report::default()
        };
        aggregator.receive(id(1), report.clone(), now_ms);
        aggregator.receive(id(2), report.clone(), now_ms);
        report.primaries.insert(name(), theirs.clone());
        aggregator.receive(id(3), report, now_ms);
        aggregator.decide(&scope(3), now_ms);
        assert_eq!(aggregator.primaries()[&name()].address, address(0));
    }
    assert!(aggregator.primaries()[&name()] > theirs);
}

#[test]
fn two_attempts_in_a_row_change_a_result() {
    let mut history = AttemptHistory::default();
    let mut seen = Vec::new();
    for passed in [true, true, false, true, false, false] {
        let repeats_early = history.attempted(passed);
        seen.push((repeats_early, history.result().map(|result| result.outcome)));
    }
    let passed = Some(CheckOutcome::Passed);
    assert_eq!(
        seen,
        [
            (true, None),
            (false, passed),
            (true, passed),
            (false, passed),
            (true, passed),
            (false, Some(CheckOutcome::Unreachable))
        ]
    );
}

#[test]
fn a_late_response_disproves_death_and_its_status_counts() {
    let mut history = AttemptHistory::default();
    history.attempted(false);
    history.attempted(false);
    history.unanswered(String::new(), 0, 2_999, 1_000);
    assert_eq!(history.result().unwrap().outcome, CheckOutcome::Unreachable);
    history.unanswered(String::new(), 2_000, 3_000, 1_000);
    assert_eq!(history.result().unwrap().outcome, CheckOutcome::Dead);
    history.responded(CheckResult::new(CheckOutcome::Passed, ""), 4_000);
    history.unanswered(String::new(), 3_000, 6_000, 1_000);
    assert_eq!(history.result().unwrap().outcome, CheckOutcome::Unreachable);
    history.responded(CheckResult::new(CheckOutcome::Rejected, ""), 7_000);
    assert_eq!(history.result().unwrap().outcome, CheckOutcome::Rejected);
    history.checked_liveness(true);
    assert_eq!(history.result().unwrap().outcome, CheckOutcome::NotLive);
}

#[test]
fn with_failback_a_backup_is_the_primary_only_as_a_last_resort() {
    const BOTH: &str = "ppp ppp ppp";
    const LOST: &str = "pup pup pup";
    let mut scope = scope(3);
    scope.backups.insert(name(), [address(0)].into());
    scope.drained.insert(address(2));
    scope.with_failback.insert(name());
    for (rounds, expected, why) in [
        (&[(5, BOTH)][..], Some(1), "the order of the list does not count"),
        (&[(4, "p?p p?p p?p")], None, "the regular server has no result yet"),
        (&[(5, "p?p p?p p?p")], Some(0), "its result is overdue"),
        (
            &[(5, BOTH), (4, LOST)],
            Some(0),
            "a backup comes before a drained server",
        ),
        (&[(5, BOTH), (9, "pup - -")], Some(1), "a failover needs a majority"),
        (&[(5, LOST), (30, BOTH)], Some(0), "too early"),
        (&[(5, LOST), (31, BOTH)], Some(1), "the return"),
        (&[(5, LOST), (20, BOTH), (1, LOST), (20, BOTH)], Some(0), "a crash loop"),
        (&[(5, LOST), (4, "upp upp upp")], Some(1), "the backup fails"),
        (
            &[(5, "prr prr prr"), (1, "rpr rpr rpr")],
            Some(1),
            "the regular server is a standby, and is promoted",
        ),
        (
            &[(5, "rpr rpr rpr"), (1, "prr prr prr"), (1, "rpr rpr rpr")],
            Some(1),
            "a switchover and its reversal",
        ),
    ] {
        let named = play_in(&scope, true, rounds).primaries().remove(&name());
        assert_eq!(named.map(|primary| primary.address), expected.map(address), "{why}");
    }
}

#[test]
fn the_patience_after_a_shared_break_counts_from_the_first_recovery() {
    let equals = scope(3);
    let mut with_backup = scope(3);
    with_backup.backups.insert(name(), [address(1)].into());
    for (scope, [before, during, after], primary) in [
        (&equals, ["ppu", "uuu", "upu"], 0),
        (&with_backup, ["ppu", "uuu", "upu"], 0),
        (&with_backup, ["ppu", "rru", "rpu"], 0),
        (&with_backup, ["upu", "rru", "pru"], 1),
    ] {
        let words = [before, during, after].map(|word| [word; 3].join(" "));
        for (seconds, expected) in [(3, primary), (4, 1 - primary)] {
            let played = play_in(scope, true, &[(5, &words[0]), (9, &words[1]), (seconds, &words[2])]);
            assert_eq!(
                played.primaries()[&name()].address,
                address(expected),
                "{after} for {seconds} s"
            );
        }
    }
}
