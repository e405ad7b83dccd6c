//! Examples for what the states of `tests` lack: routers that disagree, outdated verdicts, and the words of a refusal.

use super::*;
use crate::checks::tests::address;
use crate::judgement::example_tests::facts;

/// Commas separate the servers, and `-` is an absent one. The first word of a server is its trial, and the others are
/// its [`facts`]. After a final `!`, the service has a primary.
fn situation(text: &str) -> Situation {
    let mut situation = Situation {
        has_primary: text.ends_with('!'),
        ..Situation::default()
    };
    for (at, words) in text.trim_end_matches('!').split(',').enumerate() {
        let mut words = words.split_whitespace();
        let trial = match words.next().unwrap() {
            "passes" => MajorityResult::Passes,
            "fails" => MajorityResult::BadStatus,
            "dead" => MajorityResult::NoResponse,
            "-" => continue,
            word => panic!("unknown trial {word}"),
        };
        situation.servers.push(Server {
            address: address(at),
            facts: facts(words),
            trial,
            connects: trial != MajorityResult::NoResponse,
        });
    }
    situation
}

#[test]
fn a_service_works_anywhere_if_any_evidence_says_so() {
    for (servers, works) in [
        ("-", false),
        ("fails, dead", false),
        ("fails, passes drained", true),
        ("dead passes", true),
        ("passes down", false),
        ("passes down up closed", true),
        ("passes down mute closed", true),
    ] {
        assert_eq!(situation(servers).works_anywhere(), works, "{servers}");
    }
}

#[test]
fn a_server_is_ready_only_if_no_evidence_casts_doubt() {
    use Shortfall::*;
    for (servers, of_first) in [
        ("passes", None),
        ("dead", Some(Connection)),
        ("passes mute", Some(Answer)),
        ("passes down up", None),
        ("passes down up closed", Some(Routers)),
        ("passes down untried open", Some(Routers)),
        ("passes fails", Some(Check)),
        ("passes fails!", None),
        ("fails passes", Some(Check)),
        ("fails, passes", Some(Check)),
        ("fails primary-elsewhere", None),
        ("fails, passes!", None),
        ("fails, fails!", Some(Check)),
        ("fails backup, passes!", Some(Check)),
    ] {
        let situation = situation(servers);
        assert_eq!(situation.shortfall(&situation.servers[0]), of_first, "{servers}");
    }
}

#[test]
fn a_refusal_says_what_the_other_servers_lack() {
    let after = situation("dead drained, dead, fails, passes mute, dead");
    assert_eq!(
        after.explain(&Risk::LastServer(address(0))),
        "h0:1 is the last of its servers that takes clients; h1:1 does not accept connections; \
         h2:1 does not pass its check; h3:1 does not answer the routers"
    );
    for (after, remedy) in [
        ("-, passes backup!", "drain it first, so that the backup takes over"),
        ("-, passes!", "drain it first, so that another server takes over"),
        ("-, fails!", "switch over first"),
        ("passes drained, dead backup!", "switch over first"),
    ] {
        let explained = situation(after).explain(&Risk::TakesPrimary(address(0)));
        assert_eq!(explained, format!("h0:1 is its primary: {remedy}"), "{after}");
    }
}

#[test]
fn a_drain_needs_another_server_for_the_clients() {
    let last = Some(Risk::LastServer(address(0)));
    let primary = Some(Risk::TakesPrimary(address(0)));
    for (servers, expected) in [
        ("passes, passes", &None),
        ("passes, passes mute", &last),
        ("passes, passes fails", &last),
        ("fails, fails", &None),
        ("fails, fails mute", &last),
        ("fails, fails down", &last),
        ("fails down, dead", &None),
        ("fails, passes host-drained", &None),
        ("fails primary-elsewhere, fails", &None),
        ("fails primary-elsewhere fallback, fails", &last),
        ("passes, fails primary-elsewhere fallback, fails", &None),
        ("passes, fails primary-elsewhere", &None),
        ("passes, passes primary, passes down!", &None),
        ("fails primary, fails!", &primary),
        ("dead primary, fails!", &None),
        ("passes primary, passes backup!", &None),
        ("passes primary, passes, passes backup down!", &None),
        ("passes primary, passes down, passes backup!", &primary),
        ("passes primary backup, dead!", &primary),
    ] {
        let before = situation(servers);
        let after = before.draining(Drain::Address, |drained| *drained == address(0));
        assert_eq!(risk(&before, &after, false), *expected, "{servers}");
    }
}

#[test]
fn a_dead_primary_stays_while_writers_would_reach_replicas() {
    for (others, expected) in [
        ("fails!", Some(Risk::TakesPrimary(address(0)))),
        ("dead!", None),
        ("passes!", None),
    ] {
        let before = situation(&format!("dead primary, {others}"));
        let after = situation(&format!("-, {others}"));
        assert_eq!(risk(&before, &after, false), expected, "{others}");
    }
}

#[test]
fn a_backup_may_become_the_only_passing_server() {
    let before = situation("dead, passes primary backup!");
    assert_eq!(risk(&before, &situation("dead, passes primary!"), false), None);
}
