//! Finds *twins*: router ids that two hosts use. When a router registers from a new start of its process, the earlier
//! process is superseded. If that earlier process keeps opening sessions, it still runs somewhere.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pilothouse_domain::ids::RouterId;

/// An id is forgotten after this long without such a session. A superseded router of 0.12 pauses for up to half of it.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(20 * 60);
/// Most ids that are tracked.
const TWINS_MAX: usize = 64;

/// For each id, whether a superseded process has opened a session more than once, and when it last did.
#[derive(Debug, Default)]
pub(super) struct Twins(BTreeMap<RouterId, (bool, Instant)>);

impl Twins {
    /// Records that a superseded process of this router has opened a session.
    pub(super) fn note(&mut self, router: &RouterId, now: Instant) {
        let is_known = self.0.contains_key(router);
        if is_known || self.0.len() < TWINS_MAX {
            self.0.insert(router.clone(), (is_known, now));
        }
    }

    pub(super) fn forget(&mut self, router: &RouterId) {
        self.0.remove(router);
    }

    /// Forgets the expired ids, and returns those whose superseded process has opened a session repeatedly. A single
    /// such session can be the last one of a process that is being replaced.
    pub(super) fn found(&mut self, now: Instant) -> Vec<RouterId> {
        self.0.retain(|_, (_, last)| now < *last + FORGOTTEN_AFTER);
        let repeated = self.0.iter().filter(|(_, (is_repeated, _))| *is_repeated);
        repeated.map(|(router, _)| router.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_return_counts_until_the_router_stays_away() {
        let (mut twins, router, now) = (Twins::default(), RouterId::new("edge-1").unwrap(), Instant::now());
        twins.note(&router, now);
        assert_eq!(twins.found(now), []);
        twins.note(&router, now);
        assert_eq!(twins.found(now), [router]);
        assert_eq!(twins.found(now + FORGOTTEN_AFTER), []);
    }
}
