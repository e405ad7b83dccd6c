//! The poll of the routers, in a cluster of three controllers that have all just started.

use super::tests::{address, name, policy, scope};
use super::*;
use pilothouse_domain::fixtures::id;

/// Longer than a poll lasts.
const LATER_S: u64 = 100;

struct Cluster {
    controllers: Vec<CheckAggregator>,
    scope: Scope,
    /// The settings of the check; `None` without a check.
    policy: Option<Policy>,
    /// The number of registered routers.
    fleet: usize,
    now_ms: u64,
}

fn primary(server: usize, term: u64) -> Primary {
    let address = address(server);
    Primary { term, address }
}

impl Cluster {
    fn starting_with(saved: &Report, fleet: usize) -> Self {
        Self {
            controllers: vec![CheckAggregator::new(saved.clone()); 3],
            scope: scope(3),
            policy: Some(policy(true)),
            fleet,
            now_ms: 0,
        }
    }

    /// The controllers have saved server 0 with the term 2.
    fn restarted(fleet: usize) -> Self {
        let mut saved = Report::default();
        saved.primaries.insert(name(), primary(0, 2));
        Self::starting_with(&saved, fleet)
    }

    fn restored(fleet: usize) -> Self {
        let mut cluster = Self::starting_with(&Report::default(), fleet);
        cluster.scope.is_restored = true;
        cluster
    }

    fn define(&mut self, kind: ServiceKind) {
        self.scope.defined.insert(name(), kind);
        self.policy = Some(policy(kind == ServiceKind::Primary));
    }

    fn restart(&mut self, index: usize) {
        self.controllers[index] = CheckAggregator::new(self.controllers[index].report(BTreeMap::new()));
    }

    /// A router says hello to the controller with this index.
    fn hello(&mut self, index: usize, router: usize, held: Option<Primary>) {
        let ballot = Ballot::from_iter(held.map(|held| (name(), held)));
        let router = format!("r{router}").parse().unwrap();
        self.controllers[index].receive_from_router(&router, Some(ballot), self.now_ms);
    }

    /// Decides once a second, and returns the server that all controllers name. `results` has a letter for each server:
    /// passed or rejected.
    fn run(&mut self, seconds: u64, results: &str) -> Option<usize> {
        let mut own = ServiceResults::default();
        for (server, letter) in results.char_indices() {
            let outcome = if letter == 'p' {
                CheckOutcome::Passed
            } else {
                CheckOutcome::Rejected
            };
            own.results.insert(address(server), CheckResult::new(outcome, ""));
        }
        let services = BTreeMap::from_iter(self.policy.map(|policy| (name(), ServiceResults { policy, ..own })));
        for _ in 0..seconds {
            let reports = Vec::from_iter(self.controllers.iter().map(|one| one.report(services.clone())));
            for controller in &mut self.controllers {
                for (number, report) in (1..).zip(&reports) {
                    controller.receive(id(number), report.clone(), self.now_ms);
                }
                let heard = controller.ballots().map_or(0, |ballots| ballots.routers().count());
                self.scope.absent_routers = self.fleet.saturating_sub(heard);
                controller.decide(&self.scope, self.now_ms);
            }
            self.now_ms += 1_000;
        }
        let named = self.named();
        for controller in &self.controllers {
            assert_eq!(controller.primaries().get(&name()), named.as_ref());
        }
        (0..3).find(|server| named.as_ref().is_some_and(|named| named.address == address(*server)))
    }

    fn named(&self) -> Option<Primary> {
        self.controllers[0].primaries().remove(&name())
    }

    fn is_disputed(&self) -> bool {
        self.controllers.iter().any(|one| one.disputed().contains(&name()))
    }

    fn has_lost_primary(&self) -> bool {
        self.controllers[0].lost_primaries().contains(&name())
    }

    fn is_polling(&self) -> bool {
        self.controllers.iter().any(|one| one.ballots().is_some())
    }
}

/// A letter for each registered router: it holds the cluster's own primary (o), an earlier one (e), a later one at server
/// 1 or at server 2, or is absent (-). Then the server that the cluster names at once, and after the poll's time.
const OUTCOMES: &str = "
    routers | at once | later
    1       | 1       | 1
    e       | 0       | 0
    1-      | 0       | 0
    1--     | 0       | 0
    1o      | 0       | 0
    12      | 0       | 0
    11o     | 1       | 1
    112     | 1       | 1
    11-     | 1       | 1
    1oo     | 0       | 0
    1ee     | 0       | 0
    12o     | 0       | 0
    11--    | 0       | 1
    11o--   | 0       | 1
    11oo-   | 0       | 0
";

#[test]
fn the_cluster_takes_the_later_primary_that_most_routers_hold() {
    for row in OUTCOMES.trim().lines().skip(1) {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        let mut cluster = Cluster::restarted(cells[0].len());
        for (router, letter) in cells[0].char_indices() {
            let held = match letter {
                'o' => primary(0, 2),
                'e' => primary(1, 1),
                '1' => primary(1, 3),
                '2' => primary(2, 9),
                _ => continue,
            };
            // The first router has a session with every controller, and each other router with one.
            for index in (0..3).filter(|index| router == 0 || router % 3 == *index) {
                cluster.hello(index, router, Some(held.clone()));
            }
        }
        assert_eq!(cluster.run(5, "ppp"), cells[1].parse().ok(), "{row}");
        assert_eq!(cluster.run(LATER_S, "ppp"), cells[2].parse().ok(), "{row}");
        let is_alone = ["1-", "1--"].contains(&cells[0]);
        assert_eq!(cluster.is_disputed(), is_alone, "{row}");
        assert_eq!(cluster.is_polling(), is_alone, "{row}");
    }
}

#[test]
fn a_router_that_may_know_better_disputes_the_service_at_once() {
    for (held, is_disputed) in [(primary(1, 3), true), (primary(0, 3), false), (primary(1, 1), false)] {
        let mut cluster = Cluster::restarted(3);
        cluster.run(5, "ppp");
        cluster.hello(0, 0, Some(held.clone()));
        assert_eq!(cluster.is_disputed(), is_disputed, "{held:?}");
    }
}

#[test]
fn routers_move_no_primary_unless_all_controllers_have_restarted() {
    let mut cluster = Cluster::restarted(1);
    cluster.hello(0, 0, Some(primary(0, 2)));
    cluster.run(LATER_S, "ppp");
    for index in 0..3 {
        cluster.restart(index);
        cluster.hello(index, 1, Some(primary(1, 9)));
        assert_eq!(cluster.run(5, "ppp"), Some(0));
        assert!(!cluster.is_polling());
    }
}

#[test]
fn a_controller_that_ends_its_poll_first_is_not_outvoted() {
    let mut cluster = Cluster::restarted(5);
    for router in 0..2 {
        cluster.hello(0, router, Some(primary(1, 3)));
    }
    // The other controllers start half a minute later.
    cluster.now_ms = 30_000;
    assert_eq!(cluster.run(LATER_S, "ppp"), Some(1));
}

#[test]
fn a_router_that_enrolls_during_a_dispute_has_no_say() {
    for (enrolls_first, expected) in [(false, 1), (true, 0)] {
        let mut cluster = Cluster::restarted(2);
        let new = "r1".parse().unwrap();
        if !enrolls_first {
            cluster.hello(0, 0, Some(primary(1, 3)));
        }
        cluster.controllers[0].receive_from_new_router(&new, 0);
        cluster.hello(0, 1, Some(primary(0, 2)));
        cluster.hello(0, 0, Some(primary(1, 3)));
        assert_eq!(cluster.run(LATER_S, "ppp"), Some(expected));
    }
}

#[test]
fn the_first_routers_of_a_large_fleet_decide_at_once() {
    let mut cluster = Cluster::restarted(10_000);
    for router in 0..1_000 {
        cluster.hello(router % 3, router, Some(primary(1, 3)));
    }
    assert_eq!(cluster.run(2, "ppp"), Some(1));
    assert_eq!(cluster.controllers[0].ballots().unwrap().cast.len(), BALLOTS_MAX);
}

#[test]
fn a_restored_cluster_waits_for_a_router_that_is_older_than_the_restore() {
    let mut cluster = Cluster::restored(3);
    cluster.run(5, "ppp");
    for router in 0..2 {
        cluster.hello(0, router, cluster.named());
    }
    cluster.run(LATER_S, "ppp");
    assert_eq!(cluster.named(), Some(primary(0, 0)), "no router may follow it");
    cluster.hello(0, 2, Some(primary(2, 4)));
    cluster.run(LATER_S, "ppp");
    assert_eq!(cluster.named(), Some(primary(2, 4)));
}

#[test]
fn the_routers_primary_needs_no_check_but_must_not_fail_one() {
    let mut cluster = Cluster::restarted(1);
    cluster.policy = None;
    cluster.hello(0, 0, Some(primary(1, 3)));
    assert_eq!(cluster.run(2, "rrr"), Some(1));

    let mut cluster = Cluster::restarted(1);
    cluster.hello(0, 0, Some(primary(1, 3)));
    assert_eq!(cluster.run(LATER_S, "rrr"), Some(0));
    assert_eq!(
        cluster.run(2, "ppr"),
        Some(1),
        "the servers have started after the controllers"
    );
}

#[test]
fn the_cluster_does_not_return_to_a_primary_that_the_routers_have_left() {
    let mut cluster = Cluster::restored(1);
    cluster.hello(0, 0, Some(primary(1, 5)));
    assert_eq!(cluster.run(5, "prr"), Some(0));
    assert_eq!(cluster.run(LATER_S, "ppr"), Some(0));
    assert!(!cluster.is_polling() && cluster.named().unwrap().term > 0);
}

#[test]
fn a_drain_in_older_data_does_not_take_the_routers_primary() {
    for mut cluster in [Cluster::restored(1), Cluster::restarted(1)] {
        cluster.scope.drained.insert(address(1));
        cluster.run(1, "ppr");
        cluster.hello(0, 0, Some(primary(1, 5)));
        assert_eq!(cluster.run(LATER_S, "ppr"), Some(1));
        cluster.scope.drained.clear();
        cluster.run(1, "ppr");
        cluster.scope.drained.insert(address(1));
        assert_eq!(cluster.run(1, "ppr"), Some(0), "the operator has drained it anew");
    }
}

#[test]
fn most_routers_give_a_plain_service_its_primary_back() {
    for (holders, is_lost) in [(1, false), (2, true)] {
        for is_stored in [false, true] {
            let mut cluster = Cluster::restored(3);
            cluster.policy = None;
            if is_stored {
                cluster.define(ServiceKind::Plain);
            }
            for router in 0..3 {
                cluster.hello(router, router, (router < holders).then(|| primary(1, 1)));
            }
            let named = cluster.run(LATER_S, "ppp");
            assert_eq!(named, (is_lost && !is_stored).then_some(1));
            assert_eq!(cluster.has_lost_primary(), is_lost && is_stored);
            if cluster.has_lost_primary() {
                // The leader stores the kind.
                cluster.define(ServiceKind::Primary);
                assert_eq!(cluster.run(2, "ppp"), Some(1));
            }
            assert!(!cluster.is_polling());
        }
    }
}

#[test]
fn a_primary_that_an_operator_has_ended_does_not_return() {
    let mut cluster = Cluster::restarted(1);
    cluster.define(ServiceKind::Primary);
    cluster.run(5, "ppp");
    let ended = cluster.named();
    cluster.define(ServiceKind::Plain);
    cluster.run(5, "ppp");
    let saved = cluster.controllers[0].report(BTreeMap::new());
    cluster.define(ServiceKind::Primary);
    cluster.run(5, "ppp");

    for (held, is_lost) in [(ended, false), (cluster.named(), true)] {
        let mut rolled_back = Cluster::starting_with(&saved, 1);
        rolled_back.define(ServiceKind::Plain);
        rolled_back.hello(0, 0, held);
        rolled_back.run(5, "ppp");
        assert_eq!(rolled_back.has_lost_primary(), is_lost);
        assert_eq!(rolled_back.is_disputed(), is_lost);
    }
}

#[test]
fn a_controller_that_was_off_learns_that_a_primary_has_ended() {
    let mut saved = Report::default();
    saved.first_terms.insert(name(), 1_002);
    let mut cluster = Cluster::starting_with(&saved, 1);
    cluster.controllers[0] = CheckAggregator::default();
    cluster.define(ServiceKind::Plain);
    cluster.hello(0, 0, Some(primary(0, 2)));
    cluster.run(1, "ppp");
    assert!(!cluster.has_lost_primary());
}
