//! Promise 14 over all verdicts and observations of three addresses, and the choice of a primary.

use super::Verdict::{Failing, Passing};
use super::*;
use crate::checks::tests::name;
use crate::following::tests::ModelRouter;
use crate::verdicts::{RoutingVerdict, ServiceView};
use pilothouse_domain::fixtures::id;

const HEALTHS: [Health; 4] = [Health::Up, Health::Unknown, Health::Mute, Health::Down];
const VERDICTS: [Option<Verdict>; 3] = [None, Some(Passing), Some(Failing)];

fn address(place: usize) -> Address {
    format!("h{place}:1").parse().unwrap()
}

fn backend(place: usize, drained: bool) -> Backend {
    let mut backend = Backend::new(address(place), id(1), "c".parse().unwrap());
    backend.drained = drained;
    backend
}

fn view(primary: bool, verdicts: &[Option<Verdict>]) -> ServiceView {
    let dated = |(place, verdict): (usize, &Option<Verdict>)| {
        Some((
            address(place),
            (
                if (*verdict)? == Passing {
                    RoutingVerdict::Passing
                } else {
                    RoutingVerdict::Failing
                },
                0,
            ),
        ))
    };
    let verdicts = verdicts.iter().enumerate().filter_map(dated).collect();
    ServiceView {
        primary,
        verdicts,
        ..ServiceView::default()
    }
}

/// Calls `check` with three candidates in each combination of health, verdict and maintenance.
fn for_all(check: impl Fn(&[Candidate<'_>; 3])) {
    for number in 0..24_usize.pow(3) {
        let states = [number % 24, number / 24 % 24, number / 576];
        let backends = [0, 1, 2].map(|place| backend(place, states[place] >= 12));
        check(&[0, 1, 2].map(|place| Candidate {
            affinity: 0,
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
    });
}

#[test]
fn no_verdict_takes_a_primary_away_without_a_successor() {
    for_all(|all| {
        let view = view(true, &all.map(|one| one.verdict));
        let mut router = ModelRouter::with_saved(Some(address(1)));
        router.hear(&[0, 1, 2].map(address), &[[(name(), view)].into()]);
        let mode = router.mode();
        let successor = all
            .iter()
            .position(|one| one.verdict == Some(Passing))
            .filter(|_| all[1].verdict != Some(Passing));
        let primary = successor.unwrap_or(1);
        assert_eq!(mode.order(all, None, 1), [(primary, 0)]);
        assert_eq!(mode.awaits_successor(all), successor.is_none() && all[1].fails());
    });
}

#[test]
fn without_a_listed_primary_no_server_is_tried() {
    for_all(|all| {
        assert_eq!(Mode::Primary(None).order(all, None, 1), []);
        assert_eq!(Mode::Primary(Some(address(3))).order(all, None, 1), []);
    });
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
            affinity: 0,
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

#[test]
fn a_failing_server_keeps_its_connections_for_the_grace() {
    const DEAD: RoutingVerdict = RoutingVerdict::Dead { silent_ms: 3_000 };
    let grace = Duration::from_secs(30);
    for (status, silence_s, none_passes_s, expected) in [
        (RoutingVerdict::Passing, 9, 0..0, None),
        (RoutingVerdict::Failing, 9, 0..0, Some((30, ResetReason::Failing))),
        (RoutingVerdict::Reset, 0, 0..0, Some((0, ResetReason::Failing))),
        (DEAD, 3, 0..0, Some((0, ResetReason::Dead))),
        (DEAD, 2, 0..0, Some((30, ResetReason::Failing))),
        (RoutingVerdict::NotLive, 0, 0..0, Some((3, ResetReason::NotLive))),
        (RoutingVerdict::NotLive, 0, 2..8, Some((38, ResetReason::Failing))),
        (DEAD, 9, 0..8, Some((38, ResetReason::Failing))),
        (DEAD, 9, 0..99, None),
        (RoutingVerdict::Reset, 9, 0..99, None),
    ] {
        let mut failure = ServerFailure::default();
        let first_reset = (0..99).find_map(|second| {
            let now = Duration::from_secs(second);
            failure.follow(Some(status), !none_passes_s.contains(&second), now);
            Some((
                second,
                failure.reset_reason(status, Duration::from_secs(silence_s), grace, now)?,
            ))
        });
        assert_eq!(first_reset, expected, "{status:?}, {silence_s}, {none_passes_s:?}");
    }
}

#[test]
fn explanation_gives_each_avoided_server_a_drawback_that_it_has() {
    for_all(|candidates| {
        let (first, _) = Mode::Balanced.order(candidates, None, 0)[0];
        let reason = Mode::Balanced.explain(candidates, None, first);
        assert!(!reason.contains(&address(first).to_string()), "{reason}");
        assert_eq!(
            reason.contains("all servers in the router's list fail"),
            candidates.iter().all(|one| one.verdict == Some(Failing))
        );
        for (place, candidate) in candidates.iter().enumerate() {
            let Some((_, rest)) = reason.split_once(&format!("{} ", address(place))) else {
                assert_eq!(candidate.verdict, candidates[first].verdict, "{reason}");
                assert_eq!(candidate.backend.drained, candidates[first].backend.drained, "{reason}");
                continue;
            };
            let is_true = match rest.split(';').next().unwrap() {
                "fails its health check" => candidate.verdict == Some(Failing),
                "accepts no connections" => candidate.health == Health::Down,
                "is drained" => candidate.backend.drained,
                "has not been checked yet" => candidate.verdict.is_none(),
                "does not answer its clients" => candidate.health == Health::Mute,
                _ => false,
            };
            assert!(is_true, "{reason}: {candidates:?}");
        }
    });
}

#[test]
fn explanation_names_the_primary_the_zone_and_stickiness() {
    let zone: Zone = "east".parse().unwrap();
    let mut backends = [0, 1, 2].map(|place| backend(place, false));
    backends[0].zone = Some(zone.clone());
    backends[1].zone = Some(zone.clone());
    let candidates = [0, 1, 2].map(|place| Candidate {
        affinity: place as u64,
        backend: &backends[place],
        health: Health::Up,
        verdict: Some(Passing),
    });
    assert_eq!(
        Mode::Primary(Some(address(1))).explain(&candidates, None, 1),
        "it is the primary"
    );
    let failing = [Candidate {
        verdict: Some(Failing),
        ..candidates[0]
    }];
    let reason = Mode::Primary(Some(address(0))).explain(&failing, None, 0);
    assert!(reason.contains("fails its health check"), "{reason}");
    assert_eq!(
        Mode::Balanced.explain(&candidates, Some(&zone), 0),
        "it is the best server; h1:1 is not this router's sticky server; h2:1 is in another zone"
    );
}
