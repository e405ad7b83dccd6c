//! Decides which services have a primary for a router, and which server that is. The router remembers both, and a
//! controller changes them only if it cannot be behind, or if it sees that primary fail (promise P14).

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::verdicts::{Primary, ServiceView, Verdict, VerdictSet, merged};
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::services::{Address, ServiceName};

/// The services that have a primary.
pub type Primaries = BTreeMap<ServiceName, Known>;

/// What a router remembers about a service with a primary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Known {
    /// The last primary that it knows.
    pub primary: Option<Primary>,
    /// The last epoch in which the cluster did not call the service plain; `None` if that is the epoch of the list. A
    /// snapshot from before the service got its primary calls it plain, although no operator has ended that primary.
    pub epoch: Option<Epoch>,
}

/// A service in the router's list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListedService {
    pub servers: Vec<Address>,
    /// Whether the list itself lacks the service, and the router only keeps its last servers.
    pub is_kept: bool,
}

/// What one controller has sent, and how far the router can rely on it.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    pub view: &'a VerdictSet,
    /// The services that an operator has defined without a primary.
    pub plain: &'a BTreeSet<ServiceName>,
    /// Whether the controller publishes the router's list. If it does not, it may be behind or restored.
    pub has_held_list: bool,
    pub has_leader: bool,
    /// Whether a message has arrived since the router's primaries last changed. The view of a lost controller lingers
    /// until its session times out.
    pub is_fresh: bool,
}

impl Source<'_> {
    /// Whether the controller knows all that the router knows.
    const fn is_current(&self) -> bool {
        self.has_held_list && self.has_leader && self.is_fresh
    }

    fn has_primary(&self, name: &ServiceName) -> bool {
        self.view.get(name).is_some_and(|view| view.primary)
    }

    /// Whether the controller should know that a service has a primary, but does not.
    pub fn has_forgotten(&self, name: &ServiceName) -> bool {
        self.has_held_list && self.has_leader && !self.has_primary(name)
    }

    /// The primary that the controller names, if it should know all that the router knows.
    pub fn current_primary(&self, name: &ServiceName) -> Option<&Address> {
        let named = self.view.get(name)?.named.as_ref()?;
        self.is_current().then_some(&named.address)
    }
}

/// Returns the router's next primaries. `listed` and `epoch` describe its list. A service that it lacks is forgotten.
pub fn follow(
    before: &Primaries,
    listed: &BTreeMap<ServiceName, ListedService>,
    epoch: Epoch,
    sources: &[Source<'_>],
) -> Primaries {
    let mut next = Primaries::new();
    for (name, service) in listed {
        let Some(mut known) = with_kind(name, before.get(name), service, epoch, sources) else {
            continue;
        };
        let last = known.primary.filter(|last| service.servers.contains(&last.address));
        let offered = offered_primary(name, last.as_ref(), &service.servers, sources);
        known.primary = offered.or(last);
        next.insert(name.clone(), known);
    }
    next
}

/// Returns `None` if the service is plain.
fn with_kind(
    name: &ServiceName,
    before: Option<&Known>,
    service: &ListedService,
    epoch: Epoch,
    sources: &[Source<'_>],
) -> Option<Known> {
    let mut informed = sources.iter().filter(|source| source.has_held_list);
    if informed.any(|source| source.has_primary(name)) {
        return Some(Known {
            epoch: Some(epoch),
            ..before.cloned().unwrap_or_default()
        });
    }
    let mut known = before?.clone();
    let known_epoch = known.epoch.get_or_insert(epoch);
    for source in sources.iter().filter(|source| source.is_current() && !service.is_kept) {
        if !source.plain.contains(name) {
            *known_epoch = epoch;
        } else if *known_epoch == epoch {
            return None;
        }
    }
    Some(known)
}

/// The primary that the best source names, if it replaces the `known` one.
fn offered_primary(
    name: &ServiceName,
    known: Option<&Primary>,
    servers: &[Address],
    sources: &[Source<'_>],
) -> Option<Primary> {
    let offers = sources.iter().filter_map(|source| {
        let view = source.view.get(name).filter(|view| view.primary)?;
        let named = view.named.clone().or_else(|| first_passing(view, known, servers))?;
        Some((source, view, named))
    });
    let (source, view, named) =
        offers.max_by_key(|(source, view, named)| (source.has_held_list, named.clone(), view.is_confirmed))?;
    // The name of a new server can arrive before the list that has it.
    if !servers.contains(&named.address) {
        return None;
    }
    let Some(known) = known else {
        return source.has_held_list.then_some(named);
    };
    let is_later = source.has_held_list && named.term > known.term;
    // The term 0 marks a provisional choice, as a restored cluster makes until it has heard from its routers.
    let is_final = named.term > 0 || known.term == 0 || view.named.is_none();
    let overrules = source.is_current() && view.is_confirmed && is_final;
    let passes = view.verdict(&named.address) == Some(Verdict::Passing);
    let is_switchover = source.is_fresh && view.lost.contains(&known.address) && passes;
    (is_later || overrules || is_switchover).then_some(named)
}

/// Controllers of version 0.7 name no primary, and let several servers pass.
fn first_passing(view: &ServiceView, known: Option<&Primary>, servers: &[Address]) -> Option<Primary> {
    let mut candidates = known.map(|known| &known.address).into_iter().chain(servers);
    let passing = candidates.find(|server| view.verdict(server) == Some(Verdict::Passing))?;
    Some(Primary {
        term: known.map_or(0, |known| known.term),
        address: passing.clone(),
    })
}

/// Merges the verdicts that agree with the router's `primaries`. An outdated controller would otherwise make a working
/// primary seem to fail. Returns `None` without a source.
pub fn agreeing_view(
    primaries: &Primaries,
    listed: &BTreeMap<ServiceName, ListedService>,
    sources: &[Source<'_>],
) -> Option<VerdictSet> {
    let mut views = Vec::new();
    for source in sources {
        let mut view = source.view.clone();
        view.retain(|name, service| {
            let servers = listed.get(name).map_or(&[][..], |listed| &listed.servers);
            match (primaries.get(name), &service.named) {
                (None, _) => !service.primary,
                (Some(_), None) => service.primary,
                // Clients wait for a successor that the list does not have yet.
                (Some(_), Some(named)) if !servers.contains(&named.address) => source.has_held_list,
                (Some(known), Some(named)) => known.primary.as_ref().is_some_and(|used| used.address == named.address),
            }
        });
        views.push(view);
    }
    merged(views.iter())
}
