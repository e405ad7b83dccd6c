//! The addresses of a forwarder, as the list orders and withdraws them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::metrics::ForwardMetrics;
use super::target::Target;
use crate::config::Forward;
use crate::status::AddressStatus;
use pilothouse_domain::controller_list::{Backend, ControllerList};
use pilothouse_domain::ids::Zone;
use pilothouse_domain::services::forwarding::{Standing, in_turn, preference};

/// The listed addresses, and former ones that still have connections.
pub(super) struct Targets {
    entries: Vec<Entry>,
    listen: SocketAddr,
    grace: Duration,
    zone: Option<Zone>,
    metrics: ForwardMetrics,
    /// It starts at random, because each router of a fleet may open only one connection.
    turn: usize,
}

struct Entry {
    target: Arc<Target>,
    backend: Backend,
    standing: Standing,
    /// When it last was in service.
    since: Instant,
}

impl Targets {
    pub(super) const fn new(config: &Forward, zone: Option<Zone>, metrics: ForwardMetrics, turn: usize) -> Self {
        Self {
            entries: Vec::new(),
            listen: config.listen,
            grace: config.grace,
            zone,
            metrics,
            turn,
        }
    }

    /// Follows a new list. Returns the targets that it adds.
    pub(super) fn update(&mut self, backends: &[Backend], list: &ControllerList) -> Vec<Arc<Target>> {
        let known = self.entries.len();
        for backend in backends {
            let mut entries = self.entries.iter_mut();
            match entries.find(|entry| entry.backend.address == backend.address) {
                Some(entry) => entry.backend.clone_from(backend),
                None => self.entries.push(Entry {
                    target: Target::new(&backend.address, self.listen, self.metrics.add(&backend.address)),
                    backend: backend.clone(),
                    standing: Standing::Serving,
                    since: Instant::now(),
                }),
            }
        }
        for entry in &mut self.entries {
            if entry.standing == Standing::Serving {
                entry.since = Instant::now();
            }
            entry.standing = match backends.contains(&entry.backend) {
                true if entry.backend.drained => Standing::Drained,
                true => Standing::Serving,
                false if list.get(entry.backend.controller).is_some() => Standing::Withdrawn,
                false => Standing::Removed,
            };
        }
        self.entries[known..].iter().map(|entry| entry.target.clone()).collect()
    }

    /// The listed addresses in the order in which the next connection tries them, each with whether it is drained.
    pub(super) fn order(&mut self) -> Vec<(Arc<Target>, bool)> {
        self.turn = self.turn.wrapping_add(1);
        let listed = self.entries.iter().filter(|entry| entry.standing.is_listed());
        let keyed = listed.map(|Entry { target, backend, .. }| {
            let key = preference(backend, target.health(), self.zone.as_ref());
            ((target.clone(), backend.drained), key)
        });
        in_turn(keyed, self.turn)
    }

    pub(super) fn listed(&self) -> Vec<Arc<Target>> {
        let listed = self.entries.iter().filter(|entry| entry.standing.is_listed());
        listed.map(|entry| entry.target.clone()).collect()
    }

    /// Forgets former addresses without connections, and returns those whose connections have to end.
    pub(super) fn settle(&mut self) -> Vec<Arc<Target>> {
        self.entries.retain(|entry| {
            // Attempts in progress and connections hold the other references.
            let stays = entry.standing.is_listed() || Arc::strong_count(&entry.target) > 1;
            if !stays {
                self.metrics.remove(&entry.backend.address);
            }
            stays
        });
        let observations = || self.entries.iter().map(|entry| &entry.target.observations);
        if observations().any(|seen| seen.lock().has_answered()) {
            observations().for_each(|seen| seen.lock().expect_answers());
        }
        let serves = |entry: &Entry| entry.standing == Standing::Serving && !entry.target.health().is_faulty();
        let has_alternative = self.entries.iter().any(serves);
        let is_over = |entry: &&Entry| {
            let since = entry.since.elapsed();
            entry.standing.ends_connections(since, self.grace, has_alternative)
        };
        let over = self.entries.iter().filter(is_over);
        over.map(|entry| entry.target.clone()).collect()
    }

    /// It also sets the gauges.
    pub(super) fn status(&self) -> Vec<AddressStatus> {
        let status = |entry: &Entry| {
            let health = entry.target.health();
            entry.target.metrics.up.set((!health.is_faulty()).into());
            AddressStatus {
                address: entry.backend.address.clone(),
                controller: entry.backend.controller,
                zone: entry.backend.zone.clone(),
                standing: entry.standing,
                health,
                connections: entry.target.metrics.open.get().unsigned_abs(),
            }
        };
        self.entries.iter().map(status).collect()
    }
}
