//! Promise 16 in every state of one to three servers. The real panel turns the servers into verdicts, with and without a
//! majority, and the router's own functions say where a new client would go.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::checks::tests::{address, name, policy, scope, with_saved};
use crate::checks::{CheckAggregator, CheckOutcome, CheckResult, REPORT_LASTS_MS, Report, ServiceResults};
use crate::following::tests::ModelRouter;
use crate::forwarding::Health;
use crate::steering::{Candidate, Mode};
use crate::verdicts::{Primary, Verdict};
use pilothouse_domain::controller_list::Backend;
use pilothouse_domain::fixtures::effort::is_exhaustive;
use pilothouse_domain::fixtures::id;
use pilothouse_domain::services::Address;
use pilothouse_domain::services::definitions::{Definition, Definitions};

/// A server without an outcome has no check, or no verdict yet.
const OUTCOMES: [Option<CheckOutcome>; 5] = [
    Some(CheckOutcome::Passed),
    Some(CheckOutcome::Rejected),
    Some(CheckOutcome::Unreachable),
    Some(CheckOutcome::Dead),
    None,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
pub(crate) enum Kind {
    Balanced,
    /// The first server was the primary before.
    Primary,
    NewPrimary,
    /// The first server is the primary of another service, if it responds.
    Replicas,
}

/// One state of a service.
pub(crate) struct World<'a> {
    pub(crate) kind: Kind,
    pub(crate) has_majority: bool,
    pub(crate) outcomes: &'a [Option<CheckOutcome>],
    pub(crate) healths: &'a [Health],
    pub(crate) facts: Vec<ServerFacts>,
    /// The servers in the router's list, with their indexes and verdicts.
    listed: &'a [(usize, Backend, Option<Verdict>)],
    mode: &'a Mode,
}

/// All lists of this length.
fn all_of<T: Copy>(values: &[T], length: usize) -> Vec<Vec<T>> {
    if length == 0 {
        return vec![Vec::new()];
    }
    let shorter = all_of(values, length - 1);
    let longer = |list: &Vec<T>| Vec::from_iter(values.iter().map(|value| [&list[..], &[*value]].concat()));
    shorter.iter().flat_map(longer).collect()
}

impl Kind {
    pub(crate) const fn has_primary(self) -> bool {
        matches!(self, Self::Primary | Self::NewPrimary)
    }
}

/// Three controllers see a healthy service. Then all of them, or only one, see the outcomes.
fn decided(kind: Kind, outcomes: &[Option<CheckOutcome>], has_majority: bool) -> CheckAggregator {
    let saved = Primary {
        term: 1,
        address: address(0),
    };
    let mut aggregator = with_saved((kind == Kind::Primary).then_some(saved));
    let scope = scope(3);
    for (now_ms, heard) in [(0, 3), (REPORT_LASTS_MS, if has_majority { 3 } else { 1 })] {
        let mut results = BTreeMap::new();
        for (at, outcome) in outcomes.iter().enumerate() {
            let outcome = match kind {
                _ if now_ms > 0 => *outcome,
                Kind::NewPrimary => None,
                _ => outcome.and(Some(CheckOutcome::Passed)),
            };
            results.extend(outcome.map(|outcome| (address(at), CheckResult::new(outcome, ""))));
        }
        let mut report = Report::default();
        let policy = policy(kind.has_primary());
        report.services.insert(name(), ServiceResults { policy, results });
        (1..=heard).for_each(|from| aggregator.receive(id(from), report.clone(), now_ms));
        aggregator.decide(&scope, now_ms);
        if kind == Kind::NewPrimary && now_ms > 0 {
            // The first choice waits until the missing results are overdue, and clients wait with it.
            let overdue_ms = now_ms + 4_000;
            (1..=heard).for_each(|from| aggregator.receive(id(from), report.clone(), overdue_ms));
            aggregator.decide(&scope, overdue_ms);
        }
    }
    aggregator
}

/// The addresses that the list has after these drains.
fn listed(kind: Kind, addresses: &[Address], drains: &[Option<Drain>]) -> Vec<Address> {
    let definition = Definition {
        addresses: addresses.to_vec(),
        check: None,
        primary: kind.has_primary(),
        backups: Default::default(),
        failback: false,
    };
    let drained = addresses
        .iter()
        .zip(drains)
        .filter(|(_, drain)| **drain == Some(Drain::Address));
    let definitions = Definitions {
        drained: drained.map(|(address, _)| (address.clone(), 0)).collect(),
        ..Definitions::default()
    };
    definitions.listed(&definition)
}

/// Returns the number of states. A sample has all states of one and two servers, and one in fifty of the others.
pub(crate) fn for_each_world(mut visit: impl FnMut(&World<'_>)) -> usize {
    let mut count = 0;
    let mut random = StdRng::seed_from_u64(1);
    for outcomes in (1..=3).flat_map(|servers| all_of(&OUTCOMES, servers)) {
        for &kind in <Kind as strum::VariantArray>::VARIANTS {
            for has_majority in [true, false] {
                if outcomes.len() == 3 && !is_exhaustive() && !random.random_ratio(1, 50) {
                    continue;
                }
                with_outcomes(kind, &outcomes, has_majority, &mut |world| {
                    count += 1;
                    visit(world);
                });
            }
        }
    }
    count
}

fn with_outcomes(kind: Kind, outcomes: &[Option<CheckOutcome>], has_majority: bool, visit: &mut dyn FnMut(&World<'_>)) {
    let aggregator = decided(kind, outcomes, has_majority);
    let decision = &aggregator.decisions()[&name()];
    assert_eq!(decision.is_confirmed(), has_majority);
    let view = aggregator.view().unwrap().remove(&name()).unwrap();
    let addresses: Vec<_> = (0..outcomes.len()).map(address).collect();
    let mut checked = Vec::new();
    for (at, address) in addresses.iter().enumerate() {
        checked.push(ServerFacts {
            checked: decision.addresses.get(address).map(|judged| judged.checked),
            is_primary: decision.primary().is_some_and(|primary| primary.address == *address),
            is_primary_elsewhere: kind == Kind::Replicas && at == 0 && outcomes[0] == Some(CheckOutcome::Rejected),
            ..ServerFacts::default()
        });
    }
    let all_healths = all_of(&[Health::Up, Health::Down, Health::Unknown], outcomes.len());
    for drains in all_of(&[None, Some(Drain::Host), Some(Drain::Address)], outcomes.len()) {
        let in_list = listed(kind, &addresses, &drains);
        let mut router = ModelRouter::default();
        router.hear(&in_list, &[[(name(), view.clone())].into()]);
        let mode = router.mode();
        let mut listed = Vec::new();
        for (at, address) in addresses
            .iter()
            .enumerate()
            .filter(|(_, address)| in_list.contains(address))
        {
            let mut backend = Backend::new(address.clone(), id(1), "one".parse().unwrap());
            backend.drained = drains[at] == Some(Drain::Host);
            listed.push((at, backend, view.verdict(address)));
        }
        // No service is ever empty.
        for healths in all_healths.iter().filter(|_| !listed.is_empty()) {
            let mut facts = checked.clone();
            for (at, server) in facts.iter_mut().enumerate() {
                server.drain = drains[at];
                server.up = (healths[at] == Health::Up).into();
                server.down = (healths[at] == Health::Down).into();
            }
            visit(&World {
                kind,
                has_majority,
                outcomes,
                healths,
                facts,
                listed: &listed,
                mode: &mode,
            });
        }
    }
}

impl World<'_> {
    /// The servers that a new client tries, in order. Without a primary, it waits for any server to become one.
    fn tried(&self, turn: usize) -> Vec<usize> {
        if *self.mode == Mode::Primary(None) {
            return self.listed.iter().map(|(at, ..)| *at).collect();
        }
        let candidates = self.listed.iter().map(|(at, backend, verdict)| Candidate {
            affinity: 0,
            backend,
            health: self.healths[*at],
            verdict: *verdict,
        });
        let order = self.mode.order(&Vec::from_iter(candidates), None, turn);
        order.iter().map(|(index, _)| self.listed[*index].0).collect()
    }

    pub(crate) fn is_broken(&self, at: usize) -> bool {
        self.healths[at] == Health::Down || self.outcomes[at].is_some_and(|outcome| outcome != CheckOutcome::Passed)
    }

    /// Whether readers end at the primary in every turn, once the router has found out which servers connect.
    fn reaches_only_the_primary(&self) -> bool {
        let connects =
            |at: &usize| self.outcomes[*at] == Some(CheckOutcome::Rejected) && self.healths[*at] != Health::Down;
        let left: Vec<_> = self.listed.iter().filter(|(at, ..)| connects(at)).cloned().collect();
        let router = World {
            listed: &left,
            facts: Vec::new(),
            ..*self
        };
        self.facts[0].is_primary_elsewhere && (0..3).all(|turn| router.tried(turn).first() == Some(&0))
    }

    fn violation(&self, judgement: &ServiceHealth) -> Option<&'static str> {
        let tried = self.tried(0);
        let all_fail = tried.iter().all(|at| self.is_broken(*at));
        let is_warning = all_fail && self.reaches_only_the_primary();
        let is_proven =
            |at: &usize| self.outcomes[*at].is_some() || self.healths[*at] == Health::Up && !self.kind.has_primary();
        let has_proof = tried.iter().any(|at| !self.is_broken(*at) && is_proven(at));
        if (judgement.state == ServiceState::Down) != (all_fail && !is_warning) {
            return Some("it is down exactly when a new client would fail");
        } else if (judgement.state == ServiceState::Unknown) != (!all_fail && !has_proof) {
            return Some("without evidence it is unknown");
        } else if judgement.problems.contains(&ServiceFault::OnlyPrimary(0)) != is_warning {
            return Some("readers at the primary are a warning");
        }
        for (at, state) in judgement.servers.iter().enumerate() {
            let is_replica = matches!(self.mode, Mode::Primary(Some(_)))
                && tried != [at]
                && self.outcomes[at] == Some(CheckOutcome::Rejected);
            if is_replica && *state != ServerState::Standby {
                return Some("a standby stays a standby");
            } else if *state == ServerState::Standby && self.outcomes[at] != Some(CheckOutcome::Rejected) {
                return Some("a standby responds");
            } else if *state != ServerState::Standby && state.is_faulty() != self.is_broken(at) {
                return Some("a server is faulty exactly when it is broken");
            }
        }
        match judgement.problems.first() {
            Some(ServiceFault::Down { blamed, .. })
                if !tried.contains(blamed) || !judgement.servers[*blamed].is_faulty() =>
            {
                Some("the blamed server is a broken one that clients get")
            }
            Some(ServiceFault::Down { spare: Some(at), .. })
                if self.is_broken(*at) || self.facts[*at].drain != Some(Drain::Address) =>
            {
                Some("an undrain of the spare server helps")
            }
            _ => None,
        }
    }
}

#[test]
fn the_judgement_agrees_with_routers_in_every_state() {
    let states = for_each_world(|world| {
        let judgement = judge(&world.facts, world.kind.has_primary());
        if let Some(rule) = world.violation(&judgement) {
            let World {
                kind,
                has_majority,
                outcomes,
                facts,
                ..
            } = world;
            panic!("{rule}: {kind:?}, majority: {has_majority}, {outcomes:?}\n{facts:#?}\n{judgement:?}");
        }
    });
    if is_exhaustive() {
        assert_eq!(states, 731_100);
    } else {
        assert!(states > 20_000, "{states}");
    }
}

#[test]
fn a_server_is_unreachable_from_a_tenth_of_the_routers_on() {
    for (up, server, service) in [
        (10, ServerState::Working, ServiceState::Working),
        (9, ServerState::Unreachable, ServiceState::Degraded),
        (0, ServerState::Unreachable, ServiceState::Down),
    ] {
        let judgement = judge(
            &[ServerFacts {
                up,
                down: 1,
                ..ServerFacts::default()
            }],
            false,
        );
        assert_eq!((judgement.servers[0], judgement.state), (server, service));
    }
}
