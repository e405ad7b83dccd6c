//! Leaves a server early if its host is off: it acknowledges no bytes, and answers no probe.
//!
//! A busy server's kernel still acknowledges bytes, but a dead host acknowledges nothing. A connection is reset when
//! its bytes have waited 1 s, the server has sent this router nothing in that time, and it ignores new connections too.
//! The server must not be a primary, and the router must reach another server that passes the check. While the silent
//! server still passes its check, that other server must be on another host than the router, because a local connection
//! does not prove that the network works. With `lost_after_s` above 30, the silent server must also fail its check.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::connections::CLOSING_INTERVAL;
use super::target::Target;
use super::{Forwarder, sockets, trace};
use pilothouse_balancer_rules::silence::Alternative;
use pilothouse_domain::retry;

/// The number of probes, which is enough that a lossy link carries one. The first answer ends them.
const PROBES: u32 = 10;
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

impl Forwarder {
    /// Applies the rule above. `Forwarder::watch` calls it for a `server` that has missed several retransmissions.
    /// `suspect` is the listed address that has led to that server, and `round_trip` is the longest round trip that the
    /// kernel expects.
    pub(super) async fn leave_dead_host(
        self: Arc<Self>,
        suspect: Arc<Target>,
        server: SocketAddr,
        round_trip: Duration,
    ) {
        // `needed` says which other servers count as an alternative. Without it, the rule does not apply now.
        let Some(needed) = self.targets.lock().alternative_to(&suspect, self.config.is_patient()) else {
            return;
        };
        let mut alternatives = self.targets.lock().passing();
        if needed == Alternative::OnAnotherHost {
            alternatives.retain(|target| !target.known().iter().any(|at| sockets::is_own(at.ip())));
        }
        let patience = round_trip + retry::spread(CLOSING_INTERVAL, (self.tasks.random)());
        // The alternatives are probed first. That shows that the router's own link works while the server is probed.
        if trace::any(alternatives.into_iter().map(Target::probe)).await && !answers_within(server, patience).await {
            // The address is marked as failed, so that clients that reconnect need not wait for this host again. A name
            // that also leads to other hosts is not marked.
            if suspect.known() == [server] {
                suspect.failed(&"its host answers nothing");
            }
            self.connections.reset_overdue(server);
        }
    }
}

async fn answers_within(server: SocketAddr, patience: Duration) -> bool {
    let probes = (0..PROBES).map(async |nth| {
        sleep(PROBE_INTERVAL * nth).await;
        sockets::answers(server).await
    });
    timeout(patience, trace::any(probes)).await == Ok(true)
}
