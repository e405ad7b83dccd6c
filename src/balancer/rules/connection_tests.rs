//! Everything that a server can do with a connection, and what follows from it. Change the table before you change a
//! rule. It runs the rules of the forwarder, the judgement and the guard of drains together.

use std::collections::BTreeSet;
use std::time::Duration;

use super::checks::tests::address;
use super::forwarding::{Attempt, Health, Observations, Opening, Traffic};
use super::guard::{Server, Situation, risk};
use super::judgement::{Drain, MajorityResult, ServerFacts, judge};
use super::steering::{Candidate, Mode};
use super::verdicts::Verdict;
use pilothouse_domain::controller_list::Backend;
use pilothouse_domain::fixtures::member;

/// Two servers pass a TCP check. The first server does something `once` among good connections, once while the service
/// is `idle`, or `always`; or `all` servers always do it.
///
/// A cell lists what happens at any time: new clients `avoid` the first server, the cluster raises an `alarm`, and it
/// refuses to drain the other server, in order to `keep` it.
///
/// A cancel request in PostgreSQL is "close after the request" once. A stopped application behind a published container
/// port is that row or "close at once" always. A long poll looks like a hang until it ends.
const TABLE: &str = "
    the server does this          | once | idle  | always           | all
    answer                        | -    | -     | -                | -
    close after the request       | -    | avoid | avoid alarm keep | alarm keep
    close at once                 | -    | avoid | avoid alarm keep | alarm keep
    reset after the request       | -    | avoid | avoid alarm keep | alarm keep
    reset at once                 | -    | avoid | avoid alarm keep | alarm keep
    hang                          | -    | avoid | avoid alarm keep | alarm keep
    hang until the client leaves  | -    | avoid | avoid alarm keep | alarm keep
    hold a long poll              | -    | avoid | avoid alarm keep | alarm keep
    speak first                   | -    | -     | -                | -
    hang before it speaks first   | -    | -     | -                | -
    close an unused connection    | -    | -     | -                | -
    never answer by design        | -    | -     | -                | -
";

const CLIENTS_PER_SECOND: usize = 6;
const FAULT_S: usize = 5;
const END_S: usize = 25;

fn opening(behavior: &str) -> Opening {
    match behavior {
        "close at once" | "reset at once" => Opening::ServerEnded {
            after: Duration::from_millis(5),
        },
        "close an unused connection" => Opening::ServerEnded {
            after: Duration::from_secs(2),
        },
        "speak first" => Opening::ServerSent,
        "hang before it speaks first" => Opening::ClientEnded,
        _ => Opening::ClientSent,
    }
}

fn answer_delay_s(behavior: &str) -> Option<usize> {
    match behavior {
        "answer" | "speak first" => Some(0),
        "hold a long poll" => Some(10),
        _ => None,
    }
}

#[derive(Default)]
struct WatchedServer {
    observations: Observations,
    traffic: Traffic,
    answers_s: BTreeSet<usize>,
}

impl WatchedServer {
    fn serve(&mut self, behavior: &str, second: usize) {
        self.observations.attempted(Attempt::Connected);
        self.traffic.awaiting += u32::from(opening(behavior).awaits_answer());
        self.answers_s
            .extend(answer_delay_s(behavior).map(|delay_s| second + delay_s));
        self.answer_if_due(second);
    }

    fn answer_if_due(&mut self, second: usize) {
        if self.answers_s.remove(&second) {
            self.traffic = Traffic {
                has_received: true,
                awaiting: 0,
            };
        }
    }

    fn facts(&self) -> ServerFacts {
        let health = self.observations.reported_health();
        ServerFacts {
            checked: Some(MajorityResult::Passes),
            up: (health == Health::Up).into(),
            mute: (health == Health::Mute).into(),
            ..ServerFacts::default()
        }
    }
}

fn choose(servers: &[WatchedServer; 2], turn: usize) -> usize {
    let host = member(1);
    let backend = Backend::new(address(0), host.id, host.name);
    let candidates = servers.each_ref().map(|server| Candidate {
        backend: &backend,
        health: server.observations.steering_health(false),
        verdict: Some(Verdict::Passing),
        affinity: 0,
    });
    Mode::Balanced.order(&candidates, None, turn)[0].0
}

fn may_drain_second(facts: [ServerFacts; 2]) -> bool {
    let mut before = Situation::default();
    for (index, facts) in facts.into_iter().enumerate() {
        before.servers.push(Server {
            address: address(index),
            facts,
            trial: MajorityResult::Passes,
            connects: true,
        });
    }
    let after = before.draining(Drain::Address, |server| *server == address(1));
    risk(&before, &after, false).is_none()
}

fn consequences(behavior: &str, extent: &str) -> BTreeSet<&'static str> {
    let usual = if behavior == "never answer by design" {
        behavior
    } else {
        "answer"
    };
    let mut servers: [WatchedServer; 2] = Default::default();
    let mut found = BTreeSet::new();
    for second in 0..END_S {
        for turn in 0..CLIENTS_PER_SECOND {
            let chosen = choose(&servers, turn);
            let is_affected = match extent {
                "all" => second >= FAULT_S,
                "always" => second >= FAULT_S && chosen == 0,
                _ => second == FAULT_S && turn == 0,
            };
            if is_affected {
                servers[chosen].serve(behavior, second);
            } else if extent != "idle" || second < FAULT_S {
                servers[chosen].serve(usual, second);
            }
        }
        for server in &mut servers {
            server.answer_if_due(second);
            server.observations.observed(std::mem::take(&mut server.traffic));
        }
        let facts = servers.each_ref().map(WatchedServer::facts);
        if choose(&servers, 0) != 0 {
            found.insert("avoid");
        }
        if !judge(&facts, false).problems.is_empty() {
            found.insert("alarm");
        }
        if !may_drain_second(facts) {
            found.insert("keep");
        }
    }
    found
}

#[test]
fn each_behavior_of_a_server_has_the_consequences_in_the_table() {
    let mut rows = TABLE
        .trim()
        .lines()
        .map(|row| Vec::from_iter(row.split('|').map(str::trim)));
    let heads = rows.next().unwrap();
    for row in rows {
        for (extent, cell) in heads.iter().zip(&row).skip(1) {
            let expected = BTreeSet::from_iter(cell.split(' ').filter(|word| *word != "-"));
            assert_eq!(consequences(row[0], extent), expected, "{}, {extent}", row[0]);
        }
    }
}
