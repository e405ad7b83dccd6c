//! Converts the verdicts of checks, and bounds what routers report about their forwarders.

use pilothouse_domain::services::forwarding::Health;
use pilothouse_domain::services::verdicts::{ServiceView, Verdict, View};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_proto::router::{self as wire, ForwardedAddress, Forwarding};

/// Capability of routers that follow verdicts and report their connections, and of controllers that serve them.
pub const CAPABILITY: &str = "verdicts";
/// Most addresses in the report of a router.
pub const REPORTED_ADDRESSES_MAX: usize = 256;
/// Most connections that a router can report for one address, as many as a forwarder can have.
const CONNECTIONS_MAX: u64 = 1_000_000;

/// The view in a message that arrived at `now_ms`. Leaves out what is malformed.
#[must_use]
pub fn from_wire(verdicts: &wire::Verdicts, now_ms: i64) -> View {
    let dated = |one: &wire::Verdict| {
        let changed_ms = now_ms.saturating_sub_unsigned(one.age_ms);
        Some((one.address.parse().ok()?, (Verdict::of(one.passing), changed_ms)))
    };
    let service = |one: &wire::ServiceVerdicts| {
        let (primary, verdicts) = (one.primary, one.verdicts.iter().filter_map(dated).collect());
        Some((one.name.parse().ok()?, ServiceView { primary, verdicts }))
    };
    verdicts.services.iter().filter_map(service).collect()
}

/// The stable name of a verdict; empty for none.
#[must_use]
pub fn name(verdict: Option<Verdict>) -> String {
    verdict.map_or("", Into::into).to_owned()
}

/// The verdict with this name.
#[must_use]
pub fn named(name: &str) -> Option<Verdict> {
    [Verdict::Passing, Verdict::Failing]
        .into_iter()
        .find(|verdict| <&str>::from(verdict) == name)
}

/// A report within the limits, whose texts are safe to show and which has each address once.
#[must_use]
pub fn bounded(report: Forwarding) -> Forwarding {
    let valid = |one: ForwardedAddress| {
        Some(ForwardedAddress {
            service: one.service.parse::<ServiceName>().ok()?.to_string(),
            address: one.address.parse::<Address>().ok()?.to_string(),
            health: <&str>::from(one.health.parse().unwrap_or(Health::Unknown)).to_owned(),
            connections: one.connections.min(CONNECTIONS_MAX),
            verdict: name(named(&one.verdict)),
        })
    };
    let first = report.addresses.into_iter().take(REPORTED_ADDRESSES_MAX);
    let mut addresses: Vec<_> = first.filter_map(valid).collect();
    addresses.sort_by(|one, other| (&one.service, &one.address).cmp(&(&other.service, &other.address)));
    // Two forwarders may have the same service.
    addresses.dedup_by(|other, one| {
        let is_same = one.service == other.service && one.address == other.address;
        if is_same {
            one.connections = CONNECTIONS_MAX.min(one.connections + other.connections);
            if one.health.parse() == Ok(Health::Unknown) {
                one.health.clone_from(&other.health);
            }
        }
        is_same
    });
    addresses.shrink_to_fit();
    Forwarding {
        addresses,
        copies: report.copies.max(1),
        partial: report.partial,
    }
}
