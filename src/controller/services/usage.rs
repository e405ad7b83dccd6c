//! Sums up what the routers of this controller report about their forwarders. Nothing here does I/O.

use std::collections::{BTreeMap, BTreeSet};

use pilothouse_domain::controller_list::{Backend, Catalog};
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_domain::services::forwarding::Health;
use pilothouse_domain::services::verdicts::Verdict;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::{AddressUse, Applications, ServiceUse, Viewpoint};
use pilothouse_proto::router::{ForwardedAddress, Forwarding};
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::fleet::EXAMPLES;

/// Most different sets of unusable servers that a controller reports for a service. It keeps the largest.
pub(super) const VIEWPOINTS_MAX: usize = 32;

/// The sums for the servers of a list and of the definitions. A report about any other address is ignored.
pub(super) struct Usage<'a> {
    services: BTreeMap<&'a str, ServiceSums<'a>>,
    outdated: Option<RouterGroup>,
    partial: Option<RouterGroup>,
}

#[derive(Default)]
struct ServiceSums<'a> {
    /// The servers in the list, by address. Drained servers are missing here, but their open connections are still
    /// counted.
    listed: BTreeMap<String, &'a Backend>,
    uses: BTreeMap<String, AddressUse>,
    cut_off: f64,
    examples: BTreeSet<String>,
    viewpoints: Vec<Viewpoint>,
}

impl<'a> Usage<'a> {
    pub(super) fn new(catalog: &'a Catalog, definitions: &Definitions) -> Self {
        let mut services = BTreeMap::new();
        for (name, backends) in catalog.iter() {
            let mut sums = ServiceSums::default();
            for backend in backends {
                sums.listed.insert(backend.address.to_string(), backend);
                sums.uses.entry(backend.address.to_string()).or_default();
            }
            for address in definitions
                .services
                .get(name)
                .iter()
                .flat_map(|stored| &stored.addresses)
            {
                sums.uses.entry(address.to_string()).or_default();
            }
            services.insert(name.as_str(), sums);
        }
        Self {
            services,
            outdated: None,
            partial: None,
        }
    }

    /// Counts a router with outputs. `report` is `None` if it is too old to send one.
    pub(super) fn add(&mut self, router: &str, report: Option<&Forwarding>) {
        let Some(report) = report else {
            join(&mut self.outdated, 1, [router]);
            return;
        };
        if report.partial {
            join(&mut self.partial, 1, [router]);
        }
        // The router sends the same report to several controllers, so each of them counts only a share of it.
        let share = 1.0 / f64::from(report.copies);
        for seen in report.addresses.chunk_by(|server, next| server.service == next.service) {
            if let Some(sums) = self.services.get_mut(seen[0].service.as_str()) {
                sums.add_servers(seen, share);
                sums.add_faults(router, seen, share);
            }
        }
    }

    pub(super) fn into_wire(self) -> Applications {
        let mut applications = Applications {
            outdated: self.outdated,
            partial: self.partial,
            ..Applications::default()
        };
        for (service, sums) in self.services {
            for (address, used) in sums.uses.into_iter().filter(|(_, used)| used.routers > 0.0) {
                applications.uses.push(AddressUse {
                    service: service.to_owned(),
                    address,
                    ..used
                });
            }
            applications.services.push(ServiceUse {
                service: service.to_owned(),
                cut_off: sums.cut_off,
                examples: sums.examples.into_iter().collect(),
                viewpoints: sums.viewpoints,
            });
        }
        applications
    }
}

impl ServiceSums<'_> {
    fn add_servers(&mut self, seen: &[ForwardedAddress], share: f64) {
        let may_work = seen.iter().filter(|server| health(server) != Health::Down);
        let serving = may_work
            .filter_map(|server| self.listed.get(&server.address))
            .filter(|backend| !backend.drained);
        let members: Vec<_> = serving.map(|backend| backend.controller).collect();
        for server in seen {
            let Some(sums) = self.uses.get_mut(&server.address) else {
                continue;
            };
            sums.routers += share;
            sums.connections += share * server.connections as f64;
            match health(server) {
                Health::Down => sums.down += share,
                Health::Up | Health::Mute => {
                    sums.up += share;
                    let owner = self.listed.get(&server.address).map(|backend| backend.controller);
                    if members.iter().all(|member| Some(*member) == owner) {
                        sums.dependent += share;
                    }
                }
                _ => {}
            }
            if health(server) == Health::Mute {
                sums.mute += share;
            }
        }
    }

    fn add_faults(&mut self, router: &str, seen: &[ForwardedAddress], share: f64) {
        if !seen.iter().any(|server| health(server).is_faulty()) {
            return;
        }
        let listed: Vec<_> = seen
            .iter()
            .filter(|server| self.listed.contains_key(&server.address))
            .collect();
        if is_cut_off(&listed) {
            self.cut_off += share;
            self.examples.insert(router.to_owned());
            if self.examples.len() > EXAMPLES {
                self.examples.pop_last();
            }
        }
        let viewpoint = Viewpoint {
            down: addresses_with(&listed, Health::Down),
            mute: addresses_with(&listed, Health::Mute),
        };
        if !self.viewpoints.contains(&viewpoint) {
            self.viewpoints.push(viewpoint);
            self.viewpoints
                .sort_by_key(|viewpoint| std::cmp::Reverse(viewpoint.down.len() + viewpoint.mute.len()));
            self.viewpoints.truncate(VIEWPOINTS_MAX);
        }
    }
}

fn health(server: &ForwardedAddress) -> Health {
    server.health.parse().unwrap_or(Health::Unknown)
}

fn addresses_with(servers: &[&ForwardedAddress], wanted: Health) -> Vec<String> {
    let matching = servers.iter().filter(|server| health(server) == wanted);
    matching.map(|server| server.address.clone()).collect()
}

/// Whether a router can use none of the servers that pass their check, or none at all in a service without a check.
fn is_cut_off(servers: &[&ForwardedAddress]) -> bool {
    let mut known_verdicts = servers.iter().filter_map(|server| verdicts::named(&server.verdict));
    // This is `None` if no server passes, and then it selects the servers that have no verdict.
    let best = known_verdicts.find(|verdict| *verdict == Verdict::Passing);
    let healthy: Vec<_> = servers
        .iter()
        .filter(|server| verdicts::named(&server.verdict) == best)
        .collect();
    !healthy.is_empty() && healthy.iter().all(|server| health(server).is_faulty())
}

/// Adds routers to a group.
pub(crate) fn join<'a>(group: &mut Option<RouterGroup>, count: u64, examples: impl IntoIterator<Item = &'a str>) {
    let group = group.get_or_insert_default();
    group.count = group.count.saturating_add(count);
    for example in examples {
        if group.examples.len() < EXAMPLES && group.examples.iter().all(|known| known != example) {
            group.examples.push(example.to_owned());
        }
    }
}
