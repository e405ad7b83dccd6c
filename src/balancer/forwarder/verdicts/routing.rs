//! Works out where clients go from the held list and from what each session has received. Nothing here does I/O.

use std::collections::{BTreeMap, BTreeSet};

use slab::Slab;

use pilothouse_balancer_rules::first_verdict::is_conclusive;
use pilothouse_balancer_rules::following::{Known, ListedService, Primaries, Source, agreeing_view, follow};
use pilothouse_balancer_rules::steering::Mode;
use pilothouse_balancer_rules::verdicts::VerdictSet;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::{Catalog, Digest};
use pilothouse_domain::services::{Address, ServiceName};

/// The services that have a primary, each with its address if the router knows it.
pub type PrimaryAddresses = BTreeMap<ServiceName, Option<Address>>;

/// A list with its primaries. Outputs get both as one value, so that none sees a service without its kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    pub held: HeldList,
    pub primaries: PrimaryAddresses,
}

/// All that decides where clients go.
#[derive(Debug, Clone, Default)]
pub struct Routing {
    /// `None` before the first list.
    pub selection: Option<Selection>,
    /// The merged verdicts of all sessions; `None` without any.
    pub view: Option<VerdictSet>,
    /// The services for which a controller has said where the clients belong.
    pub concluded: BTreeSet<ServiceName>,
    /// The services whose primary a controller has forgotten.
    pub forgotten: BTreeSet<ServiceName>,
}

#[derive(Debug, Default)]
pub(super) struct Inputs {
    pub(super) held: Option<HeldList>,
    /// The services of `held`.
    listed: BTreeMap<ServiceName, ListedService>,
    pub(super) primaries: Primaries,
    pub(super) sessions: Slab<Received>,
    /// The view of an earlier agent, which is used until a session has one.
    pub(super) inherited: Option<VerdictSet>,
    /// The sessions end before a reload or an upgrade, but the forwarders still need their verdicts.
    pub(super) is_frozen: bool,
}

/// What the controller of a session has sent so far. `Source` explains the fields.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) view: Option<VerdictSet>,
    pub(super) plain: BTreeSet<ServiceName>,
    pub(super) standing: ControllerStanding,
    pub(super) is_fresh: bool,
}

/// What a session knows about its controller, beside the verdicts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ControllerStanding {
    /// The list that the controller publishes; `None` if that is unknown.
    pub list: Option<Digest>,
    pub has_leader: bool,
    /// Whether the router refuses that list, or has a newer one.
    pub is_flawed: bool,
}

pub fn addresses_of(primaries: &Primaries) -> PrimaryAddresses {
    let mut addresses = PrimaryAddresses::new();
    for (name, known) in primaries {
        addresses.insert(
            name.clone(),
            known.primary.as_ref().map(|primary| primary.address.clone()),
        );
    }
    addresses
}

/// Whether the controllers know of no primary, or only name others than the one with which the router stays.
fn is_forgotten(name: &ServiceName, known: &Known, sources: &[Source<'_>]) -> bool {
    let named = Vec::from_iter(sources.iter().filter_map(|source| source.current_primary(name)));
    let is_unnamed = known
        .primary
        .as_ref()
        .is_some_and(|used| !named.is_empty() && !named.contains(&&used.address));
    is_unnamed || sources.iter().any(|source| source.has_forgotten(name))
}

impl Selection {
    pub(crate) fn mode(&self, service: &ServiceName) -> Mode {
        self.primaries
            .get(service)
            .cloned()
            .map_or(Mode::Balanced, Mode::Primary)
    }
}

impl Inputs {
    /// The sources of verdicts, each with whether the router has judged its list. Verdicts arrive before that list.
    fn sources(&self) -> Vec<(Source<'_>, bool)> {
        let held = self.held.as_ref().map(|held| held.digest);
        let mut sources = Vec::new();
        for (_, received) in &self.sessions {
            let Some(view) = &received.view else { continue };
            let source = Source {
                view,
                plain: &received.plain,
                has_held_list: held.is_some() && received.standing.list == held,
                has_leader: received.standing.has_leader,
                is_fresh: received.is_fresh,
            };
            sources.push((source, source.has_held_list || received.standing.is_flawed));
        }
        if let Some(view) = &self.inherited {
            let source = Source {
                view,
                plain: const { &BTreeSet::new() },
                has_held_list: true,
                has_leader: false,
                is_fresh: false,
            };
            sources.push((source, true));
        }
        sources
    }

    /// Follows the sources, and returns the result.
    pub(super) fn decide(&mut self) -> Routing {
        if self.sessions.iter().any(|(_, received)| received.view.is_some()) {
            self.inherited = None;
        }
        // Before the first list, the saved primaries must stay.
        let Some(held) = self.held.clone() else {
            return Routing::default();
        };
        let judged = self.sources();
        let sources = Vec::from_iter(judged.iter().map(|(source, _)| *source));
        let primaries = follow(&self.primaries, &self.listed, held.list.version().epoch, &sources);
        let mut routing = Routing {
            selection: Some(Selection {
                held,
                primaries: addresses_of(&primaries),
            }),
            view: agreeing_view(&primaries, &self.listed, &sources),
            ..Routing::default()
        };
        for (name, service) in &self.listed {
            let concludes = |view: &VerdictSet| view.get(name).is_none_or(|view| is_conclusive(view, &service.servers));
            if judged
                .iter()
                .any(|(source, is_judged)| *is_judged && concludes(source.view))
            {
                routing.concluded.insert(name.clone());
            }
            let known = primaries.get(name).filter(|_| !service.is_kept);
            if known.is_some_and(|known| is_forgotten(name, known, &sources)) {
                routing.forgotten.insert(name.clone());
            }
        }
        if primaries != self.primaries {
            self.primaries = primaries;
            self.distrust_lingering_views();
        }
        routing
    }

    fn distrust_lingering_views(&mut self) {
        for (_, received) in &mut self.sessions {
            received.is_fresh = false;
        }
    }

    pub(super) fn hold(&mut self, held: &HeldList, with_primary: &BTreeSet<ServiceName>) {
        self.held = Some(held.clone());
        self.listed.clear();
        for (name, backends) in Catalog::of(&held.list).iter() {
            let service = ListedService {
                servers: backends.iter().map(|backend| backend.address.clone()).collect(),
                is_kept: held.list.kept_services().get(name).is_some(),
            };
            self.listed.insert(name.clone(), service);
        }
        for name in with_primary {
            if !self.primaries.contains_key(name) {
                self.primaries.insert(name.clone(), Known::default());
                self.distrust_lingering_views();
            }
        }
    }
}
