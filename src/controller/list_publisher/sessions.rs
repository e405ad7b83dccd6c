//! Keeps track of the sessions and watches that follow the published list: it admits them up to a limit, finds them by
//! their router, and ends them.
//!
//! A router has at most one current session on a controller. A session is *superseded* when its router opens another
//! one here, or has registered from a later start of its process. A session that `subscribe` has replaced, or that
//! `subscribe_outdated` has admitted, counts as *leaving* until its `Subscription` is dropped.
//!
//! Terms: session in `guide/concepts.md`; watch in `controller/list_publisher/mod.rs`.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::departures::Departures;
use super::twins::Twins;
use super::{
    FAREWELL_SPREAD_PER_SESSION, LEAVING_PER_ROUTER_MAX, LEAVING_RETRY_MS, ListPublisher, SESSIONS_MAX, Subscription,
    WATCHES_PER_ROUTER_MAX,
};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_ops::events::Event;
use pilothouse_rpc::errors::NotServing;
use pilothouse_rpc::session::{Farewell, LiveSession};

/// The sessions and watches of this controller.
#[derive(Debug, Default)]
pub(super) struct Occupancy {
    /// The current session of each router.
    pub(super) sessions: BTreeMap<RouterId, Arc<LiveSession>>,
    /// The number of superseded sessions that have not ended yet. They count towards the limit too.
    pub(super) leaving: usize,
    pub(super) leaving_by_router: BTreeMap<RouterId, usize>,
    /// The number of open watches.
    pub(super) watchers: usize,
    /// Watches per router, for watchers whose router is known.
    pub(super) watches: BTreeMap<RouterId, Watches>,
    /// The last sessions of routers that have left.
    pub(super) departures: Departures,
    /// The router ids that two hosts may be using.
    pub(super) twins: Twins,
    /// Whether a router may hold a newer list than the published one. Every status request asks, and looking at 10,000
    /// sessions takes milliseconds.
    pub(super) may_be_ahead: bool,
}

/// The router ids from one text to another, both included. An empty text is no bound, so the default is all ids.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct IdRange<'a> {
    pub(crate) from: &'a str,
    pub(crate) until: &'a str,
}

impl IdRange<'_> {
    fn of<T>(self, by_router: &BTreeMap<RouterId, T>) -> impl Iterator<Item = (&RouterId, &T)> {
        let onwards = by_router.range::<str, _>((Included(self.from), Unbounded));
        onwards.take_while(move |(router, _)| self.until.is_empty() || router.as_str() <= self.until)
    }
}

/// The open watches of one router.
#[derive(Debug)]
pub(super) struct Watches {
    pub(super) count: usize,
    /// The protocol of the newest one.
    protocol: ProtocolVersion,
}

impl Occupancy {
    pub(super) fn taken(&self) -> usize {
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

    pub(super) fn remove_leaving(&mut self, router: &RouterId) {
        self.leaving -= 1;
        match self.leaving_by_router.get_mut(router) {
            Some(leaving) if *leaving > 1 => *leaving -= 1,
            _ => _ = self.leaving_by_router.remove(router),
        }
    }
}

/// Asks routers to use another controller, at a pace that it can take. They try `to` first, or any controller if it is
/// `None`. Returns over how long the requests are spread.
pub(crate) fn send_away(sessions: &[Arc<LiveSession>], to: Option<ControllerId>) -> Duration {
    let spread = FAREWELL_SPREAD_PER_SESSION.saturating_mul(u32::try_from(sessions.len()).unwrap_or(u32::MAX));
    for session in sessions {
        session.end(Farewell::Move { spread, to });
    }
    spread
}

impl ListPublisher {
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
            self.update_counts(&occupancy);
            older
        };
        // The router has stated its list in its hello, and that list may be ahead of the published one.
        self.note_if_ahead(&session);
        if let Some(older) = older {
            let is_other_process = older.boot != session.boot || session.boot.is_none();
            // `end` tells the session to end, and returns `false` if it was ending already.
            if older.end(Farewell::Superseded) && is_other_process {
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
            self.update_counts(&occupancy);
        }
        self.outdated(&session);
        Ok(Subscription::of_session(self.clone(), session))
    }

    /// Subscribes a watcher. The limit per router keeps one router from taking all places with its connections.
    ///
    /// # Errors
    /// [`NotServing`] when the publisher is closing or full, or when this router has reached its limit of watches.
    pub fn subscribe_watcher(
        self: &Arc<Self>,
        router: Option<&RouterId>,
        protocol: ProtocolVersion,
    ) -> Result<Subscription, NotServing> {
        let mut occupancy = self.occupancy.lock();
        self.check_room(&occupancy)?;
        if let Some(router) = router {
            let watches = occupancy
                .watches
                .entry(router.clone())
                .or_insert(Watches { count: 0, protocol });
            if watches.count >= WATCHES_PER_ROUTER_MAX {
                return Err(NotServing::TooManyWatches {
                    limit: WATCHES_PER_ROUTER_MAX,
                });
            }
            watches.count += 1;
            watches.protocol = protocol;
        }
        occupancy.watchers += 1;
        self.update_counts(&occupancy);
        drop(occupancy);
        Ok(Subscription::of_watcher(self.clone(), router.cloned()))
    }

    fn check_open(&self) -> Result<(), NotServing> {
        match self.closing() {
            Some(Farewell::NotMember) => Err(NotServing::NotMember),
            Some(_) => Err(NotServing::Draining),
            None => Ok(()),
        }
    }

    /// Fails if the publisher is closing or full.
    fn check_room(&self, occupancy: &Occupancy) -> Result<(), NotServing> {
        self.check_open()?;
        if occupancy.taken() >= SESSIONS_MAX {
            Err(NotServing::Full { limit: SESSIONS_MAX })
        } else {
            Ok(())
        }
    }

    pub(super) fn update_counts(&self, occupancy: &Occupancy) {
        self.metrics
            .sessions_and_watchers(occupancy.sessions.len(), occupancy.watchers);
        self.occupied.send_replace(occupancy.taken());
    }

    /// The live sessions, ordered by router.
    pub fn sessions(&self) -> Vec<Arc<LiveSession>> {
        self.occupancy.lock().sessions.values().cloned().collect()
    }

    /// The sessions in the order of their opening. Sessions that were opened after each other lie near each other in
    /// memory, here and in the kernel, so this is the fastest order in which to wake them.
    pub(crate) fn sessions_in_memory_order(&self) -> Vec<Arc<LiveSession>> {
        let mut sessions = self.sessions();
        sessions.sort_by_cached_key(|session| session.opened);
        sessions
    }

    /// The live sessions of some routers.
    pub(crate) fn sessions_of(&self, ids: IdRange<'_>) -> Vec<Arc<LiveSession>> {
        let sessions = &self.occupancy.lock().sessions;
        ids.of(sessions).map(|(_, session)| session.clone()).collect()
    }

    pub fn session_of(&self, router: &RouterId) -> Option<Arc<LiveSession>> {
        self.occupancy.lock().sessions.get(router).cloned()
    }

    /// Number of sessions and watchers, including superseded sessions that have not ended yet.
    pub fn occupied(&self) -> usize {
        *self.occupied.borrow()
    }

    pub fn session_count(&self) -> usize {
        self.occupancy.lock().sessions.len()
    }

    pub fn has_session(&self, router: &RouterId) -> bool {
        self.occupancy.lock().sessions.contains_key(router)
    }

    /// Which of these routers have a watch here, and the protocol of each.
    pub(crate) fn watching(&self, ids: IdRange<'_>) -> (Vec<String>, Vec<u32>) {
        let watches = &self.occupancy.lock().watches;
        let describe = |(router, watches): (&RouterId, &Watches)| (router.to_string(), watches.protocol.get());
        ids.of(watches).map(describe).unzip()
    }

    /// The ended sessions of some routers. The duration says how far back no ended session is missing.
    pub(crate) fn departures(&self, ids: IdRange<'_>) -> (Vec<Arc<LiveSession>>, Duration) {
        let departures = &self.occupancy.lock().departures;
        let sessions = ids.of(&departures.sessions).map(|(_, (_, session))| session.clone());
        (sessions.collect(), departures.complete_for())
    }

    /// Notes that routers may be unable to connect now. So their silence up to now proves nothing, as after a restart.
    pub(crate) fn note_outage(&self) {
        self.occupancy.lock().departures.begin_anew(Instant::now());
    }

    /// The router ids that two hosts use at the same time.
    pub(crate) fn twins(&self) -> Vec<RouterId> {
        self.occupancy.lock().twins.found(Instant::now())
    }

    pub(crate) fn forget_twins(&self, router: &RouterId) {
        self.occupancy.lock().twins.forget(router);
    }

    /// Ends every session and accepts no new one.
    pub fn close(&self, farewell: Farewell) {
        // A removed controller that is then stopped keeps its first reason.
        let is_first = self.closing.send_if_modified(|closing| {
            if closing.is_some() {
                return false;
            }
            *closing = Some(farewell);
            true
        });
        if is_first {
            for session in self.sessions() {
                session.end(farewell);
            }
        }
    }

    /// Ends the sessions gradually and accepts no new one, because the controller stops. Returns over how long their
    /// ends are spread: at most `longest`.
    pub fn drain(&self, longest: Duration) -> Duration {
        let sessions = u32::try_from(self.occupancy.lock().taken()).unwrap_or(u32::MAX);
        let spread = FAREWELL_SPREAD_PER_SESSION.saturating_mul(sessions).min(longest);
        self.close(Farewell::Draining { spread });
        spread
    }

    /// Why all sessions end; `None` while sessions are accepted.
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
}
