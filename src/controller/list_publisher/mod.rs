//! Publishes the controller list to the sessions that follow it.
//!
//! There is one published list. Before it is published, it is checked as a router would check it, in every encoding, on
//! the exact bytes that are sent. Sessions are woken when it changes, and take whichever list is then the latest. This
//! module knows neither gRPC nor where the lists come from. `sessions` keeps track of who is subscribed.
//!
//! A *watch* is a stream on which a client only receives lists. A *farewell* is the reason with which the controller
//! ends a session.
//!
//! Terms: session in `guide/concepts.md`; endorsement, rank in `domain/list/endorsement.rs`.

mod departures;
mod history;
mod sessions;
mod subscription;
mod twins;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use self::history::{CommittedList, ListHistory};
use self::sessions::Occupancy;
pub(crate) use self::sessions::{IdRange, send_away};
pub use self::subscription::Subscription;
use super::metrics::Metrics;
use pilothouse_domain::acceptance::{HeldVersion, Refusal};
use pilothouse_domain::controller_list::{ControllerList, ListVersion};
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::OpaqueArc;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_rpc::list_codec::{Codec, Publication};
use pilothouse_rpc::session::{Farewell, LiveSession};
use pilothouse_tls::endorsement::Endorsement;

/// Most watches of one router on one controller. One is enough, but a router that reconnects briefly has two.
pub const WATCHES_PER_ROUTER_MAX: usize = 4;
/// Most sessions of one router that a newer session or process has superseded, and that have not ended yet. They last
/// only if the router does not read.
pub const LEAVING_PER_ROUTER_MAX: usize = 2;
/// Time after which a router at that limit may try again.
const LEAVING_RETRY_MS: u64 = 1_000;
/// Most sessions and watchers of one controller: below the usual limit of 20,000 file descriptors.
pub const SESSIONS_MAX: usize = 16_000;
/// When many sessions must end, their ends are spread over this time multiplied by the number of sessions, so that the
/// routers do not all reconnect at once.
pub(crate) const FAREWELL_SPREAD_PER_SESSION: Duration = Duration::from_micros(500);
/// Default for the longest spread of farewells; with it, a stop takes at most 8 s.
pub const FAREWELL_SPREAD: Duration = Duration::from_millis(1_500);

/// The published controller list, which watches follow. Only the latest one is kept; `None` until the first is
/// published.
pub type Published = watch::Receiver<Option<Arc<Publication>>>;

/// Holds the published list, and the sessions and watches that follow it.
#[derive(Debug)]
pub struct ListPublisher {
    codec: Codec,
    events: Events,
    metrics: Metrics,
    published: watch::Sender<Option<Arc<Publication>>>,
    /// Why all sessions must end; `None` while new ones are accepted.
    closing: watch::Sender<Option<Farewell>>,
    /// The number of sessions and watches, for those who wait until it is 0.
    occupied: watch::Sender<usize>,
    occupancy: OpaqueArc<Mutex<Occupancy>>,
    history: Mutex<ListHistory>,
}

impl ListPublisher {
    /// Creates a publisher without a list. The caller passes the codec, so that tests can use a faulty one.
    pub fn new(codec: Codec, events: Events, metrics: Metrics) -> Arc<Self> {
        Arc::new(Self {
            codec,
            events,
            metrics,
            published: watch::Sender::new(None),
            closing: watch::Sender::new(None),
            occupied: watch::Sender::new(0),
            occupancy: OpaqueArc::default(),
            history: Mutex::default(),
        })
    }

    /// Publishes a list to every session, and returns whether it is published. If a router would reject the list,
    /// nothing is sent and the last valid one stays. The caller has verified the endorsements, and publishes one list
    /// at a time.
    pub fn publish(&self, list: &ControllerList, endorsements: &[Endorsement]) -> bool {
        let last = self.published.borrow().clone();
        // This is the last list as a router holds it. The new list is checked against it.
        let held = last.as_deref().map(Publication::held);
        if last.as_ref().is_some_and(|last| last.says(list, endorsements)) {
            self.events.resolve(Kind::PublicationWithheld, &Subject::Itself);
            return true;
        }
        let _span = tracing::debug_span!("list", version = %list.version()).entered();
        let publication = match self.codec.prepare(list, held, endorsements) {
            // If the cluster has shrunk to one voter, `after` attaches the earlier lists that routers may need first.
            Ok(publication) => publication.after(last.as_ref()),
            Err(refusal) => {
                self.report_withheld(list, &refusal);
                return false;
            }
        };
        let version = list.version();
        let controllers = list.controllers().len();
        tracing::info!(%version, controllers, rank = %publication.held().rank, "publish list");
        self.metrics.published(version);
        let next = publication.held();
        let is_news = held.is_none_or(|held| held.digest != next.digest || held.rank != next.rank);
        self.log_audience(is_news, endorsements.len());
        self.published.send_replace(Some(Arc::new(publication)));
        // The new list may have a lower rank than the one that routers were compared with.
        self.occupancy.lock().may_be_ahead = true;
        for session in self.sessions_in_memory_order() {
            // A further signature helps only a router that has refused the list.
            if is_news || session.read(|facts| !facts.last_refusal.is_empty()) {
                session.list_changed();
            }
        }
        self.events.resolve(Kind::PublicationWithheld, &Subject::Itself);
        true
    }

    fn report_withheld(&self, list: &ControllerList, refusal: &Refusal) {
        tracing::debug!(
            reason = format!("a router would refuse it: {refusal}"),
            "withheld the list"
        );
        self.metrics.withheld(refusal.code());
        self.events.raise(Event::PublicationWithheld {
            reason: refusal.code(),
            message: format!("version {}: {refusal}", list.version()),
        });
    }

    fn log_audience(&self, is_news: bool, signatures: usize) {
        if is_news {
            let reason = "it is committed, and a router would accept it";
            tracing::debug!(signatures, reason, "sending the list to all routers");
        } else {
            let reason = "a further signature would help only a router that has refused the list";
            tracing::debug!(signatures, reason, "not sending the list to all routers again");
        }
    }

    pub fn published(&self) -> Published {
        self.published.subscribe()
    }

    pub fn newest(&self) -> Option<Arc<Publication>> {
        self.published.borrow().clone()
    }

    /// Notes when a list was applied. It is published later, once it has its signatures.
    pub(crate) fn committed(&self, list: &ControllerList) {
        self.history.lock().committed(list);
    }

    /// Notes that a router has acknowledged a list, to measure how fast lists spread.
    pub(crate) fn acknowledged(&self, version: ListVersion, session_opened: Instant) {
        if let Some(took) = self.history.lock().acknowledged(version, session_opened) {
            self.metrics.acknowledged(took);
        }
    }

    /// The latest lists since the start, newest first.
    pub(crate) fn history(&self) -> Vec<CommittedList> {
        self.history.lock().0.iter().cloned().collect()
    }

    /// Sets the flag without which [`Self::ahead`] skips its search, if this session's router may be ahead. It must be
    /// called after a router has reported the list that it holds.
    pub(crate) fn note_if_ahead(&self, session: &LiveSession) {
        let newest = self.newest().map(|newest| newest.held().held_version());
        let is_ahead = |held: HeldVersion| newest.is_none_or(|newest| held.is_ahead_of(&newest));
        if session.held().is_some_and(is_ahead) {
            self.occupancy.lock().may_be_ahead = true;
        }
    }

    /// How many routers with a session here are ahead, and the newest version among them. Such a router would reject
    /// the published list as too old: it holds a newer list than the committed one, or a list of a higher rank.
    pub fn ahead(&self) -> (usize, Option<ListVersion>) {
        let Some(newest) = self.newest() else { return (0, None) };
        let committed = self.history.lock().0.front().map(|committed| committed.version);
        let newest = newest.held().held_version();
        let mut occupancy = self.occupancy.lock();
        if !occupancy.may_be_ahead {
            return (0, None);
        }
        let held = occupancy.sessions.values().filter_map(|live| live.held());
        let mut ahead: Vec<_> = held.filter(|held| held.is_ahead_of(&newest)).collect();
        // If no router is ahead, later calls skip the search until `publish` or `note_if_ahead` sets the flag again.
        occupancy.may_be_ahead = !ahead.is_empty();
        // A committed list may wait for its signatures here, while other controllers have published it already.
        ahead.retain(|held| held.version <= newest.version || Some(held.version) > committed);
        (ahead.len(), ahead.iter().map(|held| held.version).max())
    }

    /// How many routers with a session here hold the list of this index, or a newer one.
    pub fn holders(&self, index: u64) -> u64 {
        let Some(own) = self.newest().map(|newest| newest.held().held_version()) else {
            return 0;
        };
        let wanted = ListVersion { index, ..own.version };
        self.sessions()
            .iter()
            .filter_map(|live| live.held())
            .filter(|held| held.cluster == own.cluster && held.version >= wanted)
            .count() as u64
    }

    /// Counts and reports a list that a router rejected. `late` says that a newer list had just overtaken the offer, so
    /// that the operator need not act.
    pub fn refused_by_router(&self, router: &RouterId, reason: &str, message: &str, late: bool) {
        self.metrics.refused_by_router(reason);
        self.events.raise(Event::RouterRefused {
            router: router.to_string(),
            reason: reason.to_owned(),
            message: format!("{reason}: {message}"),
            late,
        });
    }
}

#[cfg(test)]
mod tests;
