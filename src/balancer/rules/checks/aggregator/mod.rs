//! Collects the health check reports of all controllers, and makes this controller's decision on each service.
//!
//! Each controller runs the checks, and sends its results to the others as a `Report`. A report is *recent* for
//! `REPORT_LASTS_MS`. A controller *has a vote* on a server if it has the service's check and can run it. The votes of
//! learners count only if no voter with a recent report has that check.
//!
//! All times are milliseconds since the aggregator was created.

mod polling;

use std::collections::{BTreeMap, BTreeSet};

use super::decision::Decision;
use super::kinds::{FirstTerms, Kinds, ServiceKind, first_term_after, remember};
use super::primary::{Circumstances, TERM_STEP_MAX};
use super::router_poll::RouterPoll;
use super::votes::{PrimaryPreference, Votes};
use super::{CheckOutcome, CheckResult, Policy, Report, ServiceResults};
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
    /// A drained address becomes the primary only while no other address passes, and never beside backups.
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
    /// This controller may have missed a change of the definitions, because it does not follow a leader's log.
    pub may_be_outdated: bool,
    /// How many registered routers are not among the [`CheckAggregator::ballots`].
    pub absent_routers: usize,
}

/// One controller's copy of all reports, and the decisions that it has made from them.
#[derive(Debug, Clone)]
pub struct CheckAggregator {
    /// The last report of each controller, this one included, and when it arrived.
    reports: BTreeMap<ControllerId, (Report, u64)>,
    decisions: BTreeMap<ServiceName, Decision>,
    kinds: Kinds,
    first_terms: FirstTerms,
    /// `None` once the poll is over.
    poll: Option<RouterPoll>,
    /// The plain services to which most routers give a primary.
    lost_primaries: BTreeSet<ServiceName>,
    /// Whether the wait for the first reports is over.
    has_decided: bool,
}

impl Default for CheckAggregator {
    fn default() -> Self {
        Self::new(Report::default())
    }
}

impl CheckAggregator {
    /// Starts at time 0 with what the controller has saved of its last report.
    pub fn new(saved: Report) -> Self {
        let mut aggregator = Self {
            reports: BTreeMap::new(),
            decisions: BTreeMap::new(),
            kinds: saved.kinds,
            first_terms: saved.first_terms,
            poll: Some(RouterPoll::default()),
            lost_primaries: BTreeSet::new(),
            has_decided: false,
        };
        for (name, primary) in saved.primaries {
            aggregator.kinds.insert(name.clone(), ServiceKind::Primary);
            let decision = aggregator.decisions.entry(name).or_default();
            decision.policy.primary = true;
            decision.succession.primary = Some(primary);
        }
        aggregator
    }

    /// Replaces a controller's last report. The decisions change only with the next `decide`.
    pub fn receive(&mut self, from: ControllerId, report: Report, now_ms: u64) {
        if let Some((poll, ballots)) = self.poll.as_mut().zip(report.ballots.as_ref()) {
            poll.merge(ballots, now_ms);
        }
        self.reports.insert(from, (report, now_ms));
    }

    /// This controller's report, with the results of its own checks.
    pub fn report(&self, services: BTreeMap<ServiceName, ServiceResults>) -> Report {
        Report {
            services,
            primaries: self.primaries(),
            kinds: self.kinds.clone(),
            first_terms: self.first_terms.clone(),
            ballots: self.ballots().cloned(),
        }
    }

    pub const fn kinds(&self) -> &Kinds {
        &self.kinds
    }

    /// The services that are remembered with this kind.
    pub fn services_of(&self, kind: ServiceKind) -> impl Iterator<Item = &ServiceName> {
        let matching = self.kinds.iter().filter(move |(_, remembered)| **remembered == kind);
        matching.map(|(name, _)| name)
    }

    pub const fn decisions(&self) -> &BTreeMap<ServiceName, Decision> {
        &self.decisions
    }

    /// The primary that this controller names for each service, even if that primary fails its check.
    pub fn primaries(&self) -> BTreeMap<ServiceName, Primary> {
        let all = self.decisions.iter();
        all.filter_map(|(name, decision)| Some((name.clone(), decision.primary()?.clone())))
            .collect()
    }

    /// Returns the verdicts that routers get. While the controller still waits for its peers, the view only says which
    /// services have a primary, because a new router must not spread writes over all servers meanwhile. The result is
    /// `None` if the controller still waits, and knows no such service.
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
    pub fn needs_learners(&self, name: &ServiceName, scope: &Scope, now_ms: u64) -> bool {
        !self
            .recent_reports(&scope.voters, now_ms)
            .any(|report| report.services.contains_key(name))
    }

    /// Applies the rules to the reports. Call it after each report, and as time passes.
    pub fn decide(&mut self, scope: &Scope, now_ms: u64) {
        let members = &scope.voters | &scope.learners;
        self.reports.retain(|id, _| members.contains(id));
        // The first decision may find other kinds than the saved ones, which does not show that a primary was ended.
        let kinds_before = if self.has_decided {
            self.kinds.clone()
        } else {
            Kinds::new()
        };
        self.has_decided |= now_ms >= REPORT_LASTS_MS || scope.voters.iter().all(|id| self.reports.contains_key(id));
        self.remember_kinds(scope, now_ms);
        self.remember_ends(&kinds_before, scope, now_ms);
        if !self.has_decided {
            return;
        }
        let routers_choices = self.count_ballots(scope, now_ms);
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
            self.update_decision(&mut decision, &name, routers_choices.get(&name), scope, now_ms);
            self.decisions.insert(name, decision);
        }
        self.review_poll(&routers_choices, scope);
        // Publishing needs all decisions, because the clients of one service may fall back to the primary of another.
        let primaries: BTreeSet<_> = self.decisions.values().filter_map(Decision::working_primary).collect();
        for decision in self.decisions.values_mut() {
            decision.publish(&primaries, now_ms.cast_signed());
        }
    }

    fn remember_kinds(&mut self, scope: &Scope, now_ms: u64) {
        let mut with_primary = Vec::from_iter(self.lost_primaries.iter().cloned());
        for name in scope.services.keys().filter(|_| self.has_decided) {
            if self
                .common_policy(name, scope, now_ms)
                .is_some_and(|policy| policy.primary)
            {
                with_primary.push(name.clone());
            }
        }
        let members = &scope.voters | &scope.learners;
        let reports = Vec::from_iter(self.recent_reports(&members, now_ms));
        self.kinds = remember(&self.kinds, scope, &with_primary, &reports);
    }

    /// Raises the first term of each service whose primary has just ended, here or for another controller.
    fn remember_ends(&mut self, kinds_before: &Kinds, scope: &Scope, now_ms: u64) {
        let mut raised = Vec::new();
        for (name, kind) in kinds_before {
            if *kind == ServiceKind::Primary && self.kinds.get(name) != Some(kind) {
                let last = self.decisions.get(name).and_then(Decision::primary);
                let term = last.map_or(0, |last| last.term).max(self.first_term(name));
                raised.push((name.clone(), first_term_after(term)));
            }
        }
        let members = &scope.voters | &scope.learners;
        for (name, term) in self
            .recent_reports(&members, now_ms)
            .flat_map(|report| &report.first_terms)
        {
            if scope.services.contains_key(name) {
                raised.push((name.clone(), TERM_STEP_MAX.min(*term)));
            }
        }
        for (name, term) in raised {
            let first_term = self.first_terms.entry(name).or_default();
            *first_term = term.max(*first_term);
        }
    }

    fn first_term(&self, name: &ServiceName) -> u64 {
        self.first_terms.get(name).copied().unwrap_or(0)
    }

    /// Brings the decision on one service up to date with the reports.
    fn update_decision(
        &self,
        decision: &mut Decision,
        name: &ServiceName,
        routers_choice: Option<&Primary>,
        scope: &Scope,
        now_ms: u64,
    ) {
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
            awaits_routers: scope.is_restored && self.poll.is_some(),
            routers_choice,
            first_term: self.first_term(name),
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
