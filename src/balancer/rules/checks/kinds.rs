//! Remembers which services have a primary. A service from a file has that only in its health check, and a restart
//! without one flag must not spread its writes over the standbys. So only a stored definition makes a service plain.

use std::collections::BTreeMap;

use super::{Report, Scope};
use pilothouse_domain::services::ServiceName;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceKind {
    /// Clients may reach every server.
    Plain,
    /// Clients may reach only the primary.
    Primary,
}

/// A service from a file that has never had a primary or a definition has no entry.
pub type Kinds = BTreeMap<ServiceName, ServiceKind>;

/// For each service whose primary has been ended, the term with which a later primary begins. So a router's term tells
/// a primary that an operator has ended from one that the cluster has forgotten.
pub type FirstTerms = BTreeMap<ServiceName, u64>;

/// More switchovers than a restored cluster can have missed.
const TERMS_SKIPPED_AT_AN_END: u64 = 1_000;

/// The first term after a primary has been ended in this one.
pub const fn first_term_after(term: u64) -> u64 {
    term.saturating_add(TERMS_SKIPPED_AT_AN_END)
}

/// Returns what a controller remembers next. `with_primary` are the services to which their check or most routers
/// give a primary. `reports` are the recent ones, the controller's own included.
pub(super) fn remember(before: &Kinds, scope: &Scope, with_primary: &[ServiceName], reports: &[&Report]) -> Kinds {
    let mut kinds = before.clone();
    // A controller may be new, or may have been off while a definition existed.
    for name in reports.iter().flat_map(|report| report.kinds.keys()) {
        kinds.insert(name.clone(), most_common(name, reports));
    }
    for name in with_primary {
        kinds.insert(name.clone(), ServiceKind::Primary);
    }
    for (name, kind) in &scope.defined {
        // After a crash, a controller passes through the definition from before a primary as it replays its log.
        let may_be_replayed = scope.may_be_outdated && before.get(name) == Some(&ServiceKind::Primary);
        if *kind == ServiceKind::Primary || !may_be_replayed {
            kinds.insert(name.clone(), *kind);
        }
    }
    kinds.retain(|name, _| scope.services.contains_key(name) || before.contains_key(name));
    kinds.retain(|name, _| !scope.retired.contains(name));
    kinds
}

/// A tie keeps the primary.
fn most_common(name: &ServiceName, reports: &[&Report]) -> ServiceKind {
    let count = |kind| {
        let kinds = reports.iter().filter_map(|report| report.kinds.get(name));
        kinds.filter(|reported| **reported == kind).count()
    };
    if count(ServiceKind::Plain) > count(ServiceKind::Primary) {
        ServiceKind::Plain
    } else {
        ServiceKind::Primary
    }
}
