//! Limits the calls of each connection, and closes connections that exceed the limits.
//!
//! Calls that the client cancels early have a separate limit, because a client that resets streams right after opening
//! them (CVE-2023-44487) causes far more work than it has itself.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use pilothouse_domain::rate_limit::{Bucket, Rate};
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
/// Calls of one connection that the client cancels before the response: a burst of 200, then 20 per second.
pub const DROPPED_CALLS_PER_CONNECTION: Rate = Rate {
    burst: 200,
    every_ms: 50,
};

/// Counts the calls of one connection against its limits.
#[derive(Debug)]
pub(super) struct CallLimits {
    since: Instant,
    calls: Rate,
    begun: Mutex<Bucket>,
    dropped: Mutex<Bucket>,
    close: CancellationToken,
}

impl CallLimits {
    /// `calls` limits the number of calls, and `close` closes the connection.
    pub(super) fn new(calls: Rate, close: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            since: Instant::now(),
            calls,
            begun: Mutex::default(),
            dropped: Mutex::default(),
            close,
        })
    }

    pub(super) fn begin(self: &Arc<Self>) -> Call {
        self.count(&self.begun, self.calls);
        Call(Some(self.clone()))
    }

    fn count(&self, bucket: &Mutex<Bucket>, rate: Rate) {
        if bucket.lock().take(rate, millis(self.since.elapsed())).is_err() {
            self.close.cancel();
        }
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
            limits.count(&limits.dropped, DROPPED_CALLS_PER_CONNECTION);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn closes_after(calls: u32, end: fn(Call)) -> bool {
        let limits = CallLimits::new(CALLS_PER_CONNECTION, CancellationToken::new());
        (0..calls).for_each(|_| end(limits.begin()));
        limits.close.is_cancelled()
    }

    #[test]
    fn cancelling_calls_closes_the_connection_early() {
        assert!(!closes_after(DROPPED_CALLS_PER_CONNECTION.burst, drop));
        assert!(closes_after(2 * DROPPED_CALLS_PER_CONNECTION.burst, drop));
    }

    #[test]
    fn too_many_calls_close_the_connection() {
        assert!(!closes_after(CALLS_PER_CONNECTION.burst, Call::answered));
        assert!(closes_after(2 * CALLS_PER_CONNECTION.burst, Call::answered));
    }
}
