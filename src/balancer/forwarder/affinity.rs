//! The order in which a sticky forwarder prefers equal servers. It is rendezvous hashing, so routers spread evenly, and a
//! server that comes or goes moves only its own routers.
//!
//! Terms: sticky in `balancer/rules/forwarding.rs`.

use sha2::{Digest as _, Sha256};

use pilothouse_domain::ids::RouterId;
use pilothouse_domain::services::Address;

/// The weight of a server for a router; the router prefers the lowest. It must not change between releases, or an
/// upgrade would move the clients of every router.
pub(super) fn of(router: &RouterId, server: &Address) -> u64 {
    u64::from_be_bytes(Sha256::digest(format!("{router} {server}")).as_chunks().0[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choices(servers: usize) -> Vec<usize> {
        let addresses: Vec<_> = (0..servers)
            .map(|at| format!("10.0.0.{at}:5432").parse().unwrap())
            .collect();
        let routers = (0..1_200).map(|number| format!("edge-{number}").parse().unwrap());
        routers
            .map(|router| (0..servers).min_by_key(|at| of(&router, &addresses[*at])).unwrap())
            .collect()
    }

    #[test]
    fn routers_spread_evenly_and_move_only_to_a_new_server() {
        let after = choices(4);
        for server in 0..4 {
            assert!((260..340).contains(&after.iter().filter(|at| **at == server).count()));
        }
        assert!(
            choices(3)
                .into_iter()
                .zip(after)
                .all(|(old, new)| new == old || new == 3)
        );
    }
}
