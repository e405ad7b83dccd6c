//! Ends the connections that an outdated answer for the primary's name has led to another server. Containers exchange
//! their addresses when they restart, and a pool that reconnects in that moment would stay with a replica for good.
//!
//! Such connections are *strays*. The forwarder looks for them about once a second.

use parking_lot::Mutex;

use super::connections::Connections;
use super::targets::Targets;
use pilothouse_balancer_rules::steering::ResetReason;
use pilothouse_net::ServerName;

/// Resets the connections to the primary whose peer address now belongs to another server. It is not enough that the
/// primary's name no longer has the address, because a name may answer with changing addresses of one server.
pub(super) fn reset(targets: &Mutex<Targets>, connections: &Connections) {
    let primary = targets.lock().passing_primary();
    let Some(primary) = primary.filter(|primary| primary.connections() > 0) else {
        return;
    };
    let Some(name) = &primary.name else { return };
    // `keep_fresh` keeps the background look-ups of a name running, and `known` returns their latest result.
    name.keep_fresh();
    let primary_addresses = primary.known();
    let mut strays = connections.peers(&primary);
    strays.retain(|peer| !primary_addresses.contains(peer));
    if strays.is_empty() {
        return;
    }
    let listed = targets.lock().listed();
    for other in listed.iter().filter(|other| other.address != primary.address) {
        other.name.iter().for_each(ServerName::keep_fresh);
        for peer in other.known().into_iter().filter(|peer| strays.contains(peer)) {
            connections.reset_at(peer, ResetReason::NotPrimary);
        }
    }
}
