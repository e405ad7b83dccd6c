//! Turns the votes on one service into verdicts, both those that operators see and those that routers follow.
//!
//! The *votes* are the controllers' check results for one server. If all undrained servers of a balanced service fail,
//! its clients *fall back* to a server that is the working primary of another service.
//!
//! `CheckAggregator::decide` calls `apply_votes` for every service, and then `publish` for every service.
//!
//! Terms: bad status in `balancer/rules/checks/mod.rs`; balanced in `balancer/rules/lib.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::primary::{Circumstances, Succession};
use super::votes::{PrimaryPreference, Votes};
use super::{CheckOutcome, Policy};
use crate::judgement::MajorityResult;
use crate::verdicts::{Primary, RoutingVerdict, ServiceView};
use pilothouse_domain::services::Address;

/// A router follows the verdict that changed last. A verdict with this time loses against that of any other controller.
const LONG_AGO_MS: i64 = i64::MIN / 2;

/// The decision on one service.
#[derive(Debug, Clone, Default)]
pub struct Decision {
    pub policy: Policy,
    /// The servers that have a result.
    pub addresses: BTreeMap<Address, ServerResult>,
    /// Whether, for each server, a majority of the controllers with a vote has reported recently.
    has_majority: bool,
    /// Whether the service is balanced, and all its undrained servers fail.
    needs_fallback: bool,
    pub(super) succession: Succession,
    /// See `ServiceView::lost`.
    pub(super) lost: BTreeSet<Address>,
    /// The verdicts as routers get them. In a service with a primary, only that primary passes.
    pub(super) view: ServiceView,
}

/// The decision on one address.
#[derive(Debug, Clone)]
pub struct ServerResult {
    /// What most controllers with a recent report find now. Operators see this, and it decides on the fallback.
    pub checked: MajorityResult,
    /// When `checked` last changed.
    pub since_ms: u64,
    /// Why the server fails; empty if it passes.
    pub reason: String,
    /// How often the server has gone from passing to failing.
    pub failures: u64,
    /// The server's failure, if so few controllers find it unreachable that they may be the ones that are cut off.
    unconfirmed: Option<RoutingVerdict>,
    /// The last verdict that was sure enough for routers; `None` before the first one.
    status: Option<RoutingVerdict>,
}

impl Decision {
    pub const fn primary(&self) -> Option<&Primary> {
        self.succession.primary.as_ref()
    }

    /// Whether all verdicts on the service rest on a majority of the voters.
    pub fn is_confirmed(&self) -> bool {
        self.has_majority && !self.addresses.values().any(|result| result.unconfirmed.is_some())
    }

    /// Updates the result of each server, and the primary, from the current votes.
    pub(super) fn apply_votes(
        &mut self,
        servers: &[(&Address, Votes<'_>)],
        circumstances: Circumstances<'_>,
        now_ms: u64,
    ) {
        self.has_majority = servers.iter().all(|(_, votes)| votes.has_majority);
        let mut before = std::mem::take(&mut self.addresses);
        // An address that no controller checks is unknown.
        for (address, votes) in servers.iter().filter(|(_, votes)| votes.heard > 0) {
            if let Some(result) = self.judge(before.remove(*address), votes, now_ms) {
                self.addresses.insert((*address).clone(), result);
            }
        }
        if self.policy.primary {
            self.succession.decide(servers, self.policy, circumstances, now_ms);
        } else {
            self.succession = Succession::default();
        }
        self.lost = self.lost_servers(now_ms);
        let mut in_service = servers
            .iter()
            .filter(|(_, votes)| votes.rank != PrimaryPreference::Drained);
        self.needs_fallback = !self.policy.primary
            && in_service.all(|(address, _)| {
                self.addresses
                    .get(*address)
                    .is_some_and(|result| result.checked != MajorityResult::Passes)
            });
    }

    /// The servers that would lose the primary's role by now, or have lost it in their present failure.
    fn lost_servers(&self, now_ms: u64) -> BTreeSet<Address> {
        let Some(primary) = self.primary() else {
            return BTreeSet::new();
        };
        let mut lost = BTreeSet::new();
        for (address, result) in &self.addresses {
            if result.checked == MajorityResult::Passes || *address == primary.address {
                continue;
            }
            let is_lasting = result.unconfirmed.is_none() && now_ms >= result.since_ms + self.policy.patience_ms();
            if is_lasting || self.succession.left_ms(address) >= Some(result.since_ms) {
                lost.insert(address.clone());
            }
        }
        lost
    }

    /// The named primary, if it passes its check.
    pub(super) fn working_primary(&self) -> Option<Address> {
        let address = &self.primary()?.address;
        (self.addresses.get(address)?.checked == MajorityResult::Passes).then(|| address.clone())
    }

    /// Updates the verdicts that routers get. `primaries` are the working primaries of all services. If this service
    /// needs a fallback, and has such a primary with a bad status, that server is sent as passing. So the readers of a
    /// database reach its primary while no replica works.
    pub(super) fn publish(&mut self, primaries: &BTreeSet<Address>, now_ms: i64) {
        let mut view = self.next_view(now_ms);
        for (address, result) in &self.addresses {
            if !self.needs_fallback || result.checked != MajorityResult::BadStatus || !primaries.contains(address) {
                continue;
            }
            let changed_ms = match self.view.verdicts.get(address) {
                Some((RoutingVerdict::Passing, changed_ms)) if *changed_ms != LONG_AGO_MS => *changed_ms,
                _ if self.is_confirmed() => now_ms,
                // A controller that is cut off beside the primary must not draw the readers there (P15).
                _ => LONG_AGO_MS,
            };
            view.verdicts
                .insert(address.clone(), (RoutingVerdict::Passing, changed_ms));
        }
        self.view = view;
    }

    /// Returns a server's next result. Without a clear vote, the result stays as it was `before`.
    fn judge(&self, before: Option<ServerResult>, votes: &Votes<'_>, now_ms: u64) -> Option<ServerResult> {
        let status = votes.status(self.policy);
        if status.is_none() && !votes.most(CheckOutcome::is_failure) {
            return before;
        }
        let failure = if status == Some(RoutingVerdict::Passing) {
            None
        } else {
            votes.failure()
        };
        let checked = match failure.map(|failure| failure.outcome) {
            None => MajorityResult::Passes,
            Some(CheckOutcome::Rejected) => MajorityResult::BadStatus,
            Some(_) => MajorityResult::NoResponse,
        };
        let same = before.as_ref().filter(|before| before.checked == checked);
        let has_passed = before
            .as_ref()
            .is_some_and(|before| before.checked == MajorityResult::Passes);
        let earlier_failures = before.as_ref().map_or(0, |before| before.failures);
        Some(ServerResult {
            failures: earlier_failures + u64::from(has_passed && checked != MajorityResult::Passes),
            checked,
            since_ms: same.map_or(now_ms, |before| before.since_ms),
            reason: failure.map(|failure| failure.reason.clone()).unwrap_or_default(),
            unconfirmed: status.is_none().then(|| votes.failing_or_dead(self.policy)),
            status: status.or(before.and_then(|before| before.status)),
        })
    }

    /// Returns each server's verdict with the time of its last change. A router follows the verdict that changed last,
    /// so these times decide between its sessions.
    fn next_view(&self, now_ms: i64) -> ServiceView {
        let named = self.primary().map(|primary| &primary.address);
        let has_moved = self
            .view
            .named
            .as_ref()
            .is_some_and(|before| Some(&before.address) != named);
        let mut verdicts = BTreeMap::new();
        for (address, result) in &self.addresses {
            // An unconfirmed failure is sent with `LONG_AGO_MS`, so that other controllers overrule it. But a failure
            // that routers already have keeps its time. Otherwise the old "passing" of a lost controller would win
            // again, until the router's session with that controller times out.
            let is_news = matches!(result.status, None | Some(RoutingVerdict::Passing));
            if let Some(failure) = result.unconfirmed
                && is_news
                && !self.policy.primary
            {
                verdicts.insert(address.clone(), (failure, LONG_AGO_MS));
                continue;
            }
            let Some(mut status) = result.status else { continue };
            if self.policy.primary && named != Some(address) {
                status = RoutingVerdict::Failing;
            }
            let changed_ms = match self.view.verdicts.get(address) {
                // The majority has now confirmed a failure that was unconfirmed.
                Some((RoutingVerdict::Failing | RoutingVerdict::Dead { .. }, LONG_AGO_MS))
                    if self.has_majority && !self.policy.primary =>
                {
                    now_ms
                }
                // With a new primary, all verdicts on the service count as changed now.
                _ if has_moved => now_ms,
                Some((before, changed_ms)) if *before == status => *changed_ms,
                // A controller that starts without a majority may be cut off, so its first verdict yields to others.
                None if !self.has_majority => LONG_AGO_MS,
                _ => now_ms,
            };
            verdicts.insert(address.clone(), (status, changed_ms));
        }
        ServiceView {
            primary: self.policy.primary,
            named: self.primary().cloned(),
            is_confirmed: self.succession.is_confirmed,
            lost: self.lost.clone(),
            verdicts,
        }
    }
}
