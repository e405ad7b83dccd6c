//! Divides the file descriptors of this process into connection limits for each port.
//!
//! A flood on one port must leave descriptors for the log, for peers, for operators and for probes.

use crate::list_publisher::SESSIONS_MAX;
use pilothouse_ops::http;
use pilothouse_raft::PEER_CONNECTIONS_MAX;

/// Most connections of operators, and of controllers that forward their requests.
const ADMIN_CONNECTIONS_MAX: usize = 256;
/// Most connections to the local socket. A client that fills the admin port must not keep operators from it.
const SOCKET_CONNECTIONS_MAX: usize = 32;
/// Descriptors reserved for the log, snapshots, outgoing connections to members, and listeners.
const KEPT_DESCRIPTORS: usize = 128;
/// The number of descriptors divided by this is the most that any port gets, except the router port.
const LARGEST_SHARE: usize = 16;

/// Most connections of each port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnectionQuotas {
    pub(crate) routers: usize,
    pub(crate) admins: usize,
    /// The Unix socket for operators on this host.
    pub(crate) socket: usize,
    pub(crate) peers: usize,
    /// The HTTP port, for health probes and metrics.
    pub(crate) probes: usize,
}

/// Most sessions of this process, if each has its own connection.
pub(crate) fn session_capacity() -> u64 {
    ConnectionQuotas::within(pilothouse_ops::host::descriptors::limit())
        .routers
        .min(SESSIONS_MAX) as u64
}

impl ConnectionQuotas {
    /// The limits for a process that may have this many descriptors.
    pub(crate) fn within(descriptors: u64) -> Self {
        let descriptors = usize::try_from(descriptors).unwrap_or(usize::MAX);
        let share = |wanted: usize| wanted.min(descriptors / LARGEST_SHARE).max(1);
        let admins = share(ADMIN_CONNECTIONS_MAX);
        let socket = share(SOCKET_CONNECTIONS_MAX);
        let peers = share(PEER_CONNECTIONS_MAX);
        let probes = share(http::CONNECTIONS_MAX);
        let left = descriptors.saturating_sub(KEPT_DESCRIPTORS + admins + socket + peers + probes);
        // More than the sessions, because a router that moves has two connections for a moment.
        let routers = (SESSIONS_MAX + SESSIONS_MAX / 4).min(left).max(1);
        Self {
            routers,
            admins,
            socket,
            peers,
            probes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_leave_descriptors_for_the_log_whatever_the_limit_is() {
        let places = ConnectionQuotas::within(1 << 20);
        assert_eq!(
            (places.routers, places.peers),
            (SESSIONS_MAX + SESSIONS_MAX / 4, PEER_CONNECTIONS_MAX)
        );
        for limit in [512, 1_024, 4_096, 20_000] {
            let ConnectionQuotas {
                routers,
                admins,
                socket,
                peers,
                probes,
            } = ConnectionQuotas::within(limit);
            let all = routers + admins + socket + peers + probes;
            assert!(all + KEPT_DESCRIPTORS <= limit as usize, "{all} of {limit}");
            assert!(
                routers > limit as usize / 4 && peers >= 32,
                "{routers} and {peers} of {limit}"
            );
        }
    }
}
