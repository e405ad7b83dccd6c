//! The last sessions of routers that have left this controller. They show when a router was last heard, and which
//! controllers it could reach.
//!
//! The end of a router's last watch is kept here too, as a session without content. `ListPublisher::subscribe` removes
//! a router's entry when the router opens a session again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pilothouse_domain::ids::RouterId;
use pilothouse_rpc::session::LiveSession;

/// Most ended sessions that a controller remembers.
const DEPARTURES_MAX: usize = 20_000;

#[derive(Debug)]
pub(super) struct Departures {
    /// For each router, when its last session ended, and that session.
    pub(super) sessions: BTreeMap<RouterId, (Instant, Arc<LiveSession>)>,
    /// No session that ended after this time was dropped for lack of room.
    complete_since: Instant,
}

impl Default for Departures {
    fn default() -> Self {
        Self {
            sessions: BTreeMap::new(),
            complete_since: Instant::now(),
        }
    }
}

impl Departures {
    /// Remembers an ended session. At the limit, this forgets the oldest tenth at once, so that the search for the
    /// oldest is rare.
    pub(super) fn add(&mut self, session: Arc<LiveSession>, now: Instant) {
        if self.sessions.len() >= DEPARTURES_MAX {
            let mut ends: Vec<_> = self.sessions.values().map(|(ended, _)| *ended).collect();
            self.complete_since = *ends.select_nth_unstable(DEPARTURES_MAX / 10).1;
            self.sessions.retain(|_, (ended, _)| *ended > self.complete_since);
        }
        self.sessions.insert(session.router.clone(), (now, session));
    }

    /// Stops vouching for the time up to `now`.
    pub(super) fn begin_anew(&mut self, now: Instant) {
        self.complete_since = now;
    }

    /// How far back the memory is complete: no router that left within this time is missing.
    pub(super) fn complete_for(&self) -> Duration {
        self.complete_since.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::negotiation::ProtocolVersion;

    #[test]
    fn forgets_the_oldest_and_no_longer_claims_to_know_their_time() {
        let (mut departures, began) = (Departures::default(), Instant::now());
        for number in 0..=DEPARTURES_MAX as u64 {
            let session = LiveSession::new(
                number.to_string().parse().unwrap(),
                None,
                "",
                ProtocolVersion::FLAT,
                None,
            );
            departures.add(session.into(), began + Duration::from_secs(number));
        }
        assert_eq!(
            (departures.sessions.len(), departures.complete_since - began),
            (18_000, Duration::from_secs(2_000))
        );
    }
}
