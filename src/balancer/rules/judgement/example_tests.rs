//! Examples for what the states of `tests` lack: several routers, mute servers, backups and fallbacks.

use super::*;

/// The evidence that these words describe. `up`, `down`, `mute` and `untried` each stand for one router.
pub(crate) fn facts<'a>(words: impl Iterator<Item = &'a str>) -> ServerFacts {
    let mut facts = ServerFacts::default();
    for word in words {
        match word {
            "passes" => facts.checked = Some(MajorityResult::Passes),
            "fails" => facts.checked = Some(MajorityResult::BadStatus),
            "dead" => facts.checked = Some(MajorityResult::NoResponse),
            "drained" => facts.drain = Some(Drain::Address),
            "host-drained" => facts.drain = Some(Drain::Host),
            "primary" => facts.is_primary = true,
            "primary-elsewhere" => facts.is_primary_elsewhere = true,
            "fallback" => facts.is_fallback = true,
            "backup" => facts.is_backup = true,
            "failback" => facts.has_failback = true,
            "open" => facts.port = PortResult::Open,
            "closed" => facts.port = PortResult::Closed,
            "up" => facts.up += 1,
            "down" => facts.down += 1,
            "mute" => facts.mute += 1,
            "untried" => facts.untried += 1,
            _ => panic!("unknown word {word}"),
        }
    }
    facts
}

/// Commas separate the servers.
fn judged(servers: &str) -> ServiceHealth {
    let all = Vec::from_iter(servers.split(',').map(|server| facts(server.split_whitespace())));
    judge(&all, all.iter().any(|server| server.is_primary))
}

#[test]
fn cut_off_routers_degrade_a_service_unless_all_routers_suffer() {
    use ServiceFault::*;
    for (servers, problems) in [
        ("passes", &[RoutersCutOff][..]),
        ("passes, dead", &[RoutersCutOff, Faulty(1)]),
        (
            "passes primary, passes, dead",
            &[SeveralPrimaries, RoutersCutOff, Faulty(2)],
        ),
    ] {
        let mut judgement = judged(servers);
        judgement.add_cut_off_routers();
        assert_eq!(judgement.state, ServiceState::Degraded, "{servers}");
        assert_eq!(judgement.problems, problems, "{servers}");
    }
    for servers in ["dead", "fails primary-elsewhere, dead"] {
        let mut judgement = judged(servers);
        judgement.add_cut_off_routers();
        assert_eq!(judgement, judged(servers), "{servers}");
    }
}

#[test]
fn the_port_decides_between_routers_that_disagree() {
    for (words, is_down) in [
        ("closed", false),
        ("down up closed", true),
        ("down up", false),
        ("down mute", false),
        ("down untried", true),
        ("down open", true),
        ("down up open", false),
        ("down mute open", false),
        ("down untried open", false),
    ] {
        assert_eq!(facts(words.split(' ')).is_down_for_all(), is_down, "{words}");
    }
}

#[test]
fn the_state_of_a_server_joins_its_check_and_its_routers() {
    use ServerState::*;
    for (servers, first) in [
        ("untried", Unknown),
        ("up", Working),
        ("passes", Working),
        ("passes mute", Mute),
        ("passes mute up", Working),
        ("passes mute down", Mute),
        ("passes mute down closed", Unreachable),
        ("up up up up up up up up up mute down", Working),
        ("fails mute", Failing),
        ("fails down", Failing),
        ("fails primary-elsewhere", Standby),
        ("fails primary-elsewhere mute", Mute),
        ("fails primary-elsewhere down", Unreachable),
        ("fails, passes primary", Standby),
        ("fails backup, passes primary", Failing),
    ] {
        assert_eq!(judged(servers).servers[0], first, "{servers}");
    }
}

#[test]
fn a_service_has_its_state_and_its_problems_in_order() {
    use ServiceFault::{BackupInUse, Faulty, OnlyPrimary, PrimaryReturning, SeveralPrimaries};
    use ServiceState::*;
    let outage = |blamed, spare| [ServiceFault::Down { blamed, spare }];
    for (servers, state, problems) in [
        ("passes, passes", Working, &[][..]),
        ("passes, dead drained", Working, &[]),
        ("passes mute", Degraded, &[Faulty(0)]),
        ("passes, passes mute host-drained", Working, &[]),
        ("dead, passes drained", Down, &outage(0, Some(1))),
        ("passes primary, passes", Working, &[SeveralPrimaries]),
        ("passes primary, passes drained", Working, &[SeveralPrimaries]),
        ("passes primary, passes backup", Working, &[]),
        ("dead, passes backup primary", Degraded, &[Faulty(0), BackupInUse(1)]),
        ("passes drained, passes backup primary", Working, &[BackupInUse(1)]),
        ("passes, passes backup primary", Working, &[BackupInUse(1)]),
        (
            "passes failback, passes backup primary failback",
            Working,
            &[BackupInUse(1), PrimaryReturning(0)],
        ),
        ("dead drained, dead backup primary", Down, &outage(1, None)),
        ("passes primary, passes, passes backup", Working, &[SeveralPrimaries]),
        ("passes primary, passes drained, passes backup", Working, &[]),
        (
            "fails, fails primary-elsewhere fallback",
            Degraded,
            &[OnlyPrimary(1), Faulty(0)],
        ),
        ("passes, fails primary-elsewhere fallback", Working, &[]),
        ("up, fails primary-elsewhere fallback", Working, &[]),
        (
            "fails, fails primary-elsewhere fallback drained",
            Down,
            &outage(0, None),
        ),
        ("fails, fails primary-elsewhere fallback down", Down, &outage(0, None)),
    ] {
        let judgement = judged(servers);
        assert_eq!(judgement.state, state, "{servers}");
        assert_eq!(judgement.problems, problems, "{servers}");
    }
}
