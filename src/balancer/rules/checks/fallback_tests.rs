//! When routers are told that a primary passes in the service of its replicas.

use super::CheckOutcome::{Dead, Passed, Rejected};
use super::tests::{address, name, policy, scope};
use super::*;
use crate::verdicts::{Verdict, VerdictSet, merged};
use pilothouse_domain::fixtures::id;

/// The first server is the primary. Each round lasts five seconds, and has the controllers that are heard and what they
/// find at the replicas.
fn view_after(rounds: &[(u64, CheckOutcome)]) -> VerdictSet {
    let writers: ServiceName = "writers".parse().unwrap();
    let mut scope = scope(3);
    scope.services.insert(writers.clone(), vec![address(0)]);
    let mut aggregator = CheckAggregator::default();
    for (now_ms, &(heard, replicas)) in (0..).step_by(5_000).zip(rounds) {
        let mut report = Report::default();
        for (service, outcomes) in [
            (name(), &[Rejected, replicas, replicas][..]),
            (writers.clone(), &[Passed]),
        ] {
            let results = (0..)
                .map(address)
                .zip(outcomes.iter().map(|outcome| CheckResult::new(*outcome, "")))
                .collect();
            let policy = policy(service == writers);
            report.services.insert(service, ServiceResults { policy, results });
        }
        (1..=heard).for_each(|from| aggregator.receive(id(from), report.clone(), now_ms));
        aggregator.decide(&scope, now_ms);
    }
    aggregator.view().unwrap()
}

#[test]
fn readers_fall_back_unless_only_a_cut_off_controller_says_so() {
    let healthy = view_after(&[(3, Passed)]);
    let lagging = view_after(&[(3, Passed), (3, Rejected)]);
    let recovered = view_after(&[(3, Passed), (3, Rejected), (3, Passed)]);
    let cut_off = view_after(&[(3, Passed), (1, Dead)]);
    let confirmed = view_after(&[(3, Passed), (1, Dead), (3, Dead)]);
    for (sessions, falls_back) in [
        ([&healthy, &lagging], true),
        ([&lagging, &recovered], false),
        ([&healthy, &cut_off], false),
        ([&cut_off, &cut_off], true),
        ([&healthy, &confirmed], true),
    ] {
        let view = &merged(sessions.into_iter()).unwrap()[&name()];
        assert_eq!(view.verdict(&address(0)), Some(Verdict::of(falls_back)), "{sessions:?}");
        assert_eq!(
            view.verdict(&address(1)),
            Some(Verdict::of(!falls_back)),
            "{sessions:?}"
        );
    }
}
