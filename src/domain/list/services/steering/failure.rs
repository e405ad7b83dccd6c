//! When a failed health check ends the open connections of an address. Failing is not dead: a server that still
//! responds finishes its work.

use std::time::Duration;

use crate::services::verdicts::RoutingVerdict;

/// How long another address must keep passing after a failed liveness check. A common dependency fails them all, but
/// not at the same moment.
const COMMON_FAULT_WINDOW: Duration = Duration::from_secs(3);

/// Why a forwarder has reset a connection. The names are labels of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ResetReason {
    Failing,
    Dead,
    NotLive,
    NotPrimary,
    Drained,
    /// The address has left the list, or the forwarder has left the configuration.
    Removed,
    /// The server's host does not acknowledge data.
    Lost,
    /// It was half-closed, and the connection limit was reached.
    Evicted,
    Shutdown,
}

/// The course of one address's failure, as a router sees it. Times are since any fixed moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Failure {
    /// Since when it fails while another address passes.
    since: Option<Duration>,
    not_live_since: Option<Duration>,
    /// All addresses have failed together. Each gets its grace, or the first to recover would get every client.
    is_shared: bool,
}

impl Failure {
    pub fn follow(&mut self, status: Option<RoutingVerdict>, any_passes: bool, now: Duration) {
        if matches!(status, None | Some(RoutingVerdict::Passing)) {
            *self = Self::default();
            return;
        }
        self.is_shared |= !any_passes;
        self.since = any_passes.then(|| self.since.unwrap_or(now));
        self.not_live_since = (status == Some(RoutingVerdict::NotLive)).then(|| self.not_live_since.unwrap_or(now));
    }

    /// Why its connections end now, if a passing address connects. `silence` is the time since it sent this router bytes.
    #[must_use]
    pub fn reset_reason(
        &self,
        status: RoutingVerdict,
        silence: Duration,
        grace: Duration,
        now: Duration,
    ) -> Option<ResetReason> {
        let since = self.since?;
        match status {
            RoutingVerdict::Reset => Some(ResetReason::Failing),
            _ if now >= since + grace => Some(ResetReason::Failing),
            _ if self.is_shared => None,
            RoutingVerdict::Dead { silent_ms } if silence.as_millis() >= silent_ms.into() => Some(ResetReason::Dead),
            _ => (now >= self.not_live_since? + COMMON_FAULT_WINDOW).then_some(ResetReason::NotLive),
        }
    }
}
