//! Publishes the controller list to the sessions that follow it.
//!
//! There is one published list. It is checked as a router would check it, in every encoding, on the exact bytes that
//! are sent. Sessions are woken when it changes, and take whichever list is then the latest. This module knows neither gRPC nor
//! the origin of the lists.

mod departures;
mod history;
mod subscription;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use self::departures::Departures;
use self::history::{CommittedList, History};
pub use self::subscription::Subscription;
use super::metrics::Metrics;
use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::controller_list::{ControllerList, ListVersion};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_rpc::errors::NotServing;
use pilothouse_rpc::list_codec::{Codec, Publication};
use pilothouse_rpc::session::{Farewell, LiveSession};
use pilothouse_tls::endorsement::Endorsement;

/// Most watches of one router on one controller. One is enough, but a router that reconnects briefly has two.
pub const WATCHES_PER_ROUTER_MAX: usize = 4;
/// Most superseded sessions of one router that have not ended yet. They last only if the router does not read.
pub const LEAVING_PER_ROUTER_MAX: usize = 2;
/// When a router at that limit may try again.
const LEAVING_RETRY_MS: u64 = 1_000;
/// Most sessions and watchers of one controller: below the usual limit of 20,000 file descriptors.
pub const SESSIONS_MAX: usize = 16_000;
/// Time by which each session lengthens the spread of farewells of a draining controller.
pub(crate) const FAREWELL_SPREAD_PER_SESSION: Duration = Duration::from_micros(500);
/// Default for the longest spread of farewells; with it, a stop takes at most 8 s.
pub const FAREWELL_SPREAD: Duration = Duration::from_millis(1_500);

/// The published controller list, which watches follow. Only the latest one is kept; `None` until the first is
/// published.
pub type Published = watch::Receiver<Option<Arc<Publication>>>;

#[derive(Debug)]
pub struct ListPublisher {
    codec: Codec,
    events: Events,
    metrics: Metrics,
    published: watch::Sender<Option<Arc<Publication>>>,
    closing: watch::Sender<Option<Farewell>>,
    occupied: watch::Sender<usize>,
    occupancy: Mutex<Occupancy>,
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct Occupancy {
    sessions: BTreeMap<RouterId, Arc<LiveSession>>,
    /// Superseded sessions that have not ended yet; they count too.
    leaving: usize,
    leaving_by_router: BTreeMap<RouterId, usize>,
    watchers: usize,
    /// Watches per router, for watchers whose router is known.
    watches: BTreeMap<RouterId, usize>,
    departures: Departures,
    twins: twins::Twins,
    /// Whether a router may hold a newer list than the published one. Every status asks, and to look at 10,000
    /// sessions takes milliseconds.
    may_be_ahead: bool,
}

impl Occupancy {
    fn taken(&self) -> usize {
        self.sessions.len() + self.leaving + self.watchers
    }

    fn add_leaving(&mut self, router: &RouterId) -> Result<(), NotServing> {
        let leaving = self.leaving_by_router.entry(router.clone()).or_default();
        if *leaving >= LEAVING_PER_ROUTER_MAX {
            return Err(NotServing::TooOften {
                retry_after_ms: LEAVING_RETRY_MS,
            });
        }
        *leaving += 1;
        self.leaving += 1;
        Ok(())
    }

    fn remove_leaving(&mut self, router: &RouterId) {
        self.leaving -= 1;
        match self.leaving_by_router.get_mut(router) {
            Some(leaving) if *leaving > 1 => *leaving -= 1,
            _ => _ = self.leaving_by_router.remove(router),
        }
    }
}

impl ListPublisher {
    /// Creates a publisher without a list. The caller passes the codec, so that tests can use a faulty one.
    #[must_use]
    pub fn new(codec: Codec, events: Events, metrics: Metrics) -> Arc<Self> {
        Arc::new(Self {
            codec,
            events,
            metrics,
            published: watch::Sender::new(None),
            closing: watch::Sender::new(None),
            occupied: watch::Sender::new(0),
            occupancy: Mutex::default(),
            history: Mutex::default(),
        })
    }

    /// Publishes a list to every session, and returns whether it is published. If a router would reject the list,
    /// nothing is sent and the last valid one stays. The caller has verified the endorsements, and publishes one list
    /// at a time.
    pub fn publish(&self, list: &ControllerList, endorsements: &[Endorsement]) -> bool {
        let last = self.published.borrow().clone();
        let held = last.as_deref().map(Publication::held);
        if last.as_ref().is_some_and(|last| last.says(list, endorsements)) {
            self.events.resolve(Kind::PublicationWithheld, &Subject::Itself);
            return true;
        }
        let _span = tracing::debug_span!("list", version = %list.version()).entered();
        match self.codec.prepare(list, held, endorsements) {
            Ok(publication) => {
                let publication = publication.after(last.as_ref());
                let (version, controllers) = (list.version(), list.controllers().len());
                tracing::info!(%version, controllers, rank = %publication.held().rank, "publish list");
                self.metrics.published(list.version());
                let next = publication.held();
                let is_news = held.is_none_or(|held| held.digest != next.digest || held.rank != next.rank);
                self.log_audience(is_news, endorsements.len());
                self.published.send_replace(Some(Arc::new(publication)));
                // It may have a lower rank than the list that routers were compared with.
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
            Err(refusal) => {
                tracing::debug!(
                    reason = format!("a router would refuse it: {refusal}"),
                    "withheld the list"
                );
                self.metrics.withheld(refusal.code());
                let message = format!("version {}: {refusal}", list.version());
                self.events.raise(Event::PublicationWithheld {
                    reason: refusal.code(),
                    message,
                });
                false
            }
        }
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

    /// Sessions that were opened after each other lie near each other in memory, here and in the kernel.
    pub(crate) fn sessions_in_memory_order(&self) -> Vec<Arc<LiveSession>> {
        let mut sessions = self.sessions();
        sessions.sort_by_cached_key(|session| session.opened);
        sessions
    }

    #[must_use]
    pub fn published(&self) -> Published {
        self.published.subscribe()
    }

    #[must_use]
    pub fn newest(&self) -> Option<Arc<Publication>> {
        self.published.borrow().clone()
    }

    /// Notes when a list was applied. It is published later, once it has its signatures.
    pub(crate) fn committed(&self, list: &ControllerList) {
        self.history.lock().committed(list);
    }

    pub(crate) fn acknowledged(&self, version: ListVersion, session_opened: Instant) {
        if let Some(took) = self.history.lock().acknowledged(version, session_opened) {
            self.metrics.acknowledged(took);
        }
    }

    /// The latest lists since the start, newest first.
    pub(crate) fn history(&self) -> Vec<CommittedList> {
        self.history.lock().0.iter().cloned().collect()
    }

    /// The ended session of the named router, or all of them if `only` is empty, and for how long they are complete.
    pub(crate) fn departures(&self, only: &str) -> (Vec<Arc<LiveSession>>, Duration) {
        let departures = &self.occupancy.lock().departures;
        let session = |(_, session): &(_, Arc<LiveSession>)| session.clone();
        let sessions = match RouterId::new(only) {
            Ok(router) => departures.sessions.get(&router).map(session).into_iter().collect(),
            Err(_) if only.is_empty() => departures.sessions.values().map(session).collect(),
            Err(_) => Vec::new(),
        };
        (sessions, departures.complete_for())
    }

    /// The routers that have a watch here.
    pub(crate) fn watching(&self) -> Vec<String> {
        self.occupancy.lock().watches.keys().map(ToString::to_string).collect()
    }

    /// Ends every session and accepts no new one.
    pub fn close(&self, farewell: Farewell) {
        // A removed controller that is then stopped keeps its first reason.
        let is_first = |closing: &mut Option<_>| closing.is_none() && closing.replace(farewell).is_none();
        if self.closing.send_if_modified(is_first) {
            self.sessions().iter().for_each(|session| _ = session.end(farewell));
        }
    }

    /// Ends the sessions gradually and accepts no new one. Returns over how long their ends are spread: at most
    /// `longest`.
    pub fn drain(&self, longest: Duration) -> Duration {
        let sessions = u32::try_from(self.occupancy.lock().taken()).unwrap_or(u32::MAX);
        let spread = FAREWELL_SPREAD_PER_SESSION.saturating_mul(sessions).min(longest);
        self.close(Farewell::Draining { spread });
        spread
    }

    /// Why all sessions end; `None` while sessions are accepted.
    #[must_use]
    pub fn closing(&self) -> Option<Farewell> {
        *self.closing.borrow()
    }

    /// Waits until all watches must end.
    pub(crate) async fn closed(&self) -> NotServing {
        // The sender lives as long as this publisher.
        let _ = self.closing.subscribe().wait_for(Option::is_some).await;
        self.check_open().err().unwrap_or(NotServing::Draining)
    }

    /// Returns once the last session and watcher have ended.
    pub async fn emptied(&self) {
        let mut occupied = self.occupied.subscribe();
        // The sender lives as long as this publisher.
        let _ = occupied.wait_for(|occupied| *occupied == 0).await;
    }

    /// Subscribes a session, and ends an older one of the same router. If the older one belongs to another start of the
    /// router's process, two routers may share one id, which is reported as an event.
    ///
    /// # Errors
    /// [`NotServing`] when the publisher is closing or full, or when this router has too many superseded sessions.
    pub fn subscribe(self: &Arc<Self>, session: Arc<LiveSession>) -> Result<Subscription, NotServing> {
        let router = session.router.clone();
        let older = {
            let mut occupancy = self.occupancy.lock();
            self.check_room(&occupancy)?;
            if occupancy.sessions.contains_key(&router) {
                occupancy.add_leaving(&router)?;
            }
            let older = occupancy.sessions.insert(router.clone(), session.clone());
            occupancy.departures.sessions.remove(&router);
            self.count(&occupancy);
            older
        };
        self.reported(&session);
        if let Some(older) = older {
            let rival = older.boot != session.boot || session.boot.is_none();
            if older.end(Farewell::Superseded) && rival {
                self.events.raise(Event::SessionSuperseded {
                    router: router.to_string(),
                });
            }
        }
        Ok(Subscription::of_session(self.clone(), session))
    }

    /// Ends a session whose router has registered from a later start of its process, on any controller.
    pub fn outdated(&self, session: &LiveSession) {
        if session.end(Farewell::Superseded) {
            self.events.raise(Event::SessionSuperseded {
                router: session.router.to_string(),
            });
        }
    }

    /// Subscribes a session from an earlier start of the router's process, only to notify the router that it is
    /// superseded. The session of the later start stays.
    ///
    /// # Errors
    /// [`NotServing`] when the publisher is closing or full, or when this router has too many superseded sessions.
    pub fn subscribe_outdated(self: &Arc<Self>, session: Arc<LiveSession>) -> Result<Subscription, NotServing> {
        {
            let mut occupancy = self.occupancy.lock();
            self.check_room(&occupancy)?;
            occupancy.add_leaving(&session.router)?;
            occupancy.twins.note(&session.router, Instant::now());
            self.count(&occupancy);
        }
        self.outdated(&session);
        Ok(Subscription::of_session(self.clone(), session))
    }

    /// The ids that two hosts use.
    pub(crate) fn twins(&self) -> Vec<RouterId> {
        self.occupancy.lock().twins.found(Instant::now())
    }

    /// Subscribes a watcher. The limit per router keeps one router from taking all places with its connections.
    ///
    /// # Errors
    /// [`NotServing`] when the publisher is closing or full, or when this router has reached its limit of watches.
    pub fn subscribe_watcher(self: &Arc<Self>, router: Option<&RouterId>) -> Result<Subscription, NotServing> {
        let mut occupancy = self.occupancy.lock();
        self.check_room(&occupancy)?;
        if let Some(router) = router {
            let watches = occupancy.watches.entry(router.clone()).or_default();
            if *watches >= WATCHES_PER_ROUTER_MAX {
                return Err(NotServing::TooManyWatches {
                    limit: WATCHES_PER_ROUTER_MAX,
                });
            }
            *watches += 1;
        }
        occupancy.watchers += 1;
        self.count(&occupancy);
        drop(occupancy);
        Ok(Subscription::of_watcher(self.clone(), router.cloned()))
    }

    /// The live sessions, ordered by router.
    #[must_use]
    pub fn sessions(&self) -> Vec<Arc<LiveSession>> {
        self.occupancy.lock().sessions.values().cloned().collect()
    }

    /// Must be called after a router has reported the list that it holds; otherwise [`Self::ahead`] may miss it.
    pub(crate) fn reported(&self, session: &LiveSession) {
        let newest = self.newest().map(|newest| newest.held().held_version());
        let is_ahead = |held: HeldVersion| newest.is_none_or(|newest| held.is_ahead_of(&newest));
        if session.held().is_some_and(is_ahead) {
            self.occupancy.lock().may_be_ahead = true;
        }
    }

    /// How many routers hold a newer list than the committed one, and the newest version among them.
    #[must_use]
    pub fn ahead(&self) -> (usize, Option<ListVersion>) {
        let Some(newest) = self.newest() else { return (0, None) };
        let committed = self.history.lock().0.front().map(|committed| committed.version);
        let (newest, mut occupancy) = (newest.held().held_version(), self.occupancy.lock());
        if !occupancy.may_be_ahead {
            return (0, None);
        }
        let held = occupancy.sessions.values().filter_map(|live| live.held());
        let mut ahead: Vec<_> = held.filter(|held| held.is_ahead_of(&newest)).collect();
        occupancy.may_be_ahead = !ahead.is_empty();
        // A committed list may wait for its signatures here, while other controllers have published it already.
        ahead.retain(|held| held.version <= newest.version || Some(held.version) > committed);
        (ahead.len(), ahead.iter().map(|held| held.version).max())
    }

    /// How many routers with a session here hold the list of this index, or a newer one.
    #[must_use]
    pub fn holders(&self, index: u64) -> u64 {
        let Some(epoch) = self.newest().map(|newest| newest.held().list.version().epoch) else {
            return 0;
        };
        let holds = |version: ListVersion| version >= ListVersion { epoch, index };
        self.sessions()
            .iter()
            .filter(|live| live.held().is_some_and(|held| holds(held.version)))
            .count() as u64
    }

    /// The live session of the named router, or all sessions if `only` is empty.
    #[must_use]
    pub fn sessions_of(&self, only: &str) -> Vec<Arc<LiveSession>> {
        match RouterId::new(only) {
            Ok(router) => self.session_of(&router).into_iter().collect(),
            Err(_) if only.is_empty() => self.sessions(),
            Err(_) => Vec::new(),
        }
    }

    #[must_use]
    pub fn session_of(&self, router: &RouterId) -> Option<Arc<LiveSession>> {
        self.occupancy.lock().sessions.get(router).cloned()
    }

    /// Number of sessions and watchers, including superseded sessions that have not ended yet.
    #[must_use]
    pub fn occupied(&self) -> usize {
        *self.occupied.borrow()
    }

    #[must_use]
    pub fn session_count(&self) -> usize {
        self.occupancy.lock().sessions.len()
    }

    #[must_use]
    pub fn has_session(&self, router: &RouterId) -> bool {
        self.occupancy.lock().sessions.contains_key(router)
    }

    /// Counts and reports a list that a router rejected.
    pub fn refused_by_router(&self, router: &RouterId, reason: &str, message: &str, late: bool) {
        self.metrics.refused_by_router(reason);
        self.events.raise(Event::RouterRefused {
            router: router.to_string(),
            reason: reason.to_owned(),
            message: format!("{reason}: {message}"),
            late,
        });
    }

    fn check_open(&self) -> Result<(), NotServing> {
        match self.closing() {
            Some(Farewell::NotMember) => Err(NotServing::NotMember),
            Some(_) => Err(NotServing::Draining),
            None => Ok(()),
        }
    }

    fn check_room(&self, occupancy: &Occupancy) -> Result<(), NotServing> {
        self.check_open()?;
        if occupancy.taken() >= SESSIONS_MAX {
            Err(NotServing::Full { limit: SESSIONS_MAX })
        } else {
            Ok(())
        }
    }

    fn count(&self, occupancy: &Occupancy) {
        self.metrics
            .sessions_and_watchers(occupancy.sessions.len(), occupancy.watchers);
        self.occupied.send_replace(occupancy.taken());
    }
}

/// Asks routers to use another controller, at a pace that it can take. Returns over how long the requests are spread.
pub(crate) fn send_away(sessions: &[Arc<LiveSession>], to: Option<ControllerId>) -> Duration {
    let spread = FAREWELL_SPREAD_PER_SESSION.saturating_mul(u32::try_from(sessions.len()).unwrap_or(u32::MAX));
    for session in sessions {
        session.end(Farewell::Move { spread, to });
    }
    spread
}

#[cfg(test)]
mod tests;
