//! Puts the judgement of a service into words, so that events and all views say the same. Nothing here does I/O.
//!
//! The judgement is `Service::health`: whether a new client would be served, and the problems, with the gravest first.
//! The numbers in a `ServiceFault` are indexes into `Service::addresses`. A mute server accepts connections but sends
//! nothing.

use super::service::{ListedServer, Service};
use pilothouse_balancer_rules::judgement::{MajorityResult, PortResult, ServerState, ServiceFault};
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_domain::text::{counted, shell_word, time_span};
use pilothouse_ops::events::{Event, Phase};
use pilothouse_proto::admin::{AddressStatus, ServiceStatus};
use pilothouse_proto::router::{Fact, ReportedEvent};
use pilothouse_rpc::convert::verdicts;

impl Service {
    pub(super) fn events(&self) -> impl Iterator<Item = Event> {
        self.health.problems.iter().map(|problem| self.event(*problem))
    }

    /// Its problems as conditions that begin now.
    pub fn conditions(&self, now_ms: u64) -> impl Iterator<Item = ReportedEvent> {
        self.health.problems.iter().map(move |problem| {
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

    pub fn to_wire(&self, now_ms: u64) -> ServiceStatus {
        let gravest = self.health.problems.first();
        ServiceStatus {
            name: self.name.to_string(),
            checked: self.checked,
            checked_by: self.checked_by.iter().map(|id| id.get()).collect(),
            primary: self.primary,
            state: <&str>::from(self.health.state).to_owned(),
            addresses: self.addresses.iter().map(|listed| listed.to_wire(now_ms)).collect(),
            summary: format!("{} {}{}", self.name, self.summary(), self.unconfirmed_suffix()),
            hint: gravest.map(|problem| self.hint(*problem)).unwrap_or_default(),
            unconfirmed: self.is_unconfirmed,
            cut_off: self.cut_off.clone(),
        }
    }

    fn event(&self, problem: ServiceFault) -> Event {
        let service = self.name.to_string();
        match problem {
            ServiceFault::Down { blamed, spare } => Event::ServiceDown {
                service,
                reason: self.outage(blamed, spare) + self.unconfirmed_suffix(),
            },
            ServiceFault::CheckLost => Event::CheckLost { service },
            ServiceFault::SeveralPrimaries => Event::SeveralPrimaries {
                service,
                addresses: self.passing(),
            },
            ServiceFault::OnlyPrimary(index) => Event::NoReplica {
                service,
                address: self.addresses[index].address.to_string(),
            },
            ServiceFault::BackupInUse(index) => Event::BackupInUse {
                service,
                address: self.addresses[index].address.to_string(),
            },
            ServiceFault::PrimaryReturning(index) => Event::PrimaryReturning {
                service,
                address: self.addresses[index].address.to_string(),
            },
            ServiceFault::RoutersCutOff => Event::RoutersCutOff {
                service,
                routers: self.cut_off_routers(),
            },
            ServiceFault::Faulty(index) => Event::AddressFailing {
                service,
                address: self.addresses[index].address.to_string(),
                reason: self.addresses[index].fault() + self.unconfirmed_suffix(),
            },
        }
    }

    fn hint(&self, problem: ServiceFault) -> String {
        match problem {
            ServiceFault::Down { spare: Some(index), .. } => {
                format!(
                    "run `pilothouse cluster services undrain {}`",
                    shell_word(&self.addresses[index].address)
                )
            }
            ServiceFault::PrimaryReturning(index) => format!(
                "no action needed if that server has the backup's writes; otherwise run `pilothouse cluster services \
                 drain {}` now",
                shell_word(&self.addresses[index].address)
            ),
            ServiceFault::BackupInUse(index) if self.awaits_operator() => format!(
                "once the regular server has the backup's writes, move the clients with `pilothouse cluster services drain \
                 {backup} && pilothouse cluster services undrain {backup}`",
                backup = shell_word(&self.addresses[index].address)
            ),
            ServiceFault::BackupInUse(index) if self.addresses[index].facts.has_failback => {
                "the clients return by themselves once a regular server that is not drained has passed for 30 s"
                    .to_owned()
            }
            ServiceFault::CheckLost => self.event(problem).hint().replace("NAME", self.name.as_str()),
            _ => self.event(problem).hint().to_owned(),
        }
    }

    /// Whether a regular server could take the clients from the backup, but will not do so by itself.
    fn awaits_operator(&self) -> bool {
        let mut all = self.addresses.iter().map(|listed| listed.facts);
        all.any(|facts| facts.can_relieve_backup() && !facts.has_failback)
    }

    /// One line on the service, which follows its name: its gravest problem or its headline, and what else is wrong or
    /// drained.
    fn summary(&self) -> String {
        let mut parts = match self.health.problems.first().copied() {
            Some(ServiceFault::Down { blamed, spare }) => return format!("has {}", self.outage(blamed, spare)),
            Some(ServiceFault::CheckLost) => match self.addresses.iter().find(|listed| listed.facts.is_primary) {
                Some(last) => vec![format!(
                    "has lost its health check: its last primary is {}",
                    last.address
                )],
                None => {
                    vec!["has lost its health check: a router that knows no primary refuses its clients".to_owned()]
                }
            },
            Some(ServiceFault::SeveralPrimaries) => vec![format!("has several primaries: {}", self.passing())],
            Some(ServiceFault::OnlyPrimary(index)) => {
                vec![format!(
                    "has no working replica: its clients reach the primary {}",
                    self.addresses[index].address
                )]
            }
            _ => [vec![self.headline()], self.faults()].concat(),
        };
        let drained = self.addresses.iter().filter(|listed| listed.facts.drain.is_some());
        parts.extend(name_or_count(drained, "is drained", "are drained"));
        parts.join("; ")
    }

    /// Says whether the service works, and on which servers.
    fn headline(&self) -> String {
        let serving = counted(self.health.serving, "server");
        let in_use: Vec<_> = self.addresses.iter().filter(|listed| self.is_in_use(listed)).collect();
        let works = in_use.iter().any(|listed| listed.facts.takes_clients());
        if !works && in_use.iter().any(|listed| listed.state == ServerState::Mute) {
            "does not answer".to_owned()
        } else if !works && self.checked {
            "is unknown: its health check has no result yet".to_owned()
        } else if !works {
            "is unchecked, and no client has reached it".to_owned()
        } else if self.primary {
            let role = if in_use[0].facts.is_backup { "the backup " } else { "" };
            format!("works: its primary is {role}{}", in_use[0].address)
        } else if !in_use.iter().any(|listed| listed.facts.passes()) {
            format!("is unchecked: routers last reached {serving}")
        } else if self.health.serving == 0 {
            // Some server passes, but `serving` does not count those that are drained.
            "works only on a drained host".to_owned()
        } else {
            format!("works on {serving}")
        }
    }

    /// Whether the headline takes the server into account. With a primary, that is the named primary if it passes, or
    /// any passing server while none is named. Otherwise it is each server whose own address is not drained.
    fn is_in_use(&self, listed: &ListedServer) -> bool {
        if self.primary {
            let is_named = self.addresses.iter().any(|other| other.facts.is_primary);
            listed.facts.passes() && (listed.facts.is_primary || !is_named)
        } else {
            listed.drained_since_ms.is_none()
        }
    }

    /// The phrases about the faulty servers that are not drained. A server that only some routers cannot reach counts
    /// as working in the headline, so it is not called broken here.
    fn faults(&self) -> Vec<String> {
        let mut broken = Vec::new();
        let mut mute = Vec::new();
        let mut unreached = Vec::new();
        for listed in self.addresses.iter().filter(|listed| listed.facts.drain.is_none()) {
            match listed.state {
                ServerState::Mute => mute.push(listed),
                ServerState::Unreachable if !listed.facts.is_down_for_all() => unreached.push(listed),
                ServerState::Unreachable | ServerState::Failing => broken.push(listed),
                _ => {}
            }
        }
        let mut parts = Vec::from_iter(name_or_count(broken, "does not work", "do not work"));
        parts.extend(name_or_count(mute, "is mute", "are mute"));
        if self.cut_off.is_some() {
            parts.push(format!("{} cannot use it", self.cut_off_routers()));
        } else {
            parts.extend(name_or_count(
                unreached,
                "is out of reach for some routers",
                "are out of reach for some routers",
            ));
        }
        parts
    }

    fn cut_off_routers(&self) -> String {
        let group = self.cut_off.clone().unwrap_or_default();
        let names = group.examples.join(", ");
        match group.count.saturating_sub(group.examples.len() as u64) {
            0 if group.count == 1 => format!("the router {names}"),
            0 => format!("the routers {names}"),
            more => format!("the routers {names} and {more} more"),
        }
    }

    /// Says what the service lacks, and why the `blamed` server does not work. `spare` is a drained server that could
    /// help.
    fn outage(&self, blamed: usize, spare: Option<usize>) -> String {
        let blamed = &self.addresses[blamed];
        let missing = match blamed.state {
            _ if !self.primary => "working server",
            ServerState::Unreachable => "reachable primary",
            _ => "primary",
        };
        let spare = spare.map(|index| format!("; {} is drained", self.addresses[index].address));
        format!(
            "no {missing}: {}: {}{}",
            blamed.address,
            blamed.fault(),
            spare.unwrap_or_default()
        )
    }

    /// The addresses that pass the check, except backups, with commas between them.
    fn passing(&self) -> String {
        let passing = self
            .addresses
            .iter()
            .filter(|listed| listed.facts.passes() && !listed.facts.is_backup);
        Vec::from_iter(passing.map(|listed| listed.address.to_string())).join(", ")
    }

    /// The suffix for a statement whose verdicts do not rest on a majority of the voters; otherwise empty.
    const fn unconfirmed_suffix(&self) -> &'static str {
        if self.is_unconfirmed { " (unconfirmed)" } else { "" }
    }
}

/// Names one server, or counts several.
fn name_or_count<'a>(
    servers: impl IntoIterator<Item = &'a ListedServer>,
    singular: &str,
    plural: &str,
) -> Option<String> {
    match &Vec::from_iter(servers)[..] {
        [] => None,
        [only] => Some(format!("{} {singular}", only.address)),
        several => Some(format!("{} servers {plural}", several.len())),
    }
}

impl ListedServer {
    /// Why the address does not work.
    fn fault(&self) -> String {
        let facts = self.facts;
        let routers = counted(self.routers, "router");
        let failure = format!("{} for {}", self.reason, time_span(self.verdict_age_ms));
        match self.state {
            ServerState::Unreachable if facts.port == PortResult::Closed => {
                format!("the controllers and {} of {routers} cannot connect", facts.down)
            }
            ServerState::Unreachable => format!("it is down for {} of {routers}", facts.down),
            ServerState::Mute => format!(
                "it is mute: it accepts connections, but does not answer {} of {routers}",
                facts.mute
            ),
            _ if facts.checked == Some(MajorityResult::NoResponse) && self.is_still_open && facts.up > 0 => {
                format!("{failure}; its own port is open, and routers still connect")
            }
            _ => failure,
        }
    }

    fn to_wire(&self, now_ms: u64) -> AddressStatus {
        let facts = self.facts;
        AddressStatus {
            address: self.address.to_string(),
            controllers: self.members.iter().map(|id| id.get()).collect(),
            drained: facts.drain.is_some(),
            state: <&str>::from(self.state).to_owned(),
            verdict: verdicts::name(
                facts
                    .checked
                    .map(|checked| Verdict::of(checked == MajorityResult::Passes)),
            ),
            verdict_age_ms: self.verdict_age_ms,
            reason: self.reason.clone(),
            drained_for_ms: self.drained_since_ms.map(|since_ms| now_ms.saturating_sub(since_ms)),
            primary: facts.is_primary,
            backup: facts.is_backup,
            routers: self.routers,
            routers_up: facts.up + facts.mute,
            routers_mute: facts.mute,
            routers_down: facts.down,
            routers_dependent: self.dependent,
            connections: self.connections,
        }
    }
}
