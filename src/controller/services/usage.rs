//! Sums up what the routers of this controller report about their forwarders. Pure.

use std::collections::BTreeMap;

use pilothouse_domain::controller_list::{Backend, Catalog};
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::services::forwarding::Health;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::{AddressUse, Applications};
use pilothouse_proto::router::Forwarding;
use pilothouse_rpc::fleet::EXAMPLES;

/// The sums for the addresses of a list. A report about any other address is ignored.
pub(super) struct Usage<'a> {
    /// By service and address.
    uses: BTreeMap<&'a str, BTreeMap<String, (&'a Backend, AddressUse)>>,
    outdated: Option<RouterGroup>,
    partial: Option<RouterGroup>,
}

impl<'a> Usage<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Self {
        let unused = |backend: &'a Backend| (backend.address.to_string(), (backend, AddressUse::default()));
        let services = catalog.iter();
        Self {
            uses: services
                .map(|(name, all)| (name.as_str(), all.iter().map(unused).collect()))
                .collect(),
            outdated: None,
            partial: None,
        }
    }

    /// Counts a router with outputs. `report` is `None` if it is too old to send one.
    pub(super) fn add(&mut self, router: &str, report: Option<&Forwarding>) {
        let Some(report) = report else {
            return join(&mut self.outdated, 1, [router]);
        };
        if report.partial {
            join(&mut self.partial, 1, [router]);
        }
        let share = 1.0 / f64::from(report.copies);
        for seen in report.addresses.chunk_by(|one, next| one.service == next.service) {
            let Some(listed) = self.uses.get_mut(seen[0].service.as_str()) else {
                continue;
            };
            let may_work = seen.iter().filter(|one| one.health.parse() != Ok(Health::Down));
            let serving = may_work
                .filter_map(|one| listed.get(&one.address))
                .filter(|(at, _)| !at.drained);
            let members: Vec<_> = serving.map(|(at, _)| at.controller).collect();
            for one in seen {
                let Some((backend, sums)) = listed.get_mut(&one.address) else {
                    continue;
                };
                sums.routers += share;
                sums.connections += share * one.connections as f64;
                match one.health.parse() {
                    Ok(Health::Down) => sums.down += share,
                    Ok(Health::Up | Health::Mute) => {
                        sums.up += share;
                        if members.iter().all(|member| *member == backend.controller) {
                            sums.dependent += share;
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    pub(super) fn into_wire(self) -> Applications {
        let mut uses = Vec::new();
        for (service, listed) in self.uses {
            let used = listed.into_iter().filter(|(_, (_, sums))| sums.routers > 0.0);
            let service = || service.to_owned();
            uses.extend(used.map(|(address, (_, sums))| AddressUse {
                service: service(),
                address,
                ..sums
            }));
        }
        Applications {
            uses,
            outdated: self.outdated,
            partial: self.partial,
            ..Applications::default()
        }
    }
}

/// Adds routers to a group.
pub(super) fn join<'a>(group: &mut Option<RouterGroup>, count: u64, examples: impl IntoIterator<Item = &'a str>) {
    let group = group.get_or_insert_default();
    group.count = group.count.saturating_add(count);
    for example in examples {
        if group.examples.len() < EXAMPLES && group.examples.iter().all(|known| known != example) {
            group.examples.push(example.to_owned());
        }
    }
}

/// Adds the stored addresses that the list lacks. Their open connections are still counted.
pub(super) fn with_drained(listed: &Catalog, definitions: &Definitions) -> Catalog {
    let mut all = Vec::new();
    for (name, backends) in listed.iter() {
        all.extend(backends.iter().map(|backend| (name.clone(), backend.clone())));
        for address in definitions
            .services
            .get(name)
            .into_iter()
            .flat_map(|definition| &definition.addresses)
        {
            let mut backend = backends[0].clone();
            backend.address = address.clone();
            backend.drained = true;
            all.push((name.clone(), backend));
        }
    }
    all.into_iter().collect()
}
