//! Resolves the host names of services for templates. nginx and HAProxy do that only when they load a file: one does not
//! start without an answer, and the other never asks again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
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
    pub(super) fn follow(&mut self, list: &ListView) {
        let addresses = list.services.values().flatten().filter(|one| one.ip.is_none());
        let cached = |address: &Address| {
            let new = || {
                Arc::new(CachedName::new(
                    Resolver::system(),
                    address.endpoint().name_to_resolve(),
                ))
            };
            (address.clone(), self.0.get(address).cloned().unwrap_or_else(new))
        };
        self.0 = addresses.map(|one| cached(&one.backend.address)).collect();
    }

    pub(super) async fn resolve(&self) -> Resolved {
        let found = join_all(self.0.values().map(|name| name.addresses())).await;
        let with_port = |address: &Address, mut ips: Vec<_>| {
            // Another order must not reload the program.
            ips.sort_unstable();
            ips.into_iter()
                .map(|ip| SocketAddr::new(ip, address.endpoint().port()))
                .collect()
        };
        let each = self.0.keys().zip(found);
        each.map(|(address, ips)| (address.clone(), ips.map(|ips| with_port(address, ips))))
            .collect()
    }
}
