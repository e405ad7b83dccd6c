//! Resolves the host names of services for templates. nginx and HAProxy resolve names only when they load a file, so
//! they miss a later change of an address. nginx also refuses to start if a name has no address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::outputs::ListView;
use pilothouse_domain::services::Address;
use pilothouse_net::{CachedName, Resolver};
use pilothouse_ops::join_all;

/// The IP addresses of each name with its port, or why it has none.
pub(super) type Resolved = BTreeMap<Address, Result<Vec<SocketAddr>, String>>;

#[derive(Clone, Default)]
pub(super) struct Names(BTreeMap<Address, Arc<CachedName>>);

impl Names {
    /// Keeps the host names of this list's services, and forgets all others.
    pub(super) fn set_names(&mut self, list: &ListView) {
        let mut names = BTreeMap::new();
        for server in list.services.values().flatten().filter(|server| server.ip.is_none()) {
            let address = &server.backend.address;
            let name = match self.0.get(address) {
                Some(name) => name.clone(),
                None => Arc::new(CachedName::new(
                    Resolver::system(),
                    address.endpoint().name_to_resolve(),
                )),
            };
            names.insert(address.clone(), name);
        }
        self.0 = names;
    }

    pub(super) async fn resolve(&self) -> Resolved {
        let found = join_all(self.0.values().map(|name| name.addresses())).await;
        let mut resolved = Resolved::new();
        for (address, ips) in self.0.keys().zip(found) {
            resolved.insert(
                address.clone(),
                ips.map(|ips| with_port(ips, address.endpoint().port())),
            );
        }
        resolved
    }
}

/// The addresses are sorted, because another order alone must not reload the program.
fn with_port(mut ips: Vec<IpAddr>, port: u16) -> Vec<SocketAddr> {
    ips.sort_unstable();
    ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
}
