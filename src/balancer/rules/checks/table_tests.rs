//! Every history of a primary, with every kind of check and cluster. Change the table before you change a rule.

use super::tests::{address, decide, name, policy, scope};
use super::*;
use crate::verdicts::merged;
use CheckOutcome::{Passed, Rejected, Unreachable};
use pilothouse_domain::fixtures::id;

/// Server A is the primary, and server B is a backup or a regular server. Only the primary passes a check of `roles`,
/// and every running server passes a check of `life`.
///
/// The clients `stay` with A, or move to B: `at once`, or `later` by three check intervals. They never move twice.
/// The cluster has `three` controllers, is a `sole` controller, has `one left` of three, or has three of which one is
/// `outdated`. That controller believes that B is drained, and misses every change. One of three can change nothing (-).
const TABLE: &str = "
    history      | check | B       | three   | sole    | one left | outdated
    switchover   | roles | regular | at once | at once | at once  | at once
    switchover   | roles | backup  | at once | at once | at once  | at once
    switchover   | life  | regular | later   | later   | later    | later
    switchover   | life  | backup  | later   | later   | later    | later
    crash        | roles | regular | at once | at once | at once  | at once
    crash        | roles | backup  | at once | at once | at once  | at once
    crash        | life  | regular | later   | later   | stay     | later
    crash        | life  | backup  | later   | later   | stay     | later
    shared break | roles | regular | stay    | stay    | stay     | stay
    shared break | roles | backup  | stay    | stay    | stay     | stay
    shared break | life  | regular | stay    | stay    | stay     | stay
    shared break | life  | backup  | stay    | stay    | stay     | stay
    shared 503   | roles | regular | stay    | stay    | stay     | stay
    shared 503   | roles | backup  | stay    | stay    | stay     | stay
    shared 503   | life  | regular | stay    | stay    | stay     | stay
    shared 503   | life  | backup  | stay    | stay    | stay     | stay
    503, crash   | life  | regular | later   | later   | later    | later
    503, crash   | life  | backup  | later   | later   | stay     | later
    drain        | roles | regular | stay    | stay    | -        | stay
    drain        | roles | backup  | stay    | stay    | -        | stay
    drain        | life  | regular | at once | at once | -        | at once
    drain        | life  | backup  | at once | at once | -        | at once
    A is backup  | life  | backup  | at once | at once | -        | at once
";

/// The second from which B could take the clients. A shared fault ends then for B, and two seconds later for A.
const CHANGE_S: u64 = 32;
/// The second at which a shared fault begins for B. It reaches A a second later.
const FAULT_S: u64 = 26;
const CONTROLLERS_LOST_S: u64 = 10;
const END_S: u64 = 44;

struct Case<'a> {
    history: &'a str,
    checks_roles: bool,
    has_backup: bool,
    cluster: &'a str,
}

impl Case<'_> {
    fn outcome_of_a(&self, second: u64) -> CheckOutcome {
        let shares_fault = (FAULT_S + 1..CHANGE_S + 2).contains(&second);
        // A database needs some seconds to promote its standby.
        let ends_s = if self.checks_roles { FAULT_S } else { CHANGE_S };
        match self.history {
            "switchover" if second >= CHANGE_S => Rejected,
            "crash" | "503, crash" if second >= ends_s => Unreachable,
            "shared break" if shares_fault => Unreachable,
            "shared 503" | "503, crash" if shares_fault => Rejected,
            _ => Passed,
        }
    }

    fn outcome_of_b(&self, second: u64) -> CheckOutcome {
        let shares_fault = (FAULT_S..CHANGE_S).contains(&second);
        match self.history {
            "switchover" | "crash" if second >= CHANGE_S => Passed,
            "shared break" if shares_fault => Unreachable,
            "shared 503" | "503, crash" if shares_fault => Rejected,
            _ if self.checks_roles => Rejected,
            _ => Passed,
        }
    }

    fn results(&self, second: u64) -> ServiceResults {
        let mut results = BTreeMap::new();
        results.insert(address(0), CheckResult::new(self.outcome_of_a(second), ""));
        results.insert(address(1), CheckResult::new(self.outcome_of_b(second), ""));
        ServiceResults {
            policy: policy(true),
            results,
        }
    }

    fn voters(&self) -> usize {
        if self.cluster == "sole" { 1 } else { 3 }
    }

    fn scope_of(&self, controller: usize, second: u64) -> Scope {
        let mut scope = scope(self.voters());
        scope.services.insert(name(), vec![address(0), address(1)]);
        if self.has_backup {
            scope.backups.insert(name(), [address(1)].into());
        }
        if self.cluster == "outdated" && controller == 2 {
            scope.may_be_outdated = true;
            scope.drained.insert(address(1));
        } else if self.cluster == "one left" {
            scope.may_be_outdated = second >= CONTROLLERS_LOST_S;
        } else if self.history == "drain" && second >= CHANGE_S {
            scope.drained.insert(address(0));
        } else if self.history == "A is backup" && second >= CHANGE_S {
            scope.backups.insert(name(), [address(0)].into());
        }
        scope
    }

    /// The seconds at which the primary changes for a router that has a session with every running controller.
    fn moves_s(&self) -> Vec<u64> {
        let mut controllers = vec![CheckAggregator::default(); self.voters()];
        let mut primary = address(0);
        let mut moves_s = Vec::new();
        for second in 0..END_S {
            if self.cluster == "one left" && second == CONTROLLERS_LOST_S {
                controllers.truncate(1);
            }
            for sender in 0..controllers.len() {
                let scope = self.scope_of(sender, second);
                let report = decide(
                    &mut controllers[sender],
                    sender,
                    self.results(second),
                    &scope,
                    second * 1_000,
                );
                for receiver in &mut controllers {
                    receiver.receive(id(sender as u64 + 1), report.clone(), second * 1_000);
                }
            }
            let views = Vec::from_iter(controllers.iter().filter_map(CheckAggregator::view));
            let named = merged(views.iter()).unwrap()[&name()].named.clone().unwrap();
            if named.address != primary {
                primary = named.address;
                moves_s.push(second);
            }
        }
        moves_s
    }

    fn result(&self) -> String {
        match self.moves_s()[..] {
            [] => "stay".to_owned(),
            [CHANGE_S] => "at once".to_owned(),
            [second] if second == CHANGE_S + 3 => "later".to_owned(),
            ref seconds => format!("moves at {seconds:?}"),
        }
    }
}

#[test]
fn clients_follow_each_history_of_a_primary_as_the_table_says() {
    let mut rows = TABLE
        .trim()
        .lines()
        .map(|row| Vec::from_iter(row.split('|').map(str::trim)));
    let heads = rows.next().unwrap();
    let mut wrong = Vec::new();
    for row in rows {
        for column in (3..heads.len()).filter(|column| row[*column] != "-") {
            let case = Case {
                history: row[0],
                checks_roles: row[1] == "roles",
                has_backup: row[2] == "backup",
                cluster: heads[column],
            };
            let result = case.result();
            if result != row[column] {
                wrong.push(format!("{:?}, {}: {result}", &row[..3], case.cluster));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
