//! Converts services, and what routers report about their outputs and conditions.
//!
//! The *providers* of a service are the members under which the list names its servers.
//!
//! Terms: condition, output in `guide/concepts.md`.

use std::collections::BTreeSet;

use pilothouse_domain::controller_list::{Catalog, ControllerList};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::services::ServiceAddresses;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::events::{Severity, TEXT_CHARS_MAX};
use pilothouse_proto::router::{Conditions, Outputs, Providers, ReportedEvent, Service};

use crate::list_codec::list_version_to_wire;

/// Most sets of providers in a report, and most ids in each. A larger set may be cut off, because a service with that
/// many providers does not depend on a single member.
const PROVIDER_SETS_MAX: usize = 8;
const PROVIDERS_MAX: usize = 16;
/// Most conditions that a session remembers, and the length of their codes.
const CONDITIONS_MAX: usize = 4;
const CODE_CHARS_MAX: usize = 32;

pub fn to_wire(services: &ServiceAddresses) -> Vec<Service> {
    let service = |(name, addresses)| Service { name, addresses };
    services.texts().map(service).collect()
}

/// Converts services from a message, and leaves out what is malformed.
pub fn from_wire(services: &[Service]) -> ServiceAddresses {
    ServiceAddresses::lenient(
        services
            .iter()
            .map(|service| (service.name.as_str(), &service.addresses[..])),
    )
}

/// The report of a router whose oldest output uses this list. It names the sets of members that the router depends on:
/// for each service those that provide it, and the controllers themselves.
pub fn outputs(applied: &ControllerList) -> Outputs {
    let listed = applied.services().providers();
    let mut sets = vec![sorted_ids(applied.controllers().iter().map(|listed| listed.id))];
    for (name, backends) in Catalog::of(applied).iter() {
        // The catalog also has the services that the router has kept from earlier lists. But it names only one member
        // for each address, even if several list it. So the list's own providers are used where they exist.
        sets.push(match listed.get(name) {
            Some(members) => sorted_ids(members.iter().copied()),
            None => sorted_ids(backends.iter().map(|backend| backend.controller)),
        });
    }
    // The smallest sets come first, so that `bounded` keeps them.
    sets.sort_by_key(|set| (set.len(), set.clone()));
    sets.dedup();
    bounded(Outputs {
        applied: Some(list_version_to_wire(applied.version())),
        providers: sets.into_iter().map(|ids| Providers { ids }).collect(),
        followed: None,
    })
}

fn sorted_ids(ids: impl Iterator<Item = ControllerId>) -> Vec<u64> {
    Vec::from_iter(ids.map(ControllerId::get).collect::<BTreeSet<_>>())
}

/// A report within the limits.
pub fn bounded(outputs: Outputs) -> Outputs {
    let first = |set: &Providers| Providers {
        ids: set.ids.iter().copied().take(PROVIDERS_MAX).collect(),
    };
    Outputs {
        providers: outputs.providers.iter().take(PROVIDER_SETS_MAX).map(first).collect(),
        ..outputs
    }
}

/// The first errors and then the first warnings among a router's conditions, up to `CONDITIONS_MAX` in total. Each
/// keeps only its severity and the beginning of its code, message and hint.
pub fn gravest(conditions: &Conditions) -> Vec<ReportedEvent> {
    let graded = [Severity::Error, Severity::Warning].map(Severity::as_str).into_iter();
    let ordered = graded.flat_map(|severity| {
        conditions
            .events
            .iter()
            .filter(move |condition| condition.severity == severity)
    });
    let shortened = |condition: &ReportedEvent| ReportedEvent {
        severity: condition.severity.clone(),
        code: excerpt(&condition.code, CODE_CHARS_MAX),
        message: excerpt(&condition.message, TEXT_CHARS_MAX),
        hint: excerpt(&condition.hint, TEXT_CHARS_MAX),
        ..ReportedEvent::default()
    };
    ordered.take(CONDITIONS_MAX).map(shortened).collect()
}
