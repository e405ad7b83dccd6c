//! What controllers remember: the kind of a service, and a backup that has the clients. Also the first choice, for
//! which they remember nothing.

use super::tests::{address, name, policy, scope};
use super::*;
use crate::verdicts::ServiceView;
use pilothouse_domain::fixtures::id;

/// The only voter of a cluster, with three servers.
struct Controller {
    aggregator: CheckAggregator,
    scope: Scope,
    /// The settings of its check; `None` without a check.
    policy: Option<Policy>,
    now_ms: u64,
}

impl Controller {
    fn new() -> Self {
        Self {
            aggregator: CheckAggregator::default(),
            scope: scope(1),
            policy: Some(policy(true)),
            now_ms: 0,
        }
    }

    fn with_backup(mut self, server: usize) -> Self {
        self.scope.backups.insert(name(), [address(server)].into());
        self
    }

    fn restart(&mut self) {
        self.aggregator = CheckAggregator::new(self.aggregator.report(Default::default()));
        self.now_ms = 0;
    }

    /// Decides once a second, and returns the primary. `results` has a letter for each server: passed, rejected, or no
    /// result (?).
    fn run(&mut self, seconds: u64, results: &str) -> Option<usize> {
        for _ in 0..seconds {
            let mut report = self.aggregator.report(Default::default());
            if let Some(policy) = self.policy {
                let own = report.services.entry(name()).or_default();
                own.policy = policy;
                for (server, letter) in results.char_indices().filter(|(_, letter)| *letter != '?') {
                    let outcome = if letter == 'p' {
                        CheckOutcome::Passed
                    } else {
                        CheckOutcome::Rejected
                    };
                    own.results.insert(address(server), CheckResult::new(outcome, ""));
                }
            }
            self.aggregator.receive(id(1), report, self.now_ms);
            self.aggregator.decide(&self.scope, self.now_ms);
            self.now_ms += 1_000;
        }
        let named = self.view().named?;
        (0..3).find(|server| address(*server) == named.address)
    }

    fn view(&self) -> ServiceView {
        self.aggregator.view().unwrap().remove(&name()).unwrap_or_default()
    }
}

#[test]
fn the_first_primary_is_the_first_listed_server_that_passes() {
    for (first, then, expected) in [("??p", "ppp", 0), ("?pp", "rpp", 1), ("r?p", "rrp", 2)] {
        let mut controller = Controller::new();
        assert_eq!(controller.run(3, first), None, "{first}");
        assert_eq!(controller.run(1, then), Some(expected), "{first}");
    }
    assert_eq!(Controller::new().run(1, "p??"), Some(0), "no later result can win");
    assert_eq!(Controller::new().run(5, "?pp"), Some(1), "the first result is overdue");
    let mut controller = Controller::new().with_backup(0);
    controller.scope.drained.insert(address(1));
    assert_eq!(controller.run(3, "pp?"), None);
    assert_eq!(controller.run(1, "ppp"), Some(2));
}

#[test]
fn only_a_definition_or_a_retirement_ends_the_primary_of_a_file() {
    for lost in [None, Some(policy(false))] {
        for is_retired in [false, true] {
            let mut controller = Controller::new();
            controller.run(2, "rpr");
            controller.policy = lost;
            controller.restart();
            assert_eq!(controller.run(60, "ppp"), Some(1), "{lost:?}");
            assert!(controller.view().primary && controller.view().verdicts.is_empty());

            if is_retired {
                controller.scope.retired.insert(name());
            } else {
                controller.scope.defined.insert(name(), ServiceKind::Plain);
            }
            controller.run(1, "ppp");
            controller.scope = scope(1);
            assert_eq!(controller.run(5, "ppp"), None);
            assert!(!controller.view().primary);
        }
    }
}

#[test]
fn replayed_definition_ends_no_primary() {
    for (newest, expected) in [(ServiceKind::Primary, Some(1)), (ServiceKind::Plain, None)] {
        let mut controller = Controller::new();
        controller.run(2, "rpr");
        controller.policy = None;
        controller.restart();
        controller.scope.may_be_outdated = true;
        controller.scope.defined.insert(name(), ServiceKind::Plain);
        assert_eq!(controller.run(2, "ppp"), Some(1));
        controller.scope.may_be_outdated = false;
        controller.scope.defined.insert(name(), newest);
        assert_eq!(controller.run(2, "ppp"), expected);
    }
}

#[test]
fn a_controller_takes_the_kind_that_most_controllers_remember() {
    use ServiceKind::{Plain, Primary};
    for (remembered, expected) in [
        ([None, Some(Primary), None], Some(Primary)),
        ([Some(Plain), Some(Primary), None], Some(Primary)),
        ([Some(Primary), Some(Plain), Some(Plain)], Some(Plain)),
        ([None; 3], None),
    ] {
        let mut aggregator = CheckAggregator::default();
        for (number, kind) in (1..).zip(remembered) {
            let mut report = Report::default();
            report.kinds.extend(kind.map(|kind| (name(), kind)));
            aggregator.receive(id(number), report, 0);
        }
        aggregator.decide(&scope(3), 0);
        assert_eq!(aggregator.kinds().get(&name()).copied(), expected, "{remembered:?}");
    }
}

#[test]
fn clients_stay_with_a_backup_until_it_fails_or_is_drained() {
    for drains in [false, true] {
        let mut controller = Controller::new().with_backup(1);
        assert_eq!(controller.run(5, "ppr"), Some(0));
        assert_eq!(controller.run(5, "rpr"), Some(1));
        assert_eq!(controller.run(100, "ppr"), Some(1));
        controller.restart();
        assert_eq!(controller.run(100, "ppr"), Some(1));
        controller.scope.drained.extend(drains.then(|| address(1)));
        assert_eq!(controller.run(5, if drains { "ppr" } else { "prr" }), Some(0));
    }
}

#[test]
fn roles_from_before_a_controller_caught_up_move_no_client() {
    let mut controller = Controller::new().with_backup(1);
    controller.run(5, "rpr");
    controller.restart();
    controller = controller.with_backup(0);
    controller.scope.may_be_outdated = true;
    controller.run(5, "ppr");
    controller = controller.with_backup(1);
    controller.scope.may_be_outdated = false;
    assert_eq!(controller.run(100, "ppr"), Some(1));
}

#[test]
fn a_service_with_backups_never_chooses_a_drained_server() {
    let mut controller = Controller::new().with_backup(1);
    assert_eq!(controller.run(5, "ppr"), Some(0));
    controller.scope.drained.insert(address(0));
    assert_eq!(controller.run(5, "ppr"), Some(1));
    assert_eq!(controller.run(100, "prr"), Some(1));
    controller.scope.drained.clear();
    assert_eq!(controller.run(5, "prr"), Some(0), "an undrain lets it take over");

    let mut controller = Controller::new().with_backup(1);
    controller.scope.drained.insert(address(0));
    assert_eq!(controller.run(100, "prr"), None, "not as its first primary either");
}

#[test]
fn a_service_without_backups_follows_the_promotion_of_a_drained_standby() {
    let mut controller = Controller::new();
    controller.scope.drained.insert(address(0));
    assert_eq!(controller.run(5, "rpr"), Some(1));
    assert_eq!(controller.run(1, "prr"), Some(0));
}
