//! Promise 14 over all verdicts and observations of three addresses, and the choice of a primary.

use super::Verdict::{Failing, Passing};
use super::*;
use crate::fixtures::id;

const HEALTHS: [Health; 4] = [Health::Up, Health::Unknown, Health::Mute, Health::Down];
const VERDICTS: [Option<Verdict>; 3] = [None, Some(Passing), Some(Failing)];

fn address(place: usize) -> Address {
    format!("h{place}:1").parse().unwrap()
}

fn backend(place: usize, drained: bool) -> Backend {
    let plain = Backend::new(address(place), id(1), "c".parse().unwrap());
    Backend { drained, ..plain }
}

fn view(primary: bool, verdicts: &[Option<Verdict>]) -> ServiceView {
    let dated = |(place, verdict): (usize, &Option<Verdict>)| Some((address(place), ((*verdict)?, 0)));
    let verdicts = verdicts.iter().enumerate().filter_map(dated).collect();
    ServiceView { primary, verdicts }
}

/// Calls `check` with three candidates in each combination of health, verdict and maintenance.
fn for_all(check: impl Fn(&[Candidate<'_>; 3])) {
    for number in 0..24_usize.pow(3) {
        let states = [number % 24, number / 24 % 24, number / 576];
        let backends = [0, 1, 2].map(|place| backend(place, states[place] >= 12));
        check(&[0, 1, 2].map(|place| Candidate {
            backend: &backends[place],
            health: HEALTHS[states[place] % 4],
            verdict: VERDICTS[states[place] / 4 % 3],
        }));
    }
}

#[test]
fn no_verdict_takes_a_service_away() {
    for_all(|all| {
        let order = Mode::Balanced.order(all, None, 1);
        let mut tried: Vec<_> = order.iter().map(|(place, _)| *place).collect();
        assert!(tried.is_sorted_by_key(|place| all[*place].fails()), "{all:?}");
        tried.sort_unstable();
        assert_eq!(tried, [0, 1, 2], "{all:?}");
        if all.iter().all(Candidate::fails) {
            let unchecked = all.map(|one| Candidate { verdict: None, ..one });
            assert_eq!(order, Mode::Balanced.order(&unchecked, None, 1));
        }
        assert!(!Mode::Balanced.awaits_successor(all));
        match Mode::Balanced.closing(all) {
            Closing::Nothing => assert!(!all.iter().any(Candidate::passes) || !all.iter().any(Candidate::fails)),
            Closing::IfConnects { failing, passing } => {
                assert!(!passing.is_empty() && passing.iter().all(|place| all[*place].passes()));
                assert!(!failing.is_empty() && failing.iter().all(|place| all[*place].fails()));
            }
            Closing::AtOnce(_) => panic!("{all:?}"),
        }
    });
}

#[test]
fn no_verdict_takes_a_primary_away_without_a_successor() {
    for_all(|all| {
        let (listed, view) = (
            all.map(|one| &one.backend.address),
            view(true, &all.map(|one| one.verdict)),
        );
        let mode = Mode::Primary(Some(address(1))).next(&listed, Some(&view));
        let successor = all.iter().position(Candidate::passes).filter(|_| !all[1].passes());
        let primary = successor.unwrap_or(1);
        assert_eq!(mode.order(all, None, 1), [(primary, 0)]);
        assert_eq!(mode.awaits_successor(all), successor.is_none() && all[1].fails());
        let others = (0..3).filter(|place| *place != primary).collect();
        let closing = if all[primary].passes() {
            Closing::AtOnce(others)
        } else {
            Closing::Nothing
        };
        assert_eq!(mode.closing(all), closing);
        assert_eq!(mode.next(&listed, None), mode, "all controllers are down");
        assert_eq!(Mode::Primary(None).order(all, None, 1).len(), 3);
    });
}

#[test]
fn only_the_list_and_all_views_end_a_primary() {
    let (first, held) = (address(0), Mode::Primary(Some(address(1))));
    assert_eq!(held.next(&[&first], None), Mode::Primary(None));
    assert_eq!(
        held.next(&[&first], Some(&view(false, &[Some(Passing)]))),
        Mode::Balanced
    );
    assert_eq!(Mode::Balanced.next(&[&first], None), Mode::Balanced);
    assert_eq!(
        Mode::Balanced.next(&[&first], Some(&view(true, &[]))),
        Mode::Primary(None)
    );
}

#[test]
fn a_drained_or_failing_address_waits_for_better_ones_that_are_not_down() {
    let order = |states: &[(Health, Option<Verdict>, bool)]| {
        let backends: Vec<_> = states
            .iter()
            .enumerate()
            .map(|(place, one)| backend(place, one.2))
            .collect();
        let candidate = |(backend, &(health, verdict, _))| Candidate {
            backend,
            health,
            verdict,
        };
        Mode::Balanced.order(&Vec::from_iter(backends.iter().zip(states).map(candidate)), None, 0)
    };
    let (up, down, drained) = (
        (Health::Up, None, false),
        (Health::Down, None, false),
        (Health::Up, None, true),
    );
    let (passing, failing) = ((Health::Up, Some(Passing), false), (Health::Up, Some(Failing), false));
    assert_eq!(
        order(&[down, drained, (Health::Mute, None, false), up]),
        [(3, 0), (2, 0), (1, 1), (0, 1)]
    );
    assert_eq!(order(&[failing, up, passing]), [(2, 0), (1, 0), (0, 1)]);
    assert_eq!(
        order(&[failing, (Health::Down, Some(Passing), false)]),
        [(1, 0), (0, 0)]
    );
}
