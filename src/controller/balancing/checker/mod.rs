//! Runs this controller's health checks, and decides on each server from the results of all controllers. The rules for
//! that are in `balancer/rules/checks`.
//!
//! A *result* is what one controller has found at one server. A controller's report has its results and the primaries
//! that it names, and goes to the other controllers. The verdicts follow from all reports, and go to the routers.
//!
//! | module | content |
//! |---|---|
//! | `deciding` | the task that follows the list, and decides |
//! | `exchange` | sends the results to the other controllers |
//! | `saved` | the file with the kinds and the primaries |
//! | `trial` | tries a definition before it is stored |
//!
//! Terms: verdict in `guide/concepts.md`; report in `balancer/rules/checks/mod.rs`; definition in
//! `controller/admin/definitions/mod.rs`.

pub(crate) mod deciding;
mod exchange;
pub(crate) mod saved;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::list_publisher::ListPublisher;
use pilothouse_balancer_checks::config::Check;
use pilothouse_balancer_checks::config::stored_checks::effective;
use pilothouse_balancer_checks::running::ports::Ports;
use pilothouse_balancer_checks::wire;
use pilothouse_balancer_rules::checks::CheckAggregator;
use pilothouse_balancer_rules::verdicts::VerdictSet;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::timing::millis;
use pilothouse_ops::blocking;
use pilothouse_proto::relay::{Applications, CheckReport};
use pilothouse_proto::router::{PlainServices, UsedPrimary, Verdicts};
use pilothouse_proto::store;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::verdicts;
use pilothouse_storage::SideFile;

/// Shortest time between two messages with verdicts, for each session. Flapping addresses must leave time for lists.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(30);

pub(crate) type Checks = BTreeMap<ServiceName, Check>;

/// What a controller tells its routers about the services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Announced {
    /// Rises with each change. It is 0 before the first decision.
    number: u64,
    view: VerdictSet,
    /// The services that an operator has defined without a primary.
    plain: Vec<ServiceName>,
}

impl Announced {
    /// Takes back each word that would move a router away from its primary of these services.
    fn withhold(&mut self, disputed: &BTreeSet<ServiceName>) {
        self.plain.retain(|name| !disputed.contains(name));
        for (name, service) in &mut self.view {
            service.is_confirmed &= !disputed.contains(name);
        }
    }
}

/// The state of the health checks that their tasks, the sessions and the requests of peers share.
pub(crate) struct Checker {
    /// The probes of the ports that clients use.
    pub(crate) ports: Ports,
    /// The checks in this controller's configuration file. A check in a stored definition takes precedence.
    pub(crate) configured: watch::Sender<Checks>,
    /// The definitions that the running checks follow.
    pub(super) definitions: Mutex<Arc<Definitions>>,
    /// The origin of this checker's times in milliseconds.
    began: Instant,
    /// The file in which the primaries are saved.
    file: SideFile,
    /// The reports of the controllers, and the decisions that were made from them.
    aggregator: Mutex<CheckAggregator>,
    /// The sequence number of the last report of each controller.
    sequences: Mutex<BTreeMap<ControllerId, u64>>,
    /// Notified when there is something new to decide on.
    news: Arc<Notify>,
    /// This controller's report, for the others. Its sequence number is 0 until the first report.
    report: watch::Sender<CheckReport>,
    /// Whether the others need that report. The tasks that send it pause while this is `false`.
    is_needed: watch::Sender<bool>,
    view: watch::Sender<Announced>,
    /// A description, for operators, of a result of this controller that has differed from the decision for a while, or
    /// of a check that it cannot run; `None` if there is neither.
    dissent: Mutex<Option<String>>,
    /// Why the names of these servers do not resolve.
    unresolved: Mutex<BTreeMap<String, String>>,
}

impl Checker {
    pub(super) fn new(file: SideFile) -> Self {
        let saved = saved::load(&file);
        Self {
            ports: Ports::default(),
            configured: watch::Sender::default(),
            definitions: Mutex::default(),
            began: Instant::now(),
            aggregator: CheckAggregator::new(wire::saved(&saved)).into(),
            file,
            sequences: Mutex::default(),
            news: Arc::default(),
            report: watch::Sender::default(),
            is_needed: watch::Sender::default(),
            view: watch::Sender::default(),
            dissent: Mutex::default(),
            unresolved: Mutex::default(),
        }
    }

    /// The checks in effect.
    pub(super) fn checks(&self) -> Checks {
        let mut checks = self.configured.borrow().clone();
        for (name, definition) in &self.definitions.lock().services {
            let of_file = checks.remove(name);
            checks.extend(effective(name, definition, of_file.as_ref()).map(|check| (name.clone(), check)));
        }
        checks
    }

    /// The services for which this controller names a primary.
    pub(crate) fn with_primary(&self) -> Vec<String> {
        self.aggregator
            .lock()
            .primaries()
            .keys()
            .map(ToString::to_string)
            .collect()
    }

    fn now_ms(&self) -> u64 {
        millis(self.began.elapsed())
    }

    /// The verdicts for routers, with their number; `None` if that number is still `known`.
    pub(crate) fn verdicts_after(&self, known: u64) -> Option<(u64, Verdicts)> {
        let announced = self.view.borrow();
        if announced.number == known {
            return None;
        }
        let verdicts = Verdicts {
            plain: Some(PlainServices {
                names: announced.plain.iter().map(ToString::to_string).collect(),
            }),
            ..verdicts::to_wire(&announced.view, self.now_ms().cast_signed())
        };
        Some((announced.number, verdicts))
    }

    /// The services whose kind is primary. It reads the node's definitions, because a list can be published before the
    /// next decision.
    pub(crate) fn primary_services(&self, node: &Node) -> Vec<String> {
        let definitions = node.read(|state| state.definitions.clone());
        let stored = definitions.services.iter().filter(|(_, stored)| stored.primary);
        let mut names = Vec::from_iter(stored.map(|(name, _)| name.to_string()));
        for (name, service) in &self.view.borrow().view {
            if service.primary && !definitions.services.contains_key(name) {
                names.push(name.to_string());
            }
        }
        names
    }

    /// What a restore needs to know about the kinds of the services.
    pub(crate) fn kinds_for_backup(&self, node: &Node) -> store::Primaries {
        let first_terms = self.remembered().first_terms;
        store::Primaries {
            with_primary: self.primary_services(node),
            first_terms,
            ..store::Primaries::default()
        }
    }

    fn remembered(&self) -> store::Primaries {
        wire::from_remembered(&self.aggregator.lock().report(BTreeMap::new()))
    }

    /// The plain services to which most routers give a primary.
    pub(crate) fn lost_primaries(&self) -> BTreeSet<ServiceName> {
        self.aggregator.lock().lost_primaries().clone()
    }

    /// Takes in the primaries in the hello of a router of this cluster; `None` for a router that follows no primary.
    /// Call it before the router gets any verdict.
    pub(crate) fn receive_from_router(&self, router: &RouterId, used: Option<&[UsedPrimary]>) {
        let mut aggregator = self.aggregator.lock();
        let Some(before) = aggregator.ballots().map(|ballots| ballots.routers().count()) else {
            return;
        };
        aggregator.receive_from_router(router, used.map(wire::ballot), self.now_ms());
        if aggregator
            .ballots()
            .is_some_and(|ballots| ballots.routers().count() == before)
        {
            return;
        }
        let disputed = aggregator.disputed();
        self.view.send_if_modified(|announced| {
            let before = announced.clone();
            announced.withhold(&disputed);
            let has_changed = *announced != before;
            announced.number += u64::from(has_changed);
            has_changed
        });
        self.news.notify_one();
    }

    /// Notes the hello of a router that has no list of this cluster yet.
    pub(crate) fn receive_from_new_router(&self, router: &RouterId) {
        self.aggregator.lock().receive_from_new_router(router, self.now_ms());
    }

    /// Adds to `applications`, a part of this controller's status, what operators and the safety checks of their
    /// changes need to know about the health checks.
    pub(super) fn describe(&self, applications: &mut Applications) {
        for (name, check) in self.checks() {
            applications.checks.insert(name.to_string(), check.hash());
            if !check.primary {
                applications.plain_checks.push(name.to_string());
            }
        }
        for (name, _) in self.configured.borrow().iter().filter(|(_, check)| check.primary) {
            applications.primary_in_file.push(name.to_string());
        }
        applications.ports = self.ports.to_wire();
        applications.unresolved.clone_from(&self.unresolved.lock());
        applications.dissent = self.dissent.lock().clone().unwrap_or_default();
        let verdicts = applications.verdicts.insert(Verdicts::default());
        for (name, decision) in self.aggregator.lock().decisions() {
            verdicts
                .services
                .push(wire::from_decision(name, decision, self.now_ms()));
            applications
                .decided
                .extend(decision.is_confirmed().then(|| name.to_string()));
        }
    }

    /// How often each server has gone from passing to failing, by service and address.
    pub(crate) fn failures(&self) -> Vec<([String; 2], u64)> {
        let mut failures = Vec::new();
        for (name, decision) in self.aggregator.lock().decisions() {
            for (address, judged) in &decision.addresses {
                failures.push(([name.to_string(), address.to_string()], judged.failures));
            }
        }
        failures
    }

    /// Wakes the sessions at each change of the verdicts, so that they send it. Runs until the controller stops.
    pub(crate) async fn announce(self: Arc<Self>, publisher: Arc<ListPublisher>) {
        let mut view = self.view.subscribe();
        view.mark_changed();
        while view.changed().await.is_ok() {
            let sessions = publisher.sessions_in_memory_order();
            sessions.iter().for_each(|session| session.verdicts_changed());
            let pause = PAUSE_PER_SESSION * u32::try_from(sessions.len()).unwrap_or(u32::MAX);
            drop(sessions);
            tokio::time::sleep(pause).await;
        }
    }

    /// Saves each new primary, until the controller stops. This is a task of its own, because decisions must not wait
    /// for the disk. The primaries at the time of this call count as saved, so it must be called before `run_checks`
    /// starts.
    pub(crate) fn save_primaries(self: Arc<Self>) -> impl Future<Output = ()> {
        let mut saved = self.remembered();
        let mut report = self.report.subscribe();
        async move {
            while report.changed().await.is_ok() {
                let named = report.borrow().primaries.clone().unwrap_or_default();
                if named == saved {
                    continue;
                }
                let file = self.file.clone();
                let bytes = named.encode_to_vec();
                match blocking(move || file.save(&bytes)).await {
                    Ok(()) => saved = named,
                    Err(error) => {
                        tracing::warn!(%error, "cannot save the primaries; after a restart, the peers provide them")
                    }
                }
            }
        }
    }
}
