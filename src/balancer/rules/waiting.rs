//! Decides which routers hold up a drain. A router without a session keeps its list, so no wait can prove that it has
//! followed. The command therefore stops waiting for a router that has been silent for too long.
//!
//! Terms: followed in `balancer/rules/drain_wait/mod.rs`.

/// The longest time that a running router needs to reach another controller. It covers 30 s until the router gives up a
/// silent session, 10 s of random delay, 5 s of backoff, and 7 s to connect and open the new session.
pub const AWAY_AFTER_MS: u64 = 55_000;

/// The last report of a router, even if its session has ended since.
#[derive(Debug, Clone, Copy, Default)]
pub struct LastReport {
    /// Whether the router sends no new clients to the drained servers.
    pub has_followed: bool,
    /// The router's open connections to the drained servers.
    pub connections: u64,
    /// Whether the router may have further connections that it cannot count, as behind a template.
    pub is_partial: bool,
}

/// What one router means for the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouterProgress {
    /// The router has not followed yet, so the command waits for it.
    Awaited,
    /// The router has been silent for too long. It no longer holds up the wait, and neither do its connections.
    Away,
    /// The router has followed. Its open connections still count.
    Followed,
}

/// Judges a router by its last report. `silent_ms` is the time for which the router has certainly been silent.
pub const fn progress(last: LastReport, silent_ms: u64) -> RouterProgress {
    let has_left = last.has_followed && last.connections == 0 && !last.is_partial;
    if silent_ms >= AWAY_AFTER_MS && !has_left {
        RouterProgress::Away
    } else if last.has_followed {
        RouterProgress::Followed
    } else {
        RouterProgress::Awaited
    }
}

#[cfg(test)]
mod tests {
    use super::RouterProgress::{Awaited, Away, Followed};
    use super::*;

    #[test]
    fn a_router_is_awaited_until_it_follows_or_is_away() {
        for (has_followed, connections, expected) in [
            (false, 0, [Awaited, Away]),
            (true, 1, [Followed, Away]),
            (true, 0, [Followed; 2]),
        ] {
            let last = LastReport {
                has_followed,
                connections,
                is_partial: false,
            };
            assert_eq!([54_999, 55_000].map(|silent_ms| progress(last, silent_ms)), expected);
        }
    }
}
