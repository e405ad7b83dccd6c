//! Joins the evidence about servers that does not come from checks: the controllers' probes of ports, and what single
//! routers cannot use. Nothing here does I/O.
//!
//! `known` has one message from each controller that sent its part of the overview. A viewpoint is the set of a
//! service's servers that one router cannot use, because they are down for it, or mute: they accept connections but
//! send nothing.

use std::collections::BTreeSet;

use super::usage::VIEWPOINTS_MAX;
use pilothouse_balancer_rules::guard::UnusableServers;
use pilothouse_balancer_rules::judgement::PortResult;
use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::Applications;
use pilothouse_rpc::fleet::EXAMPLES;

/// Rounds a sum of shares to a number of routers. A router reports to several controllers, each of which counts a share
/// of it. Any share counts as at least one router, even if the other shares are missing.
pub(super) fn whole(sum: f64) -> u64 {
    // A difference of two sums may leave a rounding error.
    let has_share = sum > 1e-6;
    u64::from((sum.round() as u32).max(has_share.into()))
}

/// What most controllers have found in their last probe of a port. Probes older than `within_ms` do not count. With a
/// tie the port counts as open, as a tie of checks passes.
pub(super) fn port(address: &str, within_ms: u64, known: &[&Applications]) -> PortResult {
    let probes = known
        .iter()
        .filter_map(|applications| applications.ports.iter().find(|probe| probe.address == address));
    let probes: Vec<_> = probes.filter(|probe| probe.age_ms <= within_ms).collect();
    let failed = probes.iter().filter(|probe| !probe.connects).count();
    if probes.is_empty() {
        PortResult::Unknown
    } else if 2 * failed > probes.len() {
        PortResult::Closed
    } else {
        PortResult::Open
    }
}

/// The routers that can use no healthy server of a service; `None` if there are none.
pub(super) fn cut_off(service: &str, known: &[&Applications]) -> Option<RouterGroup> {
    let uses = known
        .iter()
        .flat_map(|applications| &applications.services)
        .filter(|used| used.service == service);
    let count = whole(uses.clone().map(|used| used.cut_off).sum());
    let ids: BTreeSet<_> = uses
        .flat_map(|used| &used.examples)
        .filter(|id| RouterId::new(id.as_str()).is_ok())
        .collect();
    (!ids.is_empty()).then(|| RouterGroup {
        count: count.max(ids.len() as u64),
        examples: ids.into_iter().take(EXAMPLES).cloned().collect(),
        ..RouterGroup::default()
    })
}

/// The different sets of a service's servers that single routers cannot use.
pub(super) fn unusable_by_router(service: &str, known: &[&Applications]) -> BTreeSet<UnusableServers> {
    let uses = known
        .iter()
        .flat_map(|applications| applications.services.iter().find(|used| used.service == service));
    let viewpoints = uses.flat_map(|used| used.viewpoints.iter().take(VIEWPOINTS_MAX));
    viewpoints
        .map(|viewpoint| UnusableServers {
            down: viewpoint.down.iter().flat_map(|text| text.parse()).collect(),
            mute: viewpoint.mute.iter().flat_map(|text| text.parse()).collect(),
        })
        .collect()
}
