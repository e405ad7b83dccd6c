//! Finds servers whose host names no longer resolve. Such a server is still dialled at its last IP addresses, which may
//! belong to another host by now.
//!
//! A name is "denied" if the nameservers answer that it has no address, as opposed to failing to answer. The task in
//! The controller looks at the names before each decision.

use std::collections::BTreeMap;
use std::time::Duration;

use pilothouse_balancer_rules::checks::{CheckOutcome, CheckResult, Report, Scope};
use pilothouse_domain::services::Address;
use pilothouse_net::ServerName;
use pilothouse_net::resolver::Unresolved;

/// How long a name may fail to resolve without any effect. A container restarts within less.
const UNRESOLVED_TIMEOUT: Duration = Duration::from_secs(10);

pub struct UnresolvedNames(BTreeMap<Address, Unresolved>);

impl UnresolvedNames {
    pub fn of(scope: &Scope) -> Self {
        let servers = scope.services.values().flatten();
        Self(
            servers
                .filter_map(|address| Some((address.clone(), ServerName::of(address.endpoint())?.unresolved()?)))
                .collect(),
        )
    }

    /// For each undrained server whose name has not resolved for `UNRESOLVED_TIMEOUT`, its address and the reason.
    pub fn lasting(&self, scope: &Scope) -> BTreeMap<String, String> {
        let in_service = self.0.iter().filter(|(address, _)| !scope.drained.contains(address));
        let lasting = in_service.filter(|(_, name)| name.since.elapsed() >= UNRESOLVED_TIMEOUT);
        lasting
            .map(|(address, name)| (address.to_string(), name.reason.clone()))
            .collect()
    }

    /// Turns a pass in `own`, this controller's report, into a failure if the server's name has been denied for
    /// `UNRESOLVED_TIMEOUT`.
    ///
    /// A faulty resolver must neither stop a switchover nor fail a whole service. So this applies only to a service
    /// without a primary, in which an undrained server passes whose name is not denied.
    pub fn fail_denied(&self, own: &mut Report, scope: &Scope) {
        for service in own.services.values_mut().filter(|service| !service.policy.primary) {
            let mut passing = service
                .results
                .iter()
                .filter(|(_, result)| result.outcome == CheckOutcome::Passed);
            if !passing.any(|(address, _)| self.denied_for(address).is_none() && !scope.drained.contains(address)) {
                continue;
            }
            for (address, result) in &mut service.results {
                if result.outcome == CheckOutcome::Passed && self.denied_for(address) >= Some(UNRESOLVED_TIMEOUT) {
                    *result = CheckResult::new(CheckOutcome::Unreachable, "its name is not in DNS");
                }
            }
        }
    }

    /// For how long the server's name has been denied; `None` if it is not denied.
    fn denied_for(&self, address: &Address) -> Option<Duration> {
        Some(self.0.get(address)?.denied_since?.elapsed())
    }
}
