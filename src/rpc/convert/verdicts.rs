//! Converts the verdicts of checks, and bounds what routers report about their forwarders.
//!
//! A verdict set stores when each verdict changed, on the clock of the process that has the set. A message states the
//! age instead, so the clocks need not agree.
//!
//! Terms: verdict in `guide/concepts.md`.

use std::collections::BTreeSet;

use pilothouse_balancer_rules::forwarding::Health;
use pilothouse_balancer_rules::verdicts::{Primary, RoutingVerdict, ServiceView, Verdict, VerdictSet};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::router::{self as wire, ForwardedAddress, Forwarding};

/// Capability of routers that follow verdicts and report their connections, and of controllers that serve them.
pub const CAPABILITY: &str = "verdicts";
/// Most addresses in the report of a router.
pub const REPORTED_ADDRESSES_MAX: usize = 256;
/// Most connections that a router can report for one address, as many as a forwarder can have.
const CONNECTIONS_MAX: u64 = 1_000_000;

/// The view in a message that arrived at `now_ms`. Leaves out what is malformed.
pub fn from_wire(verdicts: &wire::Verdicts, now_ms: i64) -> VerdictSet {
    let mut view = VerdictSet::new();
    for service in &verdicts.services {
        let Ok(name) = service.name.parse() else { continue };
        let service_view = view.entry(name).or_default();
        // `primary` says whether the service has one primary at a time, and `named` says which server that is.
        service_view.primary = service.primary;
        service_view.named = service.primary_address.parse().ok().map(|address| Primary {
            term: service.primary_term,
            address,
        });
        service_view.is_confirmed = service.confirmed;
        service_view.lost = service.lost.iter().flat_map(|address| address.parse()).collect();
        for verdict in &service.verdicts {
            if let Ok(address) = verdict.address.parse() {
                service_view.verdicts.insert(
                    address,
                    (status(verdict), now_ms.saturating_sub_unsigned(verdict.age_ms)),
                );
            }
        }
    }
    view
}

/// The services with these names. Leaves out what is malformed.
pub fn service_names(names: &[String]) -> BTreeSet<ServiceName> {
    names.iter().flat_map(|name| name.parse()).collect()
}

const fn status(verdict: &wire::Verdict) -> RoutingVerdict {
    match *verdict {
        wire::Verdict { passing: true, .. } => RoutingVerdict::Passing,
        wire::Verdict { reset: true, .. } => RoutingVerdict::Reset,
        wire::Verdict { not_live: true, .. } => RoutingVerdict::NotLive,
        wire::Verdict { silent_ms: 0, .. } => RoutingVerdict::Failing,
        wire::Verdict { silent_ms, .. } => RoutingVerdict::Dead { silent_ms },
    }
}

/// The message for a view at `now_ms`.
pub fn to_wire(view: &VerdictSet, now_ms: i64) -> wire::Verdicts {
    let services = view
        .iter()
        .map(|(name, service)| service_to_wire(name, service, now_ms));
    wire::Verdicts {
        services: services.collect(),
        plain: None,
    }
}

fn service_to_wire(name: &ServiceName, service: &ServiceView, now_ms: i64) -> wire::ServiceVerdicts {
    let verdicts = service
        .verdicts
        .iter()
        .map(|(address, (status, changed_ms))| wire::Verdict {
            address: address.to_string(),
            passing: *status == RoutingVerdict::Passing,
            age_ms: now_ms.abs_diff(*changed_ms),
            silent_ms: if let RoutingVerdict::Dead { silent_ms } = status {
                *silent_ms
            } else {
                0
            },
            not_live: *status == RoutingVerdict::NotLive,
            reset: *status == RoutingVerdict::Reset,
            ..wire::Verdict::default()
        });
    wire::ServiceVerdicts {
        name: name.to_string(),
        primary: service.primary,
        verdicts: verdicts.collect(),
        primary_address: service
            .named
            .as_ref()
            .map(|named| named.address.to_string())
            .unwrap_or_default(),
        primary_term: service.named.as_ref().map_or(0, |named| named.term),
        confirmed: service.is_confirmed,
        lost: service.lost.iter().map(ToString::to_string).collect(),
    }
}

/// The stable name of a verdict; empty for none.
pub fn name(verdict: Option<Verdict>) -> String {
    verdict.map_or("", Into::into).to_owned()
}

/// The verdict with this name.
pub fn named(name: &str) -> Option<Verdict> {
    [Verdict::Passing, Verdict::Failing]
        .into_iter()
        .find(|verdict| <&str>::from(verdict) == name)
}

/// A report within the limits, whose texts are safe to show and which has each address once.
pub fn bounded(report: Forwarding) -> Forwarding {
    let first = report.addresses.into_iter().take(REPORTED_ADDRESSES_MAX);
    let mut addresses: Vec<_> = first.filter_map(validated).collect();
    addresses.sort_by(|one, other| (&one.service, &one.address).cmp(&(&other.service, &other.address)));
    // Two forwarders may have the same service.
    addresses.dedup_by(|duplicate, kept| {
        let is_same = kept.service == duplicate.service && kept.address == duplicate.address;
        if is_same {
            kept.connections = CONNECTIONS_MAX.min(kept.connections + duplicate.connections);
            if kept.health.parse() == Ok(Health::Unknown) {
                kept.health.clone_from(&duplicate.health);
            }
        }
        is_same
    });
    addresses.shrink_to_fit();
    Forwarding {
        addresses,
        // `copies` is the number of sessions that get this report. Sums over reports divide by it.
        copies: report.copies.max(1),
        partial: report.partial,
    }
}

/// One address of a report with canonical texts; `None` if its service or its address is malformed.
fn validated(reported: ForwardedAddress) -> Option<ForwardedAddress> {
    Some(ForwardedAddress {
        service: reported.service.parse::<ServiceName>().ok()?.to_string(),
        address: reported.address.parse::<Address>().ok()?.to_string(),
        health: <&str>::from(reported.health.parse().unwrap_or(Health::Unknown)).to_owned(),
        connections: reported.connections.min(CONNECTIONS_MAX),
        verdict: name(named(&reported.verdict)),
    })
}
