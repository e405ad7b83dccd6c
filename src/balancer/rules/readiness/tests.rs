//! Tables of services, and whether their first server is ready.

use super::Readiness::{Ready, Unready};
use super::ReadinessPolicy::{Replaced, Replacing, Undrain};
use super::Shortfall::{Answer, Check, Connection, Routers, Verdict};
use super::*;

/// The words are a trial and a state.
fn server(words: &str) -> ServerReport {
    let mut server = ServerReport::default();
    for word in words.split_whitespace() {
        match word {
            "passes" => server.trial = Some(MajorityResult::Passes),
            "503" => server.trial = Some(MajorityResult::BadStatus),
            "dead" => server.trial = Some(MajorityResult::NoResponse),
            "replica" => server.is_standby = true,
            "reached" => server.is_reached_by_a_router = true,
            state => server.state = state.parse().unwrap(),
        }
    }
    server
}

/// Semicolons separate the services. Each has its kind of check, and then its servers with commas between them.
fn services(text: &str) -> Vec<ServiceReport> {
    let mut all = Vec::new();
    for service in text.split("; ") {
        let (check, servers) = service.split_once(':').unwrap();
        let mut servers = servers.split(',').map(server);
        all.push(ServiceReport {
            check: match check {
                "http" => CheckKind::Application,
                "tcp" => CheckKind::Port,
                "none" => CheckKind::Unchecked,
                word => panic!("unknown check {word}"),
            },
            server: servers.next().unwrap(),
            others: servers.collect(),
        });
    }
    all
}

#[test]
fn a_server_is_ready_when_its_trial_and_its_state_agree() {
    for (text, expected) in [
        ("http: passes working", Ready),
        ("http: 503 replica standby", Ready),
        ("http: working", Ready),
        ("none: passes unknown", Ready),
        ("http: passes unreachable reached", Ready),
        ("http: dead working", Unready(0, Connection)),
        ("http: 503 working", Unready(0, Check)),
        ("http: passes failing", Unready(0, Verdict)),
        ("tcp: passes unknown", Unready(0, Verdict)),
        ("http: 503 replica failing", Unready(0, Verdict)),
        ("http: passes unreachable", Unready(0, Routers)),
        ("none: passes mute", Unready(0, Answer)),
    ] {
        assert_eq!(readiness(&services(text), Undrain), expected, "{text}");
    }
}

#[test]
fn only_a_check_of_the_application_excuses_a_bad_status() {
    for (text, expected) in [
        ("http: 503 failing; http: passes working", Ready),
        ("http: 503 failing; tcp: passes working", Unready(0, Check)),
        ("http: 503 failing; none: passes working", Unready(0, Check)),
        ("http: 503 failing; http: passes failing", Unready(0, Check)),
        ("http: 503 failing; http: 503 replica standby", Unready(0, Check)),
        ("http: passes working; http: dead failing", Unready(1, Connection)),
        ("http: passes working; http: passes mute", Unready(1, Answer)),
    ] {
        assert_eq!(readiness(&services(text), Undrain), expected, "{text}");
    }
}

#[test]
fn a_new_server_must_work_as_well_as_the_others() {
    for (text, policy, expected) in [
        ("http: 503, passes; http: passes working", Replacing, Unready(0, Check)),
        ("http: 503, passes; http: passes working", Replaced, Ready),
        ("http: 503, passes, 503; http: passes working", Replacing, Ready),
        (
            "http: 503, passes, 503 replica; http: passes working",
            Replacing,
            Unready(0, Check),
        ),
        (
            "http: 503, passes, dead; http: passes working",
            Replacing,
            Unready(0, Check),
        ),
        ("http: dead, dead", Replacing, Ready),
        ("http: dead, dead", Undrain, Unready(0, Connection)),
        ("http: dead, dead working", Replaced, Unready(0, Connection)),
        ("none: dead, dead working", Replaced, Ready),
        ("http: passes failing, dead", Replacing, Unready(0, Verdict)),
    ] {
        assert_eq!(readiness(&services(text), policy), expected, "{text}, {policy:?}");
    }
}
