//! The targets of a forwarder: in which order new connections try them, and when their open connections have to end.
//!
//! The list says which servers there are. Verdicts come from the controllers, and `Health` is what this router's own
//! connections show. The *mode* says whether all servers get connections, or only a primary.
//!
//! Terms: verdict in `guide/concepts.md`; target in `balancer/forwarder/target.rs`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::affinity;
use super::config::Forward;
use super::metrics::ForwardMetrics;
use super::reports::AddressStatus;
use super::target::Target;
use crate::verdicts::Routing;
use pilothouse_balancer_rules::forwarding::Standing;
use pilothouse_balancer_rules::silence::Alternative;
use pilothouse_balancer_rules::steering::{Candidate, Mode, ResetReason, ServerFailure};
use pilothouse_balancer_rules::verdicts::{RoutingVerdict, ServiceView, Verdict};
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::{Backend, Catalog};
use pilothouse_domain::ids::{RouterId, Zone};
use pilothouse_domain::services::{Address, ServiceName};

/// Most former addresses whose counters of resets are kept. A removal resets connections, and a scrape must still see
/// that.
const FORMER_COUNTERS_MAX: usize = 16;

/// The listed addresses, and former ones that still have connections.
pub(super) struct Targets {
    /// After each `update`, the listed addresses come first.
    entries: Vec<Entry>,
    listen: SocketAddr,
    /// How long open connections may go on after their server is drained, withdrawn or failing.
    grace: Duration,
    /// The router's own zone, whose servers it prefers.
    zone: Option<Zone>,
    metrics: ForwardMetrics,
    /// The position in the round robin. It starts at random, because each router of a fleet may open only one connection.
    turn: usize,
    /// The router's id, by which a sticky forwarder chooses one server for all its clients; `None` with round robin.
    sticky_as: Option<RouterId>,
    pub(super) mode: Mode,
    /// Whether the controllers have said where the clients belong. Until then, the mode is the saved one, which may be
    /// outdated.
    pub(super) has_had_verdict: bool,
    /// The list that the entries are from.
    held: Option<HeldList>,
    /// The origin of the times that each entry's `failure` gets.
    began: Instant,
    /// Addresses that have no entry any more, but still have their counters of resets. The oldest is first.
    former: VecDeque<Address>,
}

struct Entry {
    target: Arc<Target>,
    /// The server as the list has last described it.
    backend: Backend,
    /// Whether the list still has the server, and whether it is drained.
    standing: Standing,
    /// The verdict, with the kind of failure; `None` if the router has no verdict on this server.
    status: Option<RoutingVerdict>,
    failure: ServerFailure,
    /// The server's place in the order of a sticky forwarder, where the least comes first; 0 with round robin.
    affinity: u64,
    /// When the address left service, which starts its grace. It has no meaning while the address is in service.
    since: Instant,
}

impl Entry {
    fn verdict(&self) -> Option<Verdict> {
        self.status.map(RoutingVerdict::verdict)
    }
}

impl Targets {
    pub(super) fn new(
        config: &Forward,
        router: &RouterId,
        zone: Option<Zone>,
        metrics: ForwardMetrics,
        turn: usize,
    ) -> Self {
        Self {
            entries: Vec::new(),
            listen: config.listen,
            grace: config.grace,
            zone,
            metrics,
            turn,
            sticky_as: config.is_sticky.then(|| router.clone()),
            mode: Mode::Balanced,
            has_had_verdict: false,
            held: None,
            began: Instant::now(),
            former: VecDeque::new(),
        }
    }

    /// Follows the list, the primary and the verdicts in one step, so that no client finds a server before it finds the
    /// service's mode. Returns the new list's targets whose names have no addresses yet.
    pub(super) fn follow(&mut self, service: &ServiceName, routing: &Routing) -> Vec<Arc<Target>> {
        let Some(selection) = &routing.selection else {
            return Vec::new();
        };
        let mut added = Vec::new();
        if self.held.as_ref() != Some(&selection.held) {
            added = self.update(service, &selection.held);
        }
        let mode = selection.mode(service);
        if mode != self.mode
            && let Mode::Primary(Some(address)) = &mode
        {
            tracing::info!(%service, %address, "following a primary");
        }
        self.mode = mode;
        self.has_had_verdict |= routing.concluded.contains(service);
        self.judge(routing.view.as_ref().and_then(|view| view.get(service)));
        added
    }

    fn update(&mut self, service: &ServiceName, held: &HeldList) -> Vec<Arc<Target>> {
        let list = &held.list;
        let catalog = Catalog::of(list);
        let backends = catalog.get(service).unwrap_or_default();
        self.held = Some(held.clone());
        let mut added = Vec::new();
        for backend in backends {
            let entry = self.entry_for(backend);
            entry.backend.clone_from(backend);
            if entry.target.known().is_empty() {
                added.push(entry.target.clone());
            }
        }
        for entry in &mut self.entries {
            if entry.standing == Standing::Serving {
                entry.since = Instant::now();
            }
            let is_listed = backends.contains(&entry.backend);
            entry.standing = if is_listed && entry.backend.drained {
                Standing::Drained
            } else if is_listed {
                Standing::Serving
            } else if list.get(entry.backend.controller).is_some() {
                Standing::Withdrawn
            } else {
                Standing::Removed
            };
        }
        // The listed addresses come first, in their order.
        let index = |entry: &Entry| backends.iter().position(|backend| *backend == entry.backend);
        self.entries.sort_by_key(|entry| index(entry).unwrap_or(usize::MAX));
        added
    }

    /// Returns the entry of this server's address, and adds one if there is none.
    fn entry_for(&mut self, backend: &Backend) -> &mut Entry {
        let known = self
            .entries
            .iter()
            .position(|entry| entry.backend.address == backend.address);
        let index = known.unwrap_or(self.entries.len());
        if known.is_none() {
            self.former.retain(|former| *former != backend.address);
            self.entries.push(Entry {
                target: Target::new(&backend.address, self.listen, self.metrics.add(&backend.address)),
                backend: backend.clone(),
                standing: Standing::Serving,
                status: None,
                failure: ServerFailure::default(),
                affinity: self
                    .sticky_as
                    .as_ref()
                    .map_or(0, |router| affinity::of(router, &backend.address)),
                since: Instant::now(),
            });
        }
        &mut self.entries[index]
    }

    /// The target of an inherited connection. The next list tells whether it is still in service.
    pub(super) fn target_for(&mut self, backend: &Backend) -> Arc<Target> {
        self.held = None;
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
            affinity: entry.affinity,
            health: entry
                .target
                .observations
                .lock()
                .steering_health(self.sticky_as.is_some()),
            verdict: entry.verdict(),
        });
        candidates.collect()
    }

    /// Updates each entry from the current verdicts.
    fn judge(&mut self, view: Option<&ServiceView>) {
        for entry in &mut self.entries {
            let before = std::mem::replace(
                &mut entry.status,
                view.and_then(|view| view.status(&entry.backend.address)),
            );
            if entry.status == before {
                continue;
            }
            entry.target.doubt_name();
            if entry.status == Some(RoutingVerdict::Passing) {
                entry.target.recovered();
            }
        }
        let any_passes = !self.passing().is_empty();
        for entry in &mut self.entries {
            entry.failure.follow(entry.status, any_passes, self.began.elapsed());
        }
    }

    /// Whether new clients should wait for a primary.
    pub(super) fn awaits_successor(&self) -> bool {
        self.mode.awaits_successor(&self.candidates())
    }

    /// Returns the addresses in the order in which the next connection tries them, and advances the round robin. Each
    /// address has the number of its round: the attempts of one round overlap, and the next round begins once they have
    /// failed.
    pub(super) fn order(&mut self, service: &ServiceName) -> Vec<(Arc<Target>, usize)> {
        self.turn = self.turn.wrapping_add(1);
        let candidates = self.candidates();
        let order = self.mode.order(&candidates, self.zone.as_ref(), self.turn);
        match order.first() {
            Some(&(first, _)) => tracing::debug!(
                %service,
                server = %candidates[first].backend.address,
                reason = self.mode.explain(&candidates, self.zone.as_ref(), first),
                "chose a server"
            ),
            None if self.mode == Mode::Balanced => {
                tracing::debug!(%service, reason = "the list has no such service", "cannot choose a server");
            }
            None => tracing::debug!(%service, reason = "no primary is known", "cannot choose a server"),
        }
        // An index into `candidates` is an index into `entries` too, because the listed entries come first.
        order
            .into_iter()
            .map(|(index, round)| (self.entries[index].target.clone(), round))
            .collect()
    }

    pub(super) fn passing(&self) -> Vec<Arc<Target>> {
        let passing = self
            .entries
            .iter()
            .filter(|entry| entry.standing.is_listed() && entry.status == Some(RoutingVerdict::Passing));
        passing.map(|entry| entry.target.clone()).collect()
    }

    /// The targets whose open connections have to end now.
    pub(super) fn ending(&self) -> Vec<(Arc<Target>, ResetReason)> {
        let used = self.entries.iter().filter(|entry| entry.target.connections() > 0);
        used.filter_map(|entry| Some((entry.target.clone(), self.reset_reason(entry)?)))
            .collect()
    }

    /// Which other servers count as an alternative to a target whose host seems to be dead; `None` if the router must
    /// keep the target's connections, as it does for a primary. `is_patient` says that the operator has raised
    /// `lost_after_s` above its default.
    pub(super) fn alternative_to(&self, target: &Arc<Target>, is_patient: bool) -> Option<Alternative> {
        let entry = self
            .entries
            .iter()
            .find(|entry| Arc::ptr_eq(&entry.target, target) && !self.is_primary(entry))?;
        Alternative::needed(entry.verdict() == Some(Verdict::Failing), is_patient, target.silence())
    }

    /// Why the connections to an address have to end now, if they have to.
    fn reset_reason(&self, entry: &Entry) -> Option<ResetReason> {
        let has_alternative = self.entries.iter().any(|other| {
            other.standing == Standing::Serving
                && !other.target.health().is_faulty()
                && other.verdict() != Some(Verdict::Failing)
        });
        if self.is_primary(entry) {
            return None;
        }
        if self.has_passing_primary() {
            return Some(ResetReason::NotPrimary);
        }
        if entry
            .standing
            .ends_connections(entry.since.elapsed(), self.grace, has_alternative)
        {
            let is_drained = entry.standing == Standing::Drained;
            return Some(if is_drained {
                ResetReason::Drained
            } else {
                ResetReason::Removed
            });
        }
        entry
            .failure
            .reset_reason(entry.status?, entry.target.silence(), self.grace, self.began.elapsed())
    }

    pub(super) fn log_resets(&self) {
        self.entries.iter().for_each(|entry| entry.target.metrics.resets.log());
    }

    /// Whether the service has a primary, and this target is not it.
    pub(super) fn is_bypassed(&self, target: &Target) -> bool {
        matches!(&self.mode, Mode::Primary(primary) if primary.as_ref() != Some(&target.address))
    }

    pub(super) fn has_passing_primary(&self) -> bool {
        self.passing_primary().is_some()
    }

    pub(super) fn passing_primary(&self) -> Option<Arc<Target>> {
        let primary = self.entries.iter().find(|entry| self.is_primary(entry))?;
        (primary.verdict() == Some(Verdict::Passing)).then(|| primary.target.clone())
    }

    fn is_primary(&self, entry: &Entry) -> bool {
        matches!(&self.mode, Mode::Primary(Some(primary)) if *primary == entry.backend.address)
    }

    pub(super) fn listed(&self) -> Vec<Arc<Target>> {
        let listed = self.entries.iter().filter(|entry| entry.standing.is_listed());
        listed.map(|entry| entry.target.clone()).collect()
    }

    /// Forgets former addresses that have no connections left. And once any server has sent bytes to a client, it
    /// expects answers from all servers, so that a silent one can count as mute.
    pub(super) fn settle(&mut self) {
        self.entries.retain(|entry| {
            // Attempts in progress and connections hold the other references.
            let stays = entry.standing.is_listed() || Arc::strong_count(&entry.target) > 1;
            if !stays {
                self.metrics.remove(&entry.backend.address);
                self.former.push_back(entry.backend.address.clone());
            }
            stays
        });
        for oldest in self
            .former
            .drain(..self.former.len().saturating_sub(FORMER_COUNTERS_MAX))
        {
            self.metrics.remove_resets(&oldest);
        }
        let observations = || self.entries.iter().map(|entry| &entry.target.observations);
        if observations().any(|seen| seen.lock().has_answered()) {
            observations().for_each(|seen| seen.lock().expect_answers());
        }
    }

    /// Returns the status of each address, and sets its gauge.
    pub(super) fn status(&self) -> Vec<AddressStatus> {
        let status = |entry: &Entry| {
            let health = entry.target.observations.lock().reported_health();
            entry.target.metrics.up.set((!health.is_faulty()).into());
            AddressStatus {
                address: entry.backend.address.clone(),
                controller: entry.backend.controller,
                zone: entry.backend.zone.clone(),
                standing: entry.standing,
                health,
                connections: entry.target.connections(),
                verdict: entry.verdict(),
                primary: self.is_primary(entry),
                resolution: entry.target.resolution().filter(|_| health.is_faulty()),
            }
        };
        self.entries.iter().map(status).collect()
    }
}
