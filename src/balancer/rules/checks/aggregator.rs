//! Collects the health check reports of all controllers, and makes this controller's decision on each service.
//!
//! Each controller runs the checks, and sends its results to the others as a `Report`. A report is *recent* for
//! `REPORT_LASTS_MS`. A controller *has a vote* on a server if it has the service's check and can run it. The votes of
//! learners count only if no voter with a recent report has that check.
//!
//! All times are milliseconds since the aggregator was created.

use std::collections::{BTreeMap, BTreeSet};

use super::decision::Decision;
use super::kinds::{Kinds, ServiceKind, remember};
use super::primary::{Circumstances, TERM_STEP_MAX};
use super::votes::{PrimaryPreference, Votes};
use super::{CheckOutcome, CheckResult, Policy, Report};
use crate::verdicts::{Primary, ServiceView, VerdictSet};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::{Address, ServiceName};

/// How long a report counts. It is also the longest wait for the first reports after a start.
pub const REPORT_LASTS_MS: u64 = 3_000;

/// The controllers that have a say, and the services that they decide on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    pub voters: BTreeSet<ControllerId>,
    pub learners: BTreeSet<ControllerId>,
    /// The addresses of each service, in the order of preference for a primary.
    pub services: BTreeMap<ServiceName, Vec<Address>>,
    /// A drained address is the primary only while no other address passes.
    pub drained: BTreeSet<Address>,
    /// The kind of each service that has a stored definition.
    pub defined: Kinds,
    pub retired: BTreeSet<ServiceName>,
    /// The services whose clients return from a backup by themselves.
    pub with_failback: BTreeSet<ServiceName>,
    /// Whether the cluster was ever restored or recovered.
    pub is_restored: bool,
    /// The services whose check is stored in the cluster, so that every voter gets it.
    pub with_stored_check: BTreeSet<ServiceName>,
    /// The servers of each service that become the primary only when the regular servers cannot.
    pub backups: BTreeMap<ServiceName, BTreeSet<Address>>,
    /// This controller may have missed a drain or a change of the backups, because it does not follow a leader's log.
    pub may_be_outdated: bool,
}

/// One controller's copy of all reports, and the decisions that it has made from them.
#[derive(Debug, Clone, Default)]
pub struct CheckAggregator {
    /// The last report of each controller, this one included, and when it arrived.
    reports: BTreeMap<ControllerId, (Report, u64)>,
    decisions: BTreeMap<ServiceName, Decision>,
    kinds: Kinds,
    /// The highest term with which a router has reported a server as its primary.
    router_terms: BTreeMap<(ServiceName, Address), u64>,
    /// Whether the wait for the first reports is over.
    has_decided: bool,
}

impl CheckAggregator {
    /// Starts at time 0 with the primaries and the kinds that the controller has saved.
    #[must_use]
    pub fn new(primaries: BTreeMap<ServiceName, Primary>, kinds: Kinds) -> Self {
        let mut aggregator = Self {
            kinds,
            ..Self::default()
        };
        for (name, primary) in primaries {
            aggregator.kinds.insert(name.clone(), ServiceKind::Primary);
            let decision = aggregator.decisions.entry(name).or_default();
            decision.policy.primary = true;
            decision.succession.primary = Some(primary);
        }
        aggregator
    }

    /// Replaces a controller's last report. The decisions change only with the next `decide`.
    pub fn receive(&mut self, from: ControllerId, report: Report, now_ms: u64) {
        self.reports.insert(from, (report, now_ms));
    }

    /// Notes the primary that a router uses. The caller has checked that the list has this server.
    pub fn receive_from_router(&mut self, name: ServiceName, used: Primary) {
        // A router with the term 0 only repeats a provisional choice.
        if used.term > 0 {
            let term = self.router_terms.entry((name, used.address)).or_default();
            *term = used.term.min(TERM_STEP_MAX).max(*term);
        }
    }

    #[must_use]
    pub const fn kinds(&self) -> &Kinds {
        &self.kinds
    }

    /// The services that are remembered with this kind.
    pub fn services_of(&self, kind: ServiceKind) -> impl Iterator<Item = &ServiceName> {
        let matching = self.kinds.iter().filter(move |(_, remembered)| **remembered == kind);
        matching.map(|(name, _)| name)
    }

    #[must_use]
    pub const fn decisions(&self) -> &BTreeMap<ServiceName, Decision> {
        &self.decisions
    }

    /// The primary that this controller names for each service, even if that primary fails its check.
    #[must_use]
    pub fn primaries(&self) -> BTreeMap<ServiceName, Primary> {
        let all = self.decisions.iter();
        all.filter_map(|(name, decision)| Some((name.clone(), decision.primary()?.clone())))
            .collect()
    }

    /// Returns the verdicts that routers get. While the controller still waits for its peers, the view only says which
    /// services have a primary, because a new router must not spread writes over all servers meanwhile. The result is
    /// `None` if the controller still waits, and knows no such service.
    #[must_use]
    pub fn view(&self) -> Option<VerdictSet> {
        if self.has_decided {
            return Some(
                self.decisions
                    .iter()
                    .map(|(name, decision)| (name.clone(), decision.view.clone()))
                    .collect(),
            );
        }
        let checked = self.reports.values().flat_map(|(report, _)| &report.services);
        let names = checked
            .filter(|(_, service)| service.policy.primary)
            .map(|(name, _)| name)
            .chain(self.services_of(ServiceKind::Primary));
        // This view names no server and has no verdicts.
        let primary_without_verdicts = ServiceView {
            primary: true,
            ..ServiceView::default()
        };
        let view: VerdictSet = names
            .map(|name| (name.clone(), primary_without_verdicts.clone()))
            .collect();
        if view.is_empty() { None } else { Some(view) }
    }

    /// Whether learners have to vote on a service, because no voter with a recent report has its check.
    #[must_use]
    pub fn needs_learners(&self, name: &ServiceName, scope: &Scope, now_ms: u64) -> bool {
        !self
            .recent_reports(&scope.voters, now_ms)
            .any(|report| report.services.contains_key(name))
    }

    /// Applies the rules to the reports. Call it after each report, and as time passes.
    pub fn decide(&mut self, scope: &Scope, now_ms: u64) {
        let members = &scope.voters | &scope.learners;
        self.reports.retain(|id, _| members.contains(id));
        self.has_decided |= now_ms >= REPORT_LASTS_MS || scope.voters.iter().all(|id| self.reports.contains_key(id));
        self.remember_kinds(scope, now_ms);
        if !self.has_decided {
            return;
        }
        let mut before = std::mem::take(&mut self.decisions);
        // A check may come before its addresses. Routers then know in time that the service has a primary.
        let checked = self
            .recent_reports(&members, now_ms)
            .flat_map(|report| report.services.keys());
        let checked: BTreeSet<_> = checked.chain(self.services_of(ServiceKind::Primary)).cloned().collect();
        // A service that no recent report mentions keeps its decision, until most voters report that they lack its
        // check.
        before.retain(|name, _| checked.contains(name) || !self.most_voters_lack_check(name, scope));
        for name in &checked | &before.keys().cloned().collect() {
            let mut decision = before.remove(&name).unwrap_or_default();
            self.update_decision(&mut decision, &name, scope, now_ms);
            self.decisions.insert(name, decision);
        }
        // A report on a server that has failed is dropped, or the clients would return when that server recovers.
        self.router_terms.retain(|(name, address), _| {
            let decision = self.decisions.get(name);
            decision.is_some_and(|decision| decision.may_inherit(address))
        });
        // Publishing needs all decisions, because the clients of one service may fall back to the primary of another.
        let primaries: BTreeSet<_> = self.decisions.values().filter_map(Decision::working_primary).collect();
        for decision in self.decisions.values_mut() {
            decision.publish(&primaries, now_ms.cast_signed());
        }
    }

    fn remember_kinds(&mut self, scope: &Scope, now_ms: u64) {
        let mut with_primary_check = Vec::new();
        for name in scope.services.keys().filter(|_| self.has_decided) {
            if self
                .common_policy(name, scope, now_ms)
                .is_some_and(|policy| policy.primary)
            {
                with_primary_check.push(name.clone());
            }
        }
        let members = &scope.voters | &scope.learners;
        let reports = Vec::from_iter(self.recent_reports(&members, now_ms));
        self.kinds = remember(&self.kinds, scope, &with_primary_check, &reports);
    }

    /// Brings the decision on one service up to date with the reports.
    fn update_decision(&self, decision: &mut Decision, name: &ServiceName, scope: &Scope, now_ms: u64) {
        let without_check = Policy {
            primary: false,
            ..decision.policy
        };
        decision.policy = self.common_policy(name, scope, now_ms).unwrap_or(without_check);
        decision.policy.primary |= self.kinds.get(name) == Some(&ServiceKind::Primary);
        let addresses = scope.services.get(name).map_or(&[][..], Vec::as_slice);
        let votes: Vec<_> = addresses
            .iter()
            .map(|address| (address, self.votes(name, address, decision.policy, scope, now_ms)))
            .collect();
        let members = &scope.voters | &scope.learners;
        let named = self
            .recent_reports(&members, now_ms)
            .filter_map(|report| report.primaries.get(name));
        // Of the primaries that the controllers name, the one with the highest term is the latest. This controller
        // considers following it before it applies its own rules.
        let latest = named.filter(|primary| addresses.contains(&primary.address)).max();
        decision.succession.adopt(latest, &votes, now_ms);
        let circumstances = Circumstances {
            has_failback: scope.with_failback.contains(name),
            is_restored: scope.is_restored,
        };
        decision.apply_votes(&votes, circumstances, now_ms);
    }

    fn recent_reports<'a>(&'a self, ids: &'a BTreeSet<ControllerId>, now_ms: u64) -> impl Iterator<Item = &'a Report> {
        let known = ids.iter().filter_map(|id| self.reports.get(id));
        known
            .filter(move |(_, at_ms)| now_ms < at_ms + REPORT_LASTS_MS)
            .map(|(report, _)| report)
    }

    /// The last reports of the voters, however old.
    fn last_reports<'a>(&'a self, scope: &'a Scope) -> impl Iterator<Item = &'a Report> {
        scope.voters.iter().filter_map(|id| Some(&self.reports.get(id)?.0))
    }

    /// A decision is dropped only when this holds, so that one surviving controller without the check cannot end a
    /// primary.
    fn most_voters_lack_check(&self, name: &ServiceName, scope: &Scope) -> bool {
        let lacking = self
            .last_reports(scope)
            .filter(|report| !report.services.contains_key(name));
        2 * lacking.count() > scope.voters.len()
    }

    /// Returns the most common settings of a service's check, or `None` if no report that counts has the check.
    fn common_policy(&self, name: &ServiceName, scope: &Scope, now_ms: u64) -> Option<Policy> {
        let mut reports: Vec<_> = self.last_reports(scope).collect();
        if self.needs_learners(name, scope, now_ms) {
            reports.extend(self.recent_reports(&scope.learners, now_ms));
        }
        let policies: Vec<_> = reports
            .iter()
            .filter_map(|report| Some(report.services.get(name)?.policy))
            .collect();
        policies
            .iter()
            .copied()
            .max_by_key(|policy| (policies.iter().filter(|other| *other == policy).count(), *policy))
    }

    /// Counts the voters that are known to have no vote. A voter that fell silent just before it got a stored check is
    /// not among them. Otherwise a controller that was cut off at that moment would be a majority by itself.
    fn abstentions(&self, name: &ServiceName, address: &Address, scope: &Scope, now_ms: u64) -> usize {
        let mut count = 0;
        for (report, at_ms) in scope.voters.iter().filter_map(|id| self.reports.get(id)) {
            let is_silent = now_ms >= at_ms + REPORT_LASTS_MS;
            let predates_check = scope.with_stored_check.contains(name) && !report.services.contains_key(name);
            let may_vote = report.has_vote(name, address) || (is_silent && predates_check);
            if !may_vote {
                count += 1;
            }
        }
        count
    }

    /// Collects the recent results for one server. They are those of the voters, or else those of the learners.
    fn votes<'a>(
        &'a self,
        name: &ServiceName,
        address: &Address,
        policy: Policy,
        scope: &'a Scope,
        now_ms: u64,
    ) -> Votes<'a> {
        let voters = scope.voters.len() - self.abstentions(name, address, scope, now_ms);
        let by_learners = self.needs_learners(name, scope, now_ms);
        let recent = self.recent_reports(if by_learners { &scope.learners } else { &scope.voters }, now_ms);
        let mut heard: Vec<_> = recent.filter(|report| report.has_vote(name, address)).collect();
        // Without any check for the primary, the results of an earlier check must not stay on display.
        if policy.primary && !heard.iter().any(|report| report.services[name].policy.primary) {
            heard.clear();
        }
        let is_backup = scope.backups.get(name).is_some_and(|backups| backups.contains(address));
        Votes {
            rank: PrimaryPreference::of(is_backup, scope.drained.contains(address)),
            rank_may_be_outdated: scope.may_be_outdated,
            is_backup,
            router_term: self.router_terms.get(&(name.clone(), address.clone())).copied(),
            electorate: if voters == 0 { heard.len() } else { voters },
            heard: heard.len(),
            backers: heard.iter().filter(|report| report.backs(name, address)).count(),
            // Learners are a majority only if no voter, not even a silent one, may have a vote.
            has_majority: if by_learners {
                voters == 0
            } else {
                2 * heard.len() > voters
            },
            results: heard
                .into_iter()
                // Replicas may pass the check that the service had before it got a primary.
                .filter(|report| !policy.primary || report.services[name].policy.primary)
                .filter_map(|report| report.result(name, address))
                .collect(),
        }
    }
}

impl Report {
    fn result(&self, name: &ServiceName, address: &Address) -> Option<&CheckResult> {
        self.services.get(name)?.results.get(address)
    }

    /// Whether this report names the address as the primary, and sees it pass.
    fn backs(&self, name: &ServiceName, address: &Address) -> bool {
        self.primaries
            .get(name)
            .is_some_and(|primary| primary.address == *address)
            && self
                .result(name, address)
                .is_some_and(|result| result.outcome == CheckOutcome::Passed)
    }

    /// Whether the reporting controller has the check and can run it. It may have no result yet.
    fn has_vote(&self, name: &ServiceName, address: &Address) -> bool {
        self.services.contains_key(name)
            && self
                .result(name, address)
                .is_none_or(|result| result.outcome != CheckOutcome::CannotRun)
    }
}
