//! Puts the judgement of a service into words, once for events and all views. Pure.

use super::overview::{Listed, Service};
use pilothouse_domain::services::judgement::{Checked, Problem, ServerState, ServiceState};
use pilothouse_domain::services::verdicts::Verdict;
use pilothouse_domain::text::{counted, time_span};
use pilothouse_ops::events::{Event, Phase};
use pilothouse_proto::admin::{AddressStatus, ServiceStatus};
use pilothouse_proto::router::{Fact, ReportedEvent};
use pilothouse_rpc::convert::verdicts;

impl Service {
    pub(super) fn events(&self) -> impl Iterator<Item = Event> {
        self.judgement.problems.iter().map(|problem| self.event(*problem))
    }

    /// Its problems as conditions that begin now.
    pub(crate) fn conditions(&self, now_ms: u64) -> impl Iterator<Item = ReportedEvent> {
        self.judgement.problems.iter().map(move |problem| {
            let event = self.event(*problem);
            let facts = event.facts().into_iter();
            ReportedEvent {
                number: 0,
                at_ms: now_ms,
                phase: Phase::Started.as_str().to_owned(),
                severity: event.severity().as_str().to_owned(),
                code: event.kind().as_str().to_owned(),
                subject: event.subject().to_string(),
                message: event.to_string(),
                hint: self.hint(*problem),
                facts: facts
                    .map(|(name, value)| Fact {
                        name: name.to_owned(),
                        value,
                    })
                    .collect(),
            }
        })
    }

    pub(crate) fn to_wire(&self, now_ms: u64) -> ServiceStatus {
        let gravest = self.judgement.problems.first();
        ServiceStatus {
            name: self.name.to_string(),
            checked: self.checked,
            checked_by: self.checked_by.iter().map(|id| id.get()).collect(),
            primary: self.primary,
            state: <&str>::from(self.judgement.state).to_owned(),
            addresses: self.addresses.iter().map(|listed| listed.to_wire(now_ms)).collect(),
            summary: format!("{} {}{}", self.name, self.summary(), self.doubt()),
            hint: gravest.map(|problem| self.hint(*problem)).unwrap_or_default(),
            unconfirmed: self.is_unconfirmed,
        }
    }

    fn event(&self, problem: Problem) -> Event {
        let service = self.name.to_string();
        match problem {
            Problem::Down { blamed, spare } => Event::ServiceDown {
                service,
                reason: self.outage(blamed, spare) + self.doubt(),
            },
            Problem::SeveralPrimaries => Event::SeveralPrimaries {
                service,
                addresses: self.passing(),
            },
            Problem::OnlyPrimary(at) => Event::NoReplica {
                service,
                address: self.addresses[at].address.to_string(),
            },
            Problem::Faulty(at) => Event::AddressFailing {
                service,
                address: self.addresses[at].address.to_string(),
                reason: self.addresses[at].fault() + self.doubt(),
            },
        }
    }

    fn hint(&self, problem: Problem) -> String {
        match problem {
            Problem::Down { spare: Some(at), .. } => {
                format!(
                    "run `pilothouse cluster services undrain {}`",
                    self.addresses[at].address
                )
            }
            _ => self.event(problem).hint().to_owned(),
        }
    }

    fn summary(&self) -> String {
        let works = match self.judgement.state {
            ServiceState::Unknown if self.checked => "is unknown: it has no verdict yet".to_owned(),
            ServiceState::Unknown => "is unknown: it has no check, and no client has reached it".to_owned(),
            _ if self.primary => format!("works: its primary is {}", self.passing()),
            _ if self.judgement.serving == 0 => "works only on a drained host".to_owned(),
            _ => format!("works on {}", counted(self.judgement.serving, "server")),
        };
        match self.judgement.problems.first().copied() {
            None => works,
            Some(Problem::Down { blamed, spare }) => format!("has {}", self.outage(blamed, spare)),
            Some(Problem::SeveralPrimaries) => format!("has several primaries: {}", self.passing()),
            Some(Problem::OnlyPrimary(at)) => {
                format!(
                    "has no working replica: its clients reach the primary {}",
                    self.addresses[at].address
                )
            }
            Some(Problem::Faulty(at)) => match self.judgement.problems.len() {
                1 => format!("{works}; {} does not work", self.addresses[at].address),
                faulty => format!("{works}; {faulty} servers do not work"),
            },
        }
    }

    fn outage(&self, blamed: usize, spare: Option<usize>) -> String {
        let blamed = &self.addresses[blamed];
        let missing = match blamed.state {
            _ if !self.primary => "working address",
            ServerState::Unreachable => "reachable primary",
            _ => "primary",
        };
        let spare = spare.map(|at| format!("; {} is drained", self.addresses[at].address));
        format!(
            "no {missing}: {}: {}{}",
            blamed.address,
            blamed.fault(),
            spare.unwrap_or_default()
        )
    }

    fn passing(&self) -> String {
        let passing = self.addresses.iter().filter(|listed| listed.evidence.passes());
        Vec::from_iter(passing.map(|listed| listed.address.to_string())).join(", ")
    }

    const fn doubt(&self) -> &'static str {
        if self.is_unconfirmed { " (unconfirmed)" } else { "" }
    }
}

impl Listed {
    /// Why the address does not work.
    fn fault(&self) -> String {
        match self.state {
            ServerState::Unreachable => format!(
                "it is down for {} of {}",
                self.evidence.down,
                counted(self.routers, "router")
            ),
            _ => format!("{} for {}", self.reason, time_span(self.verdict_age_ms)),
        }
    }

    fn to_wire(&self, now_ms: u64) -> AddressStatus {
        let evidence = self.evidence;
        AddressStatus {
            address: self.address.to_string(),
            controllers: self.members.iter().map(|id| id.get()).collect(),
            drained: evidence.drain.is_some(),
            state: <&str>::from(self.state).to_owned(),
            verdict: verdicts::name(evidence.checked.map(|checked| Verdict::of(checked == Checked::Passes))),
            verdict_age_ms: self.verdict_age_ms,
            reason: self.reason.clone(),
            drained_for_ms: self.drained_since_ms.map(|since_ms| now_ms.saturating_sub(since_ms)),
            primary: evidence.is_primary,
            routers: self.routers,
            routers_up: evidence.up,
            routers_down: evidence.down,
            routers_dependent: self.dependent,
            connections: self.connections,
        }
    }
}
