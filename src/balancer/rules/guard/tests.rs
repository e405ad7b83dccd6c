//! Each command in each state of `judgement::tests`, and the mistakes that those states cannot express.

use super::*;
use crate::checks::CheckOutcome;
use crate::checks::tests::address;
use crate::judgement::ServiceState;
use crate::judgement::tests::{World, for_each_world};
use pilothouse_domain::fixtures::effort::is_exhaustive;

#[derive(Debug, Clone, Copy)]
enum Command {
    /// `cluster drain`; or `services drain`, which is also what `remove` means for a server.
    Drain(usize, Drain),
    /// `set` or `unset`, and the last step of `replace`.
    Drop(usize),
    Add(MajorityResult),
    /// Only this server passes the new check, if it responds.
    Check(usize),
}

impl Command {
    fn all(servers: usize) -> Vec<Self> {
        let mut all = Vec::from(
            [
                MajorityResult::Passes,
                MajorityResult::BadStatus,
                MajorityResult::NoResponse,
            ]
            .map(Self::Add),
        );
        for at in 0..servers {
            all.extend([
                Self::Drain(at, Drain::Host),
                Self::Drain(at, Drain::Address),
                Self::Drop(at),
                Self::Check(at),
            ]);
        }
        all
    }

    fn apply(self, before: &Situation, new: &Address) -> Situation {
        let mut after = before.clone();
        match self {
            Self::Drain(at, drain) => return before.draining(drain, |address| *address == before.servers[at].address),
            Self::Drop(at) => drop(after.servers.remove(at)),
            Self::Add(trial) => after.servers.push(server(new.clone(), ServerFacts::default(), trial)),
            Self::Check(passing) => {
                for (at, server) in after
                    .servers
                    .iter_mut()
                    .enumerate()
                    .filter(|(_, server)| server.connects)
                {
                    server.facts.checked = None;
                    server.trial = if at == passing {
                        MajorityResult::Passes
                    } else {
                        MajorityResult::BadStatus
                    };
                }
            }
        }
        after
    }
}

fn server(address: Address, facts: ServerFacts, trial: MajorityResult) -> Server {
    Server {
        address,
        facts,
        trial,
        connects: trial != MajorityResult::NoResponse,
    }
}

/// Whether clients are served once the controllers have decided on the trials, whichever server they may name.
fn is_served(situation: &Situation, with_drained: bool) -> bool {
    let mut all: Vec<_> = situation.servers.iter().map(Server::at_best).collect();
    let has_choice = situation.has_primary && all.iter().any(|server| server.passes() && server.drain.is_none());
    all.retain(|server| server.drain.is_none() || with_drained && !has_choice);
    if situation.has_primary && !all.iter().any(|server| server.is_primary && server.passes()) {
        return all.iter().any(ServerFacts::passes) && !all.iter().any(|server| server.passes() && server.down > 0);
    }
    !matches!(
        judge(&all, situation.has_primary).state,
        ServiceState::Down | ServiceState::Unknown
    )
}

/// Whether a rule of `services.md` calls for this refusal.
fn is_named_rule(risk: &Risk, command: Command, before: &Situation, after: &Situation) -> bool {
    let passing = after.passing().count();
    match (risk, command) {
        (Risk::TakesPrimary(_), Command::Drop(at)) if before.servers[at].facts.is_primary => true,
        (Risk::TakesPrimary(taken) | Risk::LastServer(taken), Command::Drain(at, _) | Command::Drop(at)) => {
            let server = &before.servers[at];
            server.address == *taken && (server.connects || server.facts.passes()) && !is_served(after, false)
        }
        (Risk::SecondPrimary(_), Command::Add(MajorityResult::Passes)) => after.has_primary && passing == 2,
        (Risk::PrimaryFails(primary), Command::Check(_)) => after
            .server(primary)
            .is_some_and(|server| server.facts.is_primary && !server.works()),
        (Risk::NoneWorks, Command::Check(_)) => !is_served(after, true),
        _ => false,
    }
}

/// A server without a verdict passes its trial. So that verdicts can be outdated too, a silent server has a passing one.
fn situation_in(world: &World<'_>, addresses: &[Address]) -> Situation {
    let mut servers = Vec::new();
    for (at, mut facts) in world.facts.iter().copied().enumerate() {
        let trial = facts.checked.unwrap_or(MajorityResult::Passes);
        if world.outcomes[at] == Some(CheckOutcome::Dead) {
            facts.checked = Some(MajorityResult::Passes);
        }
        servers.push(server(addresses[at].clone(), facts, trial));
    }
    Situation {
        servers,
        has_primary: world.kind.has_primary(),
        unusable_by_router: BTreeSet::new(),
    }
}

#[test]
fn no_accepted_change_takes_a_working_service_down() {
    let addresses = [0, 1, 2, 3].map(address);
    let mut outcomes = [0; 2];
    for_each_world(|world| {
        // A change needs a majority, and the guard does not tell an untried server from one that routers reach.
        if !world.has_majority || world.facts.iter().any(|server| server.up > 0) {
            return;
        }
        let before = situation_in(world, &addresses);
        let was_served = is_served(&before, true);
        for command in Command::all(before.servers.len()) {
            let after = command.apply(&before, &addresses[3]);
            let risk = risk(&before, &after, matches!(command, Command::Check(_)));
            let is_right = match &risk {
                Some(risk) => is_named_rule(risk, command, &before, &after),
                // A replica that starts shares the readers with the primary. Adding it must be possible.
                None if matches!(command, Command::Add(MajorityResult::BadStatus))
                    && !before.listed().any(Server::works) =>
                {
                    true
                }
                None => !was_served || is_served(&after, true),
            };
            assert!(is_right, "{command:?}: {risk:?}\n{before:?}");
            outcomes[usize::from(risk.is_some())] += 1;
        }
    });
    let least = if is_exhaustive() { 100_000 } else { 1_000 };
    assert!(outcomes.iter().all(|count| *count > least), "{outcomes:?}");
}

/// A letter for each server: the primary (P), passing, with dependent routers (d), a backup, failing, closed (x), or
/// absent (-). With `!` the service has a primary.
fn situation(letters: &str) -> Situation {
    let mut servers = Vec::new();
    for (at, letter) in letters.char_indices() {
        let trial = match letter {
            'P' | 'p' | 'd' | 'b' => MajorityResult::Passes,
            'f' => MajorityResult::BadStatus,
            'x' => MajorityResult::NoResponse,
            _ => continue,
        };
        let facts = ServerFacts {
            is_primary: letter == 'P',
            is_backup: letter == 'b',
            ..ServerFacts::default()
        };
        servers.push(server(address(at), facts, trial));
    }
    let dependent = letters.find('d').map(|needed| UnusableServers {
        down: (0..3).filter(|at| *at != needed).map(address).collect(),
        mute: BTreeSet::new(),
    });
    Situation {
        servers,
        has_primary: letters.ends_with('!'),
        unusable_by_router: dependent.into_iter().collect(),
    }
}

#[test]
fn a_mistake_cannot_take_a_working_service_down() {
    let exchange = Risk::Exchange {
        dropped: address(1),
        added: address(2),
    };
    for (before, after, has_new_check, expected) in [
        ("ppp", "p--", false, None),
        ("px-", "p-x", false, None),
        ("ff-", "ffx", false, None),
        ("ff-", "-f-", false, None),
        ("fx-", "-x-", false, Some(Risk::LastServer(address(0)))),
        ("dp-", "-p-", false, Some(Risk::DependentRouters(address(0)))),
        ("pp-", "p-x", false, Some(exchange)),
        ("ppp", "fff", true, Some(Risk::NoneWorks)),
        ("Pp-!", "Ppp!", false, None),
        ("P--!", "Pb-!", false, None),
        ("-P-!", "pb-!", false, None),
        ("xb-!", "xbp!", false, None),
        ("Pb-!", "Pbp!", false, Some(Risk::SecondPrimary(address(2)))),
        ("pp-", "pb-!", true, None),
        ("Pb-!", "Pp-!", false, Some(Risk::BackupEnds(address(1)))),
        ("xb-!", "x--!", false, Some(Risk::LastServer(address(1)))),
        ("Pf-!", "Pfp!", false, Some(Risk::SecondPrimary(address(2)))),
        ("Pff!", "pff", false, Some(Risk::PrimaryEnds)),
        ("Ppp!", "-pp!", false, Some(Risk::TakesPrimary(address(0)))),
        ("Pff!", "fpp!", true, Some(Risk::PrimaryFails(address(0)))),
        ("Pff!", "Ppp!", true, Some(Risk::SeveralPass(3))),
        ("ppp", "ppp!", false, Some(Risk::SeveralPass(3))),
    ] {
        assert_eq!(
            risk(&situation(before), &situation(after), has_new_check),
            expected,
            "{before} to {after}"
        );
    }
}
