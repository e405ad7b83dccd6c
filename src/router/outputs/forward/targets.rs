//! The addresses of a forwarder, as the list and the verdicts order and withdraw them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::metrics::ForwardMetrics;
use super::target::Target;
use crate::config::Forward;
use crate::reporting::status::AddressStatus;
use crate::verdicts::Verdicts;
use pilothouse_domain::controller_list::{Backend, ControllerList};
use pilothouse_domain::ids::Zone;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::forwarding::{Health, Standing};
use pilothouse_domain::services::steering::{Candidate, Closing, Mode};
use pilothouse_domain::services::verdicts::Verdict;

/// The listed addresses, and former ones that still have connections.
pub(super) struct Targets {
    entries: Vec<Entry>,
    listen: SocketAddr,
    grace: Duration,
    zone: Option<Zone>,
    metrics: ForwardMetrics,
    /// It starts at random, because each router of a fleet may open only one connection.
    turn: usize,
    mode: Mode,
}

struct Entry {
    target: Arc<Target>,
    backend: Backend,
    standing: Standing,
    verdict: Option<Verdict>,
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
            mode: Mode::Balanced,
        }
    }

    /// Follows a new list. Returns the targets whose names have no addresses yet.
    pub(super) fn update(&mut self, backends: &[Backend], list: &ControllerList) -> Vec<Arc<Target>> {
        let mut added = Vec::new();
        for backend in backends {
            let entry = self.entry_for(backend);
            entry.backend.clone_from(backend);
            added.extend(Some(entry.target.clone()).filter(|target| target.known().is_empty()));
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
        // The listed addresses come first, in their order.
        let place = |entry: &Entry| backends.iter().position(|backend| *backend == entry.backend);
        self.entries.sort_by_key(|entry| place(entry).unwrap_or(usize::MAX));
        added
    }

    fn entry_for(&mut self, backend: &Backend) -> &mut Entry {
        let known = self
            .entries
            .iter()
            .position(|entry| entry.backend.address == backend.address);
        let place = known.unwrap_or(self.entries.len());
        if known.is_none() {
            self.entries.push(Entry {
                target: Target::new(&backend.address, self.listen, self.metrics.add(&backend.address)),
                backend: backend.clone(),
                standing: Standing::Serving,
                verdict: None,
                since: Instant::now(),
            });
        }
        &mut self.entries[place]
    }

    /// The target of an inherited connection. The next list tells whether it is still in service.
    pub(super) fn target_for(&mut self, backend: &Backend) -> Arc<Target> {
        self.entry_for(backend).target.clone()
    }

    pub(super) fn backend_of(&self, target: &Arc<Target>) -> Option<&Backend> {
        let entry = self.entries.iter().find(|entry| Arc::ptr_eq(&entry.target, target));
        entry.map(|entry| &entry.backend)
    }

    fn candidates(&self) -> Vec<Candidate<'_>> {
        let listed = self.entries.iter().filter(|entry| entry.standing.is_listed());
        let candidates = listed.map(|entry| Candidate {
            backend: &entry.backend,
            health: entry.target.health(),
            verdict: entry.verdict,
        });
        candidates.collect()
    }

    /// Follows the verdicts. Returns whether new clients should wait for a primary.
    pub(super) fn judge(&mut self, service: &ServiceName, verdicts: &Verdicts) -> bool {
        let listed: Vec<_> = self.candidates().iter().map(|one| &one.backend.address).collect();
        // Before the first list, a saved primary must stay.
        if listed.is_empty() {
            return false;
        }
        let (view, mode) = verdicts.of(service, &listed);
        if mode != self.mode
            && let Mode::Primary(Some(address)) = &mode
        {
            tracing::info!(%service, %address, "following a primary");
        }
        self.mode = mode;
        for entry in &mut self.entries {
            let before = std::mem::replace(&mut entry.verdict, view.verdict(&entry.backend.address));
            if entry.verdict != before
                && entry.verdict == Some(Verdict::Passing)
                && entry.target.health() == Health::Down
            {
                tokio::spawn(entry.target.clone().probe());
            }
        }
        self.mode.awaits_successor(&self.candidates())
    }

    /// The addresses in the order in which the next connection tries them, each with its round.
    pub(super) fn order(&mut self) -> Vec<(Arc<Target>, usize)> {
        self.turn = self.turn.wrapping_add(1);
        let order = self
            .mode
            .order(&self.candidates(), self.zone.as_ref(), self.turn)
            .into_iter();
        order
            .map(|(place, round)| (self.entries[place].target.clone(), round))
            .collect()
    }

    /// What the verdicts say about the connections, and the targets that its places refer to.
    pub(super) fn closing(&self) -> (Closing, Vec<Arc<Target>>) {
        let all = self.entries.iter().map(|entry| entry.target.clone());
        let mut closing = self.mode.closing(&self.candidates());
        if let Closing::AtOnce(places) = &mut closing {
            // A former primary may have left the list.
            places.extend(self.listed().len()..self.entries.len());
        }
        (closing, all.collect())
    }

    /// Whether another address is the primary.
    pub(super) fn is_bypassed(&self, target: &Target) -> bool {
        matches!(&self.mode, Mode::Primary(Some(primary)) if *primary != target.address)
    }

    pub(super) fn has_passing_primary(&self) -> bool {
        let passes = |entry: &Entry| self.is_primary(entry) && entry.verdict == Some(Verdict::Passing);
        self.entries.iter().any(passes)
    }

    fn is_primary(&self, entry: &Entry) -> bool {
        matches!(&self.mode, Mode::Primary(Some(primary)) if *primary == entry.backend.address)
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
        let works = |entry: &Entry| !entry.target.health().is_faulty() && entry.verdict != Some(Verdict::Failing);
        let serves = |entry: &Entry| entry.standing == Standing::Serving && works(entry);
        let has_alternative = self.entries.iter().any(serves);
        let is_over = |entry: &&Entry| {
            let since = entry.since.elapsed();
            entry.standing.ends_connections(since, self.grace, has_alternative) && !self.is_primary(entry)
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
                verdict: entry.verdict,
                primary: self.is_primary(entry),
            }
        };
        self.entries.iter().map(status).collect()
    }
}
