//! Remembers what has lately happened to each server, so that a switchover or a flapping server does not flood the
//! events.
//!
//! `watch` records each overview here, and asks before it reports a failing server.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Overview;
use pilothouse_balancer_rules::judgement::ServerState;
use pilothouse_ops::events::Event;

/// A server flaps if it has recovered this often, with less than `FLAP_INTERVAL` between one recovery and the next.
const RECOVERIES_MIN: u32 = 3;
const FLAP_INTERVAL: Duration = Duration::from_secs(60);
/// How long a former primary may take to restart as a replica before it is reported.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Recent {
    /// By service and address.
    courses: BTreeMap<(String, String), Course>,
    /// When each address last passed as a primary.
    primaries: BTreeMap<String, Instant>,
}

/// The recent history of one server.
#[derive(Default)]
struct Course {
    state: ServerState,
    /// How often it has gone from failing to working. The count starts again after `FLAP_INTERVAL` without a recovery.
    recoveries: u32,
    recovered_at: Option<Instant>,
}

impl Recent {
    /// Notes the current state of each server. The history of a server that is drained or gone is dropped.
    pub(super) fn record(&mut self, overview: &Overview) {
        self.primaries.retain(|_, at| at.elapsed() < DEMOTION_TIMEOUT);
        for address in overview.primaries() {
            self.primaries.insert(address.to_string(), Instant::now());
        }
        let mut before = std::mem::take(&mut self.courses);
        for service in &overview.services {
            for listed in service.addresses.iter().filter(|listed| listed.facts.drain.is_none()) {
                let key = (service.name.to_string(), listed.address.to_string());
                let mut course = before.remove(&key).unwrap_or_default();
                course.record(listed.state);
                self.courses.insert(key, course);
            }
        }
    }

    pub(super) fn flapping(&self) -> impl Iterator<Item = Event> {
        let flapping = self
            .courses
            .iter()
            .filter(|(_, course)| course.recoveries >= RECOVERIES_MIN);
        flapping.map(|((service, address), _)| Event::AddressFlapping {
            service: service.clone(),
            address: address.clone(),
        })
    }

    /// Whether the server fails its check, and was a primary a moment ago.
    pub(super) fn is_being_demoted(&self, service: &str, address: &str) -> bool {
        let fails = self
            .course(service, address)
            .is_some_and(|course| course.state == ServerState::Failing);
        fails && self.primaries.contains_key(address)
    }

    /// Whether the server has recovered within the last `FLAP_INTERVAL`.
    pub(super) fn has_just_recovered(&self, service: &str, address: &str) -> bool {
        self.course(service, address)
            .is_some_and(|course| course.recoveries > 0)
    }

    fn course(&self, service: &str, address: &str) -> Option<&Course> {
        self.courses.get(&(service.to_owned(), address.to_owned()))
    }
}

impl Course {
    fn record(&mut self, state: ServerState) {
        if self.recovered_at.is_some_and(|at| at.elapsed() >= FLAP_INTERVAL) {
            self.recoveries = 0;
        }
        if self.state == ServerState::Failing && state == ServerState::Working {
            self.recoveries += 1;
            self.recovered_at = Some(Instant::now());
        }
        self.state = state;
    }
}
