//! Finds routers that are *ahead*: they would reject this controller's list as too old. Such a router holds a newer
//! list than the cluster has committed, or an older list with a higher rank of signatures, which routers prefer.

use std::time::{Duration, Instant};

use crate::list_publisher::ListPublisher;
use crate::metrics::Metrics;
use pilothouse_ops::events::Event;

/// How long routers may be ahead before that is reported. Another controller may publish a new list a little earlier
/// than this one.
const AHEAD_FOR: Duration = Duration::from_secs(30);
/// How long routers may hold an older list with more signatures before that is reported. Some of them accept a sole
/// voter's list as its successor.
const OUTRANKED_FOR: Duration = Duration::from_secs(2);

/// Since when routers have been ahead, without interruption.
#[derive(Debug, Default)]
pub(super) struct Ahead(Option<Instant>);

impl Ahead {
    /// Returns a finding once routers have been ahead for long enough. Also sets the gauge of such routers.
    pub(super) fn look(&mut self, publisher: &ListPublisher, metrics: &Metrics) -> Option<Event> {
        let (routers, highest) = publisher.ahead();
        metrics.routers_ahead(routers);
        let (Some(highest), Some(newest)) = (highest, publisher.newest()) else {
            self.0 = None;
            return None;
        };
        let since = *self.0.get_or_insert_with(Instant::now);
        let list = &newest.held().list;
        // Routers with an older version are ahead by their signatures, which a sole voter cannot match.
        if list.sole_voter().is_some() && highest < list.version() {
            return (since.elapsed() >= OUTRANKED_FOR).then_some(Event::SecondVoterNeeded { routers });
        }
        let committed = publisher
            .history()
            .first()
            .map_or(list.version(), |latest| latest.version);
        let found = Event::RoutersAhead {
            routers,
            highest: highest.to_string(),
            committed: committed.to_string(),
        };
        (since.elapsed() >= AHEAD_FOR).then_some(found)
    }
}
