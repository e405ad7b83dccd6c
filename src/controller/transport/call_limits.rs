//! Limits the calls of each connection, and notes when it exceeds the limits, so that the server closes it.
//!
//! Calls that the client cancels early have a separate limit, because resetting streams right after opening them
//! (CVE-2023-44487) costs the server far more than the client.
//!
//! All connections with one certificate share the limit of cancelled calls, because each new connection would otherwise
//! bring a new burst. The connections of a router also share the limit of all calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::rate_limits::PACED_ROUTERS_MAX;
use pilothouse_domain::access::Bearer;
use pilothouse_domain::principal::Role;
use pilothouse_domain::rate_limit::{Bucket, KeyedLimiter, Rate};
use pilothouse_domain::timing::millis;

/// Calls of one connection: a burst of 2,000, then 1,000 per second.
pub const CALLS_PER_CONNECTION: Rate = Rate {
    burst: 2_000,
    every_ms: 1,
};
/// Calls of a connection without a certificate on ports where it can only request one: a burst of 32, then 2 per
/// second.
pub const ANONYMOUS_CALLS: Rate = Rate {
    burst: 32,
    every_ms: 500,
};
/// Calls that a client cancels before the response: a burst of 200, then 20 per second.
pub const CANCELLED_CALLS: Rate = Rate {
    burst: 200,
    every_ms: 50,
};

/// The calls on one port, by certificate.
#[derive(Debug)]
pub(crate) struct CertificateCalls {
    since: Instant,
    begun: Mutex<KeyedLimiter<Bearer>>,
    cancelled: Mutex<KeyedLimiter<Bearer>>,
    throttle: pilothouse_ops::LogThrottle,
}

impl Default for CertificateCalls {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            throttle: pilothouse_ops::LogThrottle::new(),
            begun: Mutex::new(KeyedLimiter::new(CALLS_PER_CONNECTION, PACED_ROUTERS_MAX)),
            cancelled: Mutex::new(KeyedLimiter::new(CANCELLED_CALLS, PACED_ROUTERS_MAX)),
        }
    }
}

/// Counts the calls of one connection against its limits.
#[derive(Debug)]
pub(crate) struct CallLimits {
    shared: Arc<CertificateCalls>,
    bearer: Option<Bearer>,
    calls: Rate,
    begun: Mutex<Bucket>,
    cancelled: Mutex<Bucket>,
    /// Set by the first call above a limit, and never cleared.
    is_exceeded: AtomicBool,
}

impl CallLimits {
    /// `bearer` is the client's certificate; `None` if it has no valid one. `calls` is the rate for this connection. It
    /// does not apply to a router's certificate, whose calls are counted in `shared`.
    pub(crate) fn new(shared: Arc<CertificateCalls>, bearer: Option<Bearer>, calls: Rate) -> Arc<Self> {
        Arc::new(Self {
            shared,
            bearer,
            calls,
            begun: Mutex::default(),
            cancelled: Mutex::default(),
            is_exceeded: AtomicBool::new(false),
        })
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    /// Counts a new call. A call above the limit is not rejected here: the server sees `is_exceeded`, and closes the
    /// connection.
    pub(crate) fn begin(self: &Arc<Self>) -> PendingCall {
        // Only routers share this limit among their connections. An operator's scripts may run many commands at once.
        let router = self
            .bearer
            .as_ref()
            .filter(|bearer| matches!(bearer.role, Role::Router(_)));
        self.count(router, &self.shared.begun, &self.begun, self.calls);
        PendingCall(Some(self.clone()))
    }

    /// Counts a call in `shared` if there is a `bearer`, and otherwise in `own` at `rate`. Above the limit, it marks
    /// the connection as exceeded.
    fn count(&self, bearer: Option<&Bearer>, shared: &Mutex<KeyedLimiter<Bearer>>, own: &Mutex<Bucket>, rate: Rate) {
        let now_ms = millis(self.shared.since.elapsed());
        let allowed = match bearer {
            Some(bearer) => shared.lock().take(bearer, now_ms),
            None => own.lock().take(rate, now_ms),
        };
        if allowed.is_err() && !self.is_exceeded.swap(true, Ordering::Relaxed) && self.shared.throttle.allow() {
            let role = self.bearer.as_ref().map(|bearer| bearer.role.to_string());
            tracing::warn!(
                role,
                "closed a connection for too many calls: see `pilothouse help limits`"
            );
        }
    }
}

/// A call in progress. Dropping it before the response counts as cancelled.
pub(crate) struct PendingCall(Option<Arc<CallLimits>>);

impl PendingCall {
    /// Ends the call without counting it as cancelled.
    pub(crate) fn answered(mut self) {
        self.0 = None;
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some(limits) = &self.0 {
            limits.count(
                limits.bearer.as_ref(),
                &limits.shared.cancelled,
                &limits.cancelled,
                CANCELLED_CALLS,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a new connection of this router, or one without a certificate, is closed after these calls.
    fn closes_after(port: &Arc<CertificateCalls>, router: Option<&str>, calls: u32, end: fn(PendingCall)) -> bool {
        let bearer = router.map(|id| Bearer {
            role: Role::Router(id.parse().unwrap()),
            made_s: 0,
        });
        let limits = CallLimits::new(port.clone(), bearer, CALLS_PER_CONNECTION);
        (0..calls).for_each(|_| end(limits.begin()));
        limits.is_exceeded()
    }

    #[test]
    fn cancelling_calls_closes_the_connection_early() {
        let port = Arc::default();
        assert!(closes_after(&port, None, 2 * CANCELLED_CALLS.burst, drop));
        assert!(!closes_after(&port, None, CANCELLED_CALLS.burst, drop));
    }

    #[test]
    fn new_connection_does_not_renew_the_bursts_of_a_router() {
        let (port, burst) = (Arc::default(), CALLS_PER_CONNECTION.burst);
        assert!(!closes_after(&port, Some("edge-3"), burst, PendingCall::answered));
        assert!(closes_after(&port, Some("edge-3"), burst, PendingCall::answered));
        assert!(!closes_after(&port, Some("edge-1"), CANCELLED_CALLS.burst, drop));
        assert!(closes_after(&port, Some("edge-1"), CANCELLED_CALLS.burst, drop));
        assert!(!closes_after(&port, Some("edge-1"), 100, PendingCall::answered));
        assert!(!closes_after(&port, Some("edge-2"), CANCELLED_CALLS.burst, drop));
    }

    #[test]
    fn too_many_calls_close_the_connection() {
        let (port, burst) = (Arc::default(), CALLS_PER_CONNECTION.burst);
        assert!(!closes_after(&port, None, burst, PendingCall::answered));
        assert!(closes_after(&port, None, 2 * burst, PendingCall::answered));
    }
}
