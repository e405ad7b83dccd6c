//! Limits the calls of each connection, and closes connections that exceed the limits.
//!
//! Calls that the client cancels early have a separate limit, because a client that resets streams right after opening
//! them (CVE-2023-44487) causes far more work than it has itself. All connections of a certificate share that limit:
//! otherwise such a client would get a new burst with each connection.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::rate_limits::PACED_ROUTERS_MAX;
use pilothouse_domain::access::Bearer;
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
/// Calls that a client cancels before the response, for each certificate, or else for each connection: a burst of 200,
/// then 20 per second.
pub const CANCELLED_CALLS: Rate = Rate {
    burst: 200,
    every_ms: 50,
};

/// The cancelled calls of all certificates on one port.
#[derive(Debug)]
pub(super) struct Cancellations {
    since: Instant,
    by_certificate: Mutex<KeyedLimiter<Bearer>>,
}

impl Default for Cancellations {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            by_certificate: Mutex::new(KeyedLimiter::new(CANCELLED_CALLS, PACED_ROUTERS_MAX)),
        }
    }
}

/// Counts the calls of one connection against its limits.
#[derive(Debug)]
pub(super) struct CallLimits {
    port: Arc<Cancellations>,
    bearer: Option<Bearer>,
    calls: Rate,
    begun: Mutex<Bucket>,
    /// Used only without a certificate.
    cancelled: Mutex<Bucket>,
    close: CancellationToken,
}

impl CallLimits {
    /// `calls` limits the number of calls, and `close` closes the connection.
    pub(super) fn new(
        port: Arc<Cancellations>,
        bearer: Option<Bearer>,
        calls: Rate,
        close: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            port,
            bearer,
            calls,
            begun: Mutex::default(),
            cancelled: Mutex::default(),
            close,
        })
    }

    pub(super) fn begin(self: &Arc<Self>) -> Call {
        if self.begun.lock().take(self.calls, self.now_ms()).is_err() {
            self.close.cancel();
        }
        Call(Some(self.clone()))
    }

    fn count_cancelled(&self) {
        let allowed = match &self.bearer {
            Some(bearer) => self.port.by_certificate.lock().take(bearer, self.now_ms()),
            None => self.cancelled.lock().take(CANCELLED_CALLS, self.now_ms()),
        };
        if allowed.is_err() {
            self.close.cancel();
        }
    }

    fn now_ms(&self) -> u64 {
        millis(self.port.since.elapsed())
    }
}

/// A call in progress. Dropping it before the response counts as cancelled.
pub(super) struct Call(Option<Arc<CallLimits>>);

impl Call {
    pub(super) fn answered(mut self) {
        self.0 = None;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(limits) = &self.0 {
            limits.count_cancelled();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::principal::Role;

    /// Whether a new connection of this router, or one without a certificate, is closed after these calls.
    fn closes_after(port: &Arc<Cancellations>, router: Option<&str>, calls: u32, end: fn(Call)) -> bool {
        let bearer = router.map(|id| Bearer {
            role: Role::Router(id.parse().unwrap()),
            made_s: 0,
        });
        let limits = CallLimits::new(port.clone(), bearer, CALLS_PER_CONNECTION, CancellationToken::new());
        (0..calls).for_each(|_| end(limits.begin()));
        limits.close.is_cancelled()
    }

    #[test]
    fn cancelling_calls_closes_the_connection_early() {
        let port = Arc::default();
        assert!(closes_after(&port, None, 2 * CANCELLED_CALLS.burst, drop));
        assert!(!closes_after(&port, None, CANCELLED_CALLS.burst, drop));
    }

    #[test]
    fn new_connection_does_not_renew_the_burst_of_cancelled_calls() {
        let port = Arc::default();
        assert!(!closes_after(&port, Some("edge-1"), CANCELLED_CALLS.burst, drop));
        assert!(closes_after(&port, Some("edge-1"), CANCELLED_CALLS.burst, drop));
        assert!(!closes_after(&port, Some("edge-1"), 100, Call::answered));
        assert!(!closes_after(&port, Some("edge-2"), CANCELLED_CALLS.burst, drop));
    }

    #[test]
    fn too_many_calls_close_the_connection() {
        let (port, burst) = (Arc::default(), CALLS_PER_CONNECTION.burst);
        assert!(!closes_after(&port, None, burst, Call::answered));
        assert!(closes_after(&port, None, 2 * burst, Call::answered));
    }
}
