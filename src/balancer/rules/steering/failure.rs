//! Decides when a failed health check ends the open connections of an address. A failing server is not necessarily
//! dead, and a server that still responds may finish its work.
//!
//! A router keeps one `ServerFailure` for each address of a forwarder. The *connection grace* is the forwarder's
//! `grace_s`, the time that open connections get to finish. The *liveness check* is a second URL, which tells a broken
//! server from one that shuts down.

use std::time::Duration;

use crate::verdicts::RoutingVerdict;

/// How long another address must keep passing after a failed liveness check. A common dependency fails all servers, but
/// not at the same moment.
const COMMON_FAULT_WINDOW: Duration = Duration::from_secs(3);

/// Why a forwarder has reset a connection. The names are labels of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ResetReason {
    /// The server fails its check, and its grace is over or the check has `on_failure = "reset"`.
    Failing,
    /// The server has responded to no check for three timeouts, and has sent this router nothing for as long.
    Dead,
    /// The server fails its liveness check too.
    NotLive,
    NotPrimary,
    /// The server's host is drained, and the grace is over.
    Drained,
    /// The address has left the list, or the forwarder has left the configuration. A drained server of a service
    /// without a primary leaves the list too.
    Removed,
    /// The server's host does not acknowledge data.
    Lost,
    /// The connection was half-closed, and the connection limit was reached.
    Evicted,
    Shutdown,
}

/// The course of one address's failure, as a router sees it. Times are since any fixed moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServerFailure {
    /// Since when the address has failed while another address passes.
    since: Option<Duration>,
    not_live_since: Option<Duration>,
    /// Whether all addresses have failed together. Each then gets its grace, or the first to recover would get every
    /// client.
    is_shared: bool,
}

impl ServerFailure {
    /// Records the address's current verdict, and whether any address of the service passes. `status` is `None` without
    /// a verdict, which ends the failure as a pass does.
    pub fn follow(&mut self, status: Option<RoutingVerdict>, any_passes: bool, now: Duration) {
        if matches!(status, None | Some(RoutingVerdict::Passing)) {
            *self = Self::default();
            return;
        }
        self.is_shared |= !any_passes;
        self.since = any_passes.then(|| self.since.unwrap_or(now));
        self.not_live_since = (status == Some(RoutingVerdict::NotLive)).then(|| self.not_live_since.unwrap_or(now));
    }

    /// Returns why the address's connections end now, provided that a passing address connects. `silence` is the time
    /// since the address sent any bytes to this router.
    pub fn reset_reason(
        &self,
        status: RoutingVerdict,
        silence: Duration,
        grace: Duration,
        now: Duration,
    ) -> Option<ResetReason> {
        // A verdict ends no connection unless this address fails and another one passes.
        let since = self.since?;
        if status == RoutingVerdict::Reset || now >= since + grace {
            return Some(ResetReason::Failing);
        }
        if self.is_shared {
            return None;
        }
        if let RoutingVerdict::Dead { silent_ms } = status
            && silence.as_millis() >= silent_ms.into()
        {
            return Some(ResetReason::Dead);
        }
        let not_live_since = self.not_live_since?;
        (now >= not_live_since + COMMON_FAULT_WINDOW).then_some(ResetReason::NotLive)
    }
}
