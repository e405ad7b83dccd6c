//! Derives results and reports from a true state, and passes them through the code that gathers evidence.

use std::sync::LazyLock;

use super::truth::{Check, Router, Server, World};
use crate::overview::usage::Usage;
use crate::overview::{Answers, Overview};
use crate::wire::from_decision;
use pilothouse_balancer_rules::checks::{CheckAggregator, CheckOutcome, CheckResult, Report, Scope};
use pilothouse_balancer_rules::guard::Situation;
use pilothouse_balancer_rules::verdicts::Primary;
use pilothouse_domain::controller_list::{Backend, Catalog};
use pilothouse_domain::fixtures::{id, ids};
use pilothouse_domain::services::definitions::{Definition, Definitions};
use pilothouse_domain::services::{Address, ServiceAddresses, ServiceName, Services};
use pilothouse_proto::admin::AddressTrial;
use pilothouse_proto::relay::{PortProbe, SessionsResponse};
use pilothouse_proto::router::{ForwardedAddress, Forwarding};

pub(super) static ADDRESSES: LazyLock<[Address; 3]> =
    LazyLock::new(|| ["a:1", "b:1", "c:1"].map(|text| text.parse().unwrap()));
pub(super) const ROUTERS: [&str; 2] = ["edge-0", "edge-1"];

fn name() -> ServiceName {
    "db".parse().unwrap()
}

impl World {
    fn definition(&self) -> Definition {
        Definition {
            addresses: ADDRESSES.to_vec(),
            primary: self.check == Check::Primary,
            ..Definition::default()
        }
    }

    fn aggregator(&self) -> CheckAggregator {
        let mut report = Report::default();
        for (at, address) in ADDRESSES.iter().enumerate().filter(|_| self.check != Check::Missing) {
            let outcome = match self.servers[at] {
                _ if self.check == Check::CannotRun => CheckOutcome::CannotRun,
                _ if self.passes(at) => CheckOutcome::Passed,
                server if server.answers_check() => CheckOutcome::Rejected,
                _ => CheckOutcome::Unreachable,
            };
            let own = report.services.entry(name()).or_default();
            own.policy.primary = self.check == Check::Primary;
            own.results.insert(address.clone(), CheckResult::new(outcome, "fails"));
        }
        let saved = Primary {
            term: 1,
            address: ADDRESSES[0].clone(),
        };
        let mut aggregator = CheckAggregator::new(Report {
            primaries: (self.check == Check::Primary)
                .then(|| (name(), saved))
                .into_iter()
                .collect(),
            ..Report::default()
        });
        aggregator.receive(id(1), report, 0);
        aggregator.decide(
            &Scope {
                voters: ids(&[1]),
                services: [(name(), ADDRESSES.to_vec())].into(),
                ..Scope::default()
            },
            0,
        );
        aggregator
    }

    fn report(&self, router: Router) -> Forwarding {
        let mut report = Forwarding {
            copies: 1,
            ..Forwarding::default()
        };
        for at in self.listed() {
            let health = match router {
                Router::Unused => "unknown",
                // A firewall is older than the faults, so the router has met it at every server.
                Router::Reaching(count) if at >= count => "down",
                _ if router == Router::Idle || !self.tried(router).contains(&at) => "up",
                _ if !self.connects(router, at) => "down",
                _ if self.servers[at] == Server::Frozen => "mute",
                _ => "up",
            };
            let verdict = if self.passes(at) { "passing" } else { "failing" };
            report.addresses.push(ForwardedAddress {
                service: name().to_string(),
                address: ADDRESSES[at].to_string(),
                health: health.to_owned(),
                connections: 0,
                verdict: if self.is_checked() { verdict } else { "" }.to_owned(),
            });
        }
        report
    }

    /// Each router has its session with another controller. All ports were open at their first probe, and only those that
    /// the leader doubts are probed again.
    pub(super) fn overview(&self) -> Overview {
        let definitions = Definitions {
            services: [(name(), self.definition())].into(),
            drained: self.drained.iter().map(|at| (ADDRESSES[*at].clone(), 0)).collect(),
        };
        let listed = definitions.listed(&self.definition());
        let backends = listed
            .iter()
            .map(|at| Backend::new(at.clone(), id(1), "one".parse().unwrap()));
        let catalog: Catalog = backends.map(|backend| (name(), backend)).collect();
        let services =
            Services::default().with_addresses(id(1), ServiceAddresses::new([(name(), listed)].into()).unwrap());
        let aggregator = self.aggregator();
        let mut answers = Answers::new();
        for (at, router) in self.routers.into_iter().enumerate() {
            let mut usage = Usage::new(&catalog, &definitions);
            usage.add(ROUTERS[at], Some(&self.report(router)));
            let mut own = usage.into_wire();
            for (name, decision) in aggregator.decisions() {
                own.verdicts
                    .get_or_insert_default()
                    .services
                    .push(from_decision(name, decision, 0));
                own.decided.push(name.to_string());
            }
            for address in ADDRESSES.iter().filter(|_| !self.blocks_probes) {
                own.ports.push(PortProbe {
                    address: address.to_string(),
                    connects: true,
                    age_ms: 1,
                });
            }
            answers.insert(
                id(at as u64 + 1),
                Some(SessionsResponse {
                    applications: Some(own),
                    ..SessionsResponse::default()
                }),
            );
        }
        let doubted = Overview::of_services(&services, &definitions, &answers).doubted();
        for own in answers
            .values_mut()
            .flatten()
            .flat_map(|answer| &mut answer.applications)
        {
            for (probe, server) in own.ports.iter_mut().zip(&self.servers) {
                if doubted.contains(&probe.address) {
                    probe.connects = server.accepts();
                    probe.age_ms = 0;
                }
            }
        }
        Overview::of_services(&services, &definitions, &answers)
    }

    pub(super) fn situation(&self, overview: &Overview) -> Situation {
        let trials = self.servers.iter().enumerate().map(|(at, server)| AddressTrial {
            connects: server.accepts() && !self.blocks_probes,
            passes: self.check == Check::Missing || self.is_checked() && self.passes(at),
            silent: self.is_checked() && !server.answers_check(),
            ..AddressTrial::default()
        });
        overview.situation(&name(), &self.definition(), &Vec::from_iter(trials))
    }
}
