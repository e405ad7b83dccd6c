//! Keeps a monitor for each checked address and a reporter for each member, and publishes the decisions.
//!
//! A *monitor* is the task that checks one server, and a *reporter* is the task that exchanges this controller's report
//! of its results with one other member. The *scope* says which servers are checked, and which controllers have a vote.
//! The decisions reach the routers as a `VerdictSet`: the verdict on each server, and the primary of each service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{Announced, Checker, Checks};
use crate::list_publisher::ListPublisher;
use pilothouse_balancer_checks::running::attempt::Attempts;
use pilothouse_balancer_checks::running::monitor::Monitor;
use pilothouse_balancer_checks::running::names::UnresolvedNames;
use pilothouse_balancer_checks::running::ports::ProbeTasks;
use pilothouse_balancer_checks::wire;
use pilothouse_balancer_rules::checks::{
    Ballots, CheckAggregator, CheckOutcome, REPORT_LASTS_MS, Report, Scope, ServiceKind,
};
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_balancer_rules::verdicts::VerdictSet;
use pilothouse_domain::controller_list::{Catalog, ControllerList, Epoch};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Role;
use pilothouse_domain::retry::spread;
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_ops::events::{Event, Events};
use pilothouse_raft::Node;

/// Time between two decisions without news. Such decisions let old reports and waits expire, and notice new
/// definitions.
const DECISION_INTERVAL: Duration = Duration::from_millis(500);
/// Shortest time between two decisions, so that many reports share one.
const DECISION_PAUSE: Duration = Duration::from_millis(10);

type Key = (ServiceName, Address);
/// Whether the controller has caught up with its cluster since its start.
type HasCaughtUp = Box<dyn Fn() -> bool + Send>;

struct Deciding {
    checker: Arc<Checker>,
    node: Node,
    has_caught_up: HasCaughtUp,
    events: Events,
    scope: Scope,
    checks: Checks,
    monitors: BTreeMap<Key, Monitor>,
    probes: ProbeTasks,
    reporters: BTreeMap<ControllerId, AbortOnDropHandle<()>>,
    /// The report that the reporters were last given.
    reported: Option<Report>,
    /// The sequence number of that report. It starts at a random number, so that the other members can tell a restart
    /// from an overtaken report.
    sequence: u64,
    /// Since when this controller's result for a server has differed from the decision, or its check could not run, by
    /// `Checker::now_ms`.
    dissenting_since_ms: BTreeMap<Key, u64>,
}

/// Runs the checks and decides on their results, until the controller stops.
pub(crate) async fn run_checks(
    checker: Arc<Checker>,
    publisher: Arc<ListPublisher>,
    node: Node,
    has_caught_up: HasCaughtUp,
    events: Events,
) {
    let mut lists = publisher.published();
    let mut checks = checker.configured.subscribe();
    let mut deciding = Deciding {
        checker: checker.clone(),
        sequence: u64::from(node.random()) << 31,
        node,
        has_caught_up,
        events,
        scope: Scope::default(),
        checks: Checks::new(),
        monitors: BTreeMap::new(),
        probes: ProbeTasks::new(),
        reporters: BTreeMap::new(),
        reported: None,
        dissenting_since_ms: BTreeMap::new(),
    };
    loop {
        let list = lists.borrow_and_update().clone();
        let definitions = deciding.node.read(|state| state.definitions.clone());
        deciding.scope = list
            .map(|list| scope_of(&list.held().list, &definitions))
            .unwrap_or_default();
        // `checks` reads these definitions, and combines them with the configured checks.
        *checker.definitions.lock() = definitions.clone();
        deciding.checks = checker.checks();
        deciding.start_tasks();
        // A new list, a new configuration or new definitions end this loop, so that the tasks are started anew.
        while deciding
            .node
            .read(|state| Arc::ptr_eq(&state.definitions, &definitions))
        {
            deciding.decide();
            sleep(DECISION_PAUSE).await;
            // The senders outlive this task.
            tokio::select! {
                _ = lists.changed() => break,
                _ = checks.changed() => break,
                () = checker.news.notified() => {}
                () = sleep(DECISION_INTERVAL) => {}
            }
        }
    }
}

/// Whether this controller would know of a change that the cluster has just committed.
fn follows_the_log(node: &Node) -> bool {
    let election_timeout = Duration::from_millis(node.settings().election_max_ms);
    let has_leader = node
        .status()
        .leader_contact_age()
        .is_some_and(|age| age <= election_timeout);
    let disk = node.sync_times();
    has_leader && node.lost_file().is_none() && !disk.is_hung() && !disk.disk_full
}

/// Works out which servers are checked, and whose results count. Stored addresses are checked even while the list lacks
/// them, which is before they enter it and while they are drained.
fn scope_of(list: &ControllerList, definitions: &Definitions) -> Scope {
    let mut scope = Scope {
        retired: list.services().retired().clone(),
        is_restored: list.version().epoch > Epoch::FIRST,
        ..Scope::default()
    };
    for controller in list.controllers() {
        let group = if controller.role == Role::Voter {
            &mut scope.voters
        } else {
            &mut scope.learners
        };
        group.insert(controller.id);
    }
    for (name, backends) in Catalog::of(list).iter() {
        let drained = backends.iter().filter(|backend| backend.drained);
        scope.drained.extend(drained.map(|backend| backend.address.clone()));
        scope.services.insert(
            name.clone(),
            backends.iter().map(|backend| backend.address.clone()).collect(),
        );
    }
    for (name, definition) in definitions
        .services
        .iter()
        .filter(|(name, _)| !list.services().retired().contains(name))
    {
        let addresses = scope.services.entry(name.clone()).or_default();
        // The stored addresses come first, in their stored order, because that is the order of preference for a
        // primary.
        addresses.retain(|listed| !definition.addresses.contains(listed));
        addresses.splice(..0, definition.addresses.iter().cloned());
        scope.backups.insert(name.clone(), definition.backups.clone());
        let kind = if definition.primary {
            ServiceKind::Primary
        } else {
            ServiceKind::Plain
        };
        scope.defined.insert(name.clone(), kind);
        if definition.failback {
            scope.with_failback.insert(name.clone());
        }
        if definition.check.is_some() {
            scope.with_stored_check.insert(name.clone());
        }
    }
    scope.drained.extend(definitions.drained.keys().cloned());
    scope
}

impl Deciding {
    /// Starts the monitors, probes and reporters that the scope needs, and ends all others.
    fn start_tasks(&mut self) {
        let mut before = std::mem::take(&mut self.monitors);
        for (name, check) in &self.checks {
            for address in self.scope.services.get(name).into_iter().flatten() {
                let key = (name.clone(), address.clone());
                let kept = before.remove(&key).filter(|monitor| monitor.check() == check);
                let monitor = kept.unwrap_or_else(|| {
                    let attempts = Attempts::new(name.clone(), check.clone());
                    let phase = spread(check.interval, self.node.random());
                    Monitor::start(attempts, address.clone(), phase, self.checker.news.clone())
                });
                self.monitors.insert(key, monitor);
            }
        }
        let servers = self.scope.services.values().flatten().collect();
        self.checker
            .ports
            .set_servers(&servers, &mut self.probes, || self.node.random());
        let mut others = &self.scope.voters | &self.scope.learners;
        others.retain(|id| Some(*id) != self.node.me().id);
        self.checker.sequences.lock().retain(|id, _| others.contains(id));
        self.reporters.retain(|id, _| others.contains(id));
        for id in others {
            // This future does nothing unless it is spawned, so a member that has a reporter keeps it.
            let reporting = self.checker.clone().report_to(self.node.clone(), id);
            self.reporters
                .entry(id)
                .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(reporting)));
        }
    }

    /// Adds this controller's results to those of the others, decides, and publishes its report and the verdicts.
    fn decide(&mut self) {
        // The scope has no voters until a list is published.
        let Some(own_id) = self.node.me().id.filter(|_| !self.scope.voters.is_empty()) else {
            return;
        };
        self.scope.may_be_outdated = !(self.has_caught_up)() || !follows_the_log(&self.node);
        let mut own_report = self.own_results();
        // A server whose name has left DNS may still pass at its last IP address. `fail_denied` can fail it in the
        // report.
        let names = UnresolvedNames::of(&self.scope);
        names.fail_denied(&mut own_report, &self.scope);
        *self.checker.unresolved.lock() = names.lasting(&self.scope);
        let checker = self.checker.clone();
        let mut aggregator = checker.aggregator.lock();
        let now_ms = checker.now_ms();
        // This controller's own report counts as a vote for the primaries that it has named so far.
        own_report = aggregator.report(own_report.services);
        aggregator.receive(own_id, own_report.clone(), now_ms);
        self.scope.absent_routers = aggregator.ballots().map_or(0, |ballots| self.absent_routers(ballots));
        aggregator.decide(&self.scope, now_ms);
        own_report = aggregator.report(own_report.services);
        *checker.dissent.lock() = self.track_dissent(&own_report, &aggregator, now_ms);
        // A voter sends its report if any service is checked. A learner sends its report only while no voter with a
        // recent report has the check of such a service. The poll of the routers needs reports even without checks.
        let mut checked = own_report.services.keys().chain(aggregator.decisions().keys());
        let is_needed = !aggregator.disputed().is_empty()
            || checked.any(|name| {
                self.scope.voters.contains(&own_id) || aggregator.needs_learners(name, &self.scope, now_ms)
            });
        if self.reported.as_ref() != Some(&own_report) {
            self.sequence += 1;
            checker
                .report
                .send_replace(wire::from_report(&own_report, self.sequence));
            self.reported = Some(own_report);
        }
        checker
            .is_needed
            .send_if_modified(|before| std::mem::replace(before, is_needed) != is_needed);
        self.announce(&aggregator);
    }

    fn absent_routers(&self, ballots: &Ballots) -> usize {
        self.node.read(|state| {
            let present = ballots.routers().filter(|router| state.routers.contains(router));
            state.routers.len() - present.count()
        })
    }

    /// Wakes the sessions if the routers' view has changed. The first view is published even if it is empty.
    fn announce(&self, aggregator: &CheckAggregator) {
        let Some(view) = aggregator.view() else { return };
        let before = self.checker.view.borrow().clone();
        // A service may have got a primary while this controller was off.
        let plain = aggregator
            .services_of(ServiceKind::Plain)
            .filter(|_| (self.has_caught_up)());
        let mut next = Announced {
            number: before.number,
            view,
            plain: plain.cloned().collect(),
        };
        next.withhold(&aggregator.disputed());
        if before.number == 0 || next != before {
            self.log_changes(&before.view, &next.view, aggregator);
            next.number += 1;
            self.checker.view.send_replace(next);
        }
    }

    fn own_results(&self) -> Report {
        let mut own_report = Report::default();
        for (name, check) in &self.checks {
            own_report.services.entry(name.clone()).or_default().policy = check.policy();
        }
        for ((name, address), monitor) in &self.monitors {
            if let Some((service, result)) = own_report.services.get_mut(name).zip(monitor.result()) {
                service.results.insert(address.clone(), result);
            }
        }
        own_report
    }

    /// Describes the first result of this controller that has differed from the decision for longer than a change takes
    /// to reach the other controllers. A check that cannot run counts too. Each call updates `dissenting_since_ms`.
    fn track_dissent(&mut self, own: &Report, aggregator: &CheckAggregator, now_ms: u64) -> Option<String> {
        let before = std::mem::take(&mut self.dissenting_since_ms);
        let mut first = None;
        for (name, service) in &own.services {
            let tolerated_ms = REPORT_LASTS_MS + 2 * u64::from(service.policy.interval_ms);
            for (address, result) in &service.results {
                let judged = aggregator
                    .decisions()
                    .get(name)
                    .and_then(|decision| decision.addresses.get(address));
                let majority_passes = judged.map(|judged| judged.checked == MajorityResult::Passes);
                let difference = match (result.outcome, majority_passes) {
                    (CheckOutcome::CannotRun, _) => format!("it cannot run the check of {name}: {}", result.reason),
                    (CheckOutcome::Passed, Some(false)) => {
                        format!("server {address} of {name} passes from this controller, but fails from most others")
                    }
                    (CheckOutcome::Passed, _) | (_, None | Some(false)) => continue,
                    (_, Some(true)) => format!(
                        "server {address} of {name} fails from this controller, but passes from others: {}",
                        result.reason
                    ),
                };
                let key = (name.clone(), address.clone());
                let since_ms = before.get(&key).copied().unwrap_or(now_ms);
                self.dissenting_since_ms.insert(key, since_ms);
                if now_ms >= since_ms + tolerated_ms {
                    first.get_or_insert(difference);
                }
            }
        }
        first
    }

    /// Logs each changed verdict, and raises an event for each service whose primary has moved to another server.
    fn log_changes(&self, before: &VerdictSet, view: &VerdictSet, aggregator: &CheckAggregator) {
        for (service, now) in view {
            let before = before.get(service).cloned().unwrap_or_default();
            for (address, (status, _)) in &now.verdicts {
                if before.status(address) != Some(*status) {
                    let verdict: &str = status.into();
                    let reason = &aggregator.decisions()[service].addresses[address].reason;
                    tracing::info!(%service, %address, %verdict, reason, "a check has a new verdict");
                }
            }
            if let (Some(old), Some(new)) = (before.named, &now.named)
                && old.address != new.address
            {
                self.events.raise(Event::PrimaryChanged {
                    service: service.to_string(),
                    address: new.address.to_string(),
                    before: old.address.to_string(),
                    term: new.term,
                });
            }
        }
    }
}
