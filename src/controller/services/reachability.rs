//! Joins the evidence other than verdicts: the controllers' probes of ports, and what single routers cannot use. Pure.

use std::collections::BTreeSet;

use super::usage::VIEWPOINTS_MAX;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::services::guard::UnusableServers;
use pilothouse_domain::services::judgement::Port;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::Applications;
use pilothouse_rpc::fleet::EXAMPLES;

/// Rounds a sum of shares. It is not 0 if any report has a part in it, even if a copy of that report is missing.
pub(super) fn whole(sum: f64) -> u64 {
    // A difference of two sums may leave a rounding error.
    u64::from((sum.round() as u32).max((sum > 1e-6).into()))
}

/// What most of the probes within this time have found. A tie is open, as a tie of checks passes.
pub(super) fn port(address: &str, within_ms: u64, known: &[&Applications]) -> Port {
    let each = known
        .iter()
        .filter_map(|own| own.ports.iter().find(|probe| probe.address == address));
    let probes: Vec<_> = each.filter(|probe| probe.age_ms <= within_ms).collect();
    let failed = probes.iter().filter(|probe| !probe.connects).count();
    if probes.is_empty() {
        Port::Unknown
    } else if 2 * failed > probes.len() {
        Port::Closed
    } else {
        Port::Open
    }
}

/// The routers that can use no healthy server of a service.
pub(super) fn cut_off(service: &str, known: &[&Applications]) -> Option<RouterGroup> {
    let uses = known
        .iter()
        .flat_map(|own| &own.services)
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

pub(super) fn unusable_by_router(service: &str, known: &[&Applications]) -> BTreeSet<UnusableServers> {
    let mut all = BTreeSet::new();
    for own in known {
        match own.services.iter().find(|used| used.service == service) {
            Some(used) => all.extend(used.viewpoints.iter().take(VIEWPOINTS_MAX).map(|one| UnusableServers {
                down: one.down.iter().flat_map(|text| text.parse()).collect(),
                mute: one.mute.iter().flat_map(|text| text.parse()).collect(),
            })),
            None => all.extend(of_older_controller(service, own)),
        }
    }
    all
}

/// A controller before 0.10 says only on which servers some routers depend.
fn of_older_controller(service: &str, own: &Applications) -> Vec<UnusableServers> {
    let uses = own.uses.iter().filter(|used| used.service == service);
    let mut all = Vec::new();
    for needed in uses.clone().filter(|used| used.dependent > 0.0) {
        let down = uses
            .clone()
            .filter(|used| used.down > 0.0 && used.address != needed.address);
        all.push(UnusableServers {
            down: down.flat_map(|used| used.address.parse()).collect(),
            mute: BTreeSet::new(),
        });
    }
    all
}
