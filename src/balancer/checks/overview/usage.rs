//! Sums up what the routers of this controller report about their forwarders. Nothing here does I/O.
//!
//! A router reports the health of each server as its own clients have found it: up, down, unknown, or mute, which means
//! that the server accepts connections but sends nothing. A viewpoint is the set of a service's servers that are down
//! or mute for one router. The sums are fractions, because several controllers each count a share of a router.

use std::collections::{BTreeMap, BTreeSet};

use pilothouse_balancer_rules::forwarding::Health;
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_domain::controller_list::{Backend, Catalog};
use pilothouse_domain::services::definitions::Definitions;
use pilothouse_proto::admin::RouterGroup;
use pilothouse_proto::relay::{AddressUse, Applications, ServiceUse, Viewpoint};
use pilothouse_proto::router::{ForwardedAddress, Forwarding};
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::fleet::EXAMPLES;

/// Most viewpoints that a controller reports for a service. It keeps those with the most servers.
pub(super) const VIEWPOINTS_MAX: usize = 32;

/// The sums for the servers of a list and of the definitions. A report about any other address is ignored.
pub struct Usage<'a> {
    services: BTreeMap<&'a str, ServiceSums<'a>>,
    /// The routers that are too old to send a report.
    outdated: Option<RouterGroup>,
    /// The routers that also have outputs whose connections they cannot count.
    partial: Option<RouterGroup>,
}

#[derive(Default)]
struct ServiceSums<'a> {
    /// The servers in the list, by address. A drained server may be missing here, but its open connections are still
    /// counted in `uses`.
    listed: BTreeMap<String, &'a Backend>,
    uses: BTreeMap<String, AddressUse>,
    /// The routers that can use no healthy server of the service.
    cut_off: f64,
    /// The ids of the first few of those routers.
    examples: BTreeSet<String>,
    viewpoints: Vec<Viewpoint>,
}

impl<'a> Usage<'a> {
    pub fn new(catalog: &'a Catalog, definitions: &Definitions) -> Self {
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
    pub fn add(&mut self, router: &str, report: Option<&Forwarding>) {
        let Some(report) = report else {
            join(&mut self.outdated, 1, [router]);
            return;
        };
        if report.partial {
            join(&mut self.partial, 1, [router]);
        }
        // The router sends the same report to several controllers, so each of them counts only a share of it.
        let share = 1.0 / f64::from(report.copies);
        // `verdicts::bounded` has sorted the report by service, and has made `copies` at least 1.
        for seen in report.addresses.chunk_by(|server, next| server.service == next.service) {
            if let Some(sums) = self.services.get_mut(seen[0].service.as_str()) {
                sums.add_servers(seen, share);
                sums.add_faults(router, seen, share);
            }
        }
    }

    pub fn into_wire(self) -> Applications {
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
    /// Adds one router's `share` to the sums of each server in `seen`, its report on this service.
    fn add_servers(&mut self, seen: &[ForwardedAddress], share: f64) {
        // The router depends on a server that it reaches if no other undrained member has a server that may work for
        // it. `members` are the undrained members that have such a server.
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

    /// If a server is down or mute for the router, records the router's viewpoint, and whether the router is cut off.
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

/// Adds `count` routers to a group, which is created if it is `None`. `examples` fill up the few names that it keeps.
pub fn join<'a>(group: &mut Option<RouterGroup>, count: u64, examples: impl IntoIterator<Item = &'a str>) {
    let group = group.get_or_insert_default();
    group.count = group.count.saturating_add(count);
    for example in examples {
        if group.examples.len() < EXAMPLES && group.examples.iter().all(|known| known != example) {
            group.examples.push(example.to_owned());
        }
    }
}
