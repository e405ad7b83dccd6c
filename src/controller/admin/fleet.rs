//! Lists and counts the routers of the cluster for operators. It joins the registrations and bans with the sessions of
//! all controllers.
//!
//! Registrations and bans are in the replicated state. Sessions are not stored, so they are *gathered* from the
//! controllers for a request. A router's *silence* is the time since a controller last heard from it. The `View` of a
//! request says which controller responds and how current it is, and is only copied into the response.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::cluster::all_sessions::Sessions;
use crate::cluster::draining::DrainCount;
use crate::cluster::presence::{ClusterSessions, RouterPresence, last_seen};
use pilothouse_domain::absence::ContactWindow;
use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::certificates::grace::GracePolicy;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_domain::state::{ForgetRules, RouterRecord, RouterTable};
use pilothouse_proto::admin::{
    ListRoutersResponse, RouterCertificate, RouterFilter, RouterStatus, RouterSummary, View,
};
use pilothouse_proto::relay::SessionsRequest;
use pilothouse_rpc::convert::status;
use pilothouse_rpc::fleet::{matches, summarize};
use pilothouse_rpc::list_codec::Publication;

/// Later pages of a listing reuse the sessions that were collected for the first page, up to this age.
const CACHED_FOR: Duration = Duration::from_secs(5);
/// The most searches at a time. Each search holds a copy of all sessions, and may visit a million routers.
const SEARCHES_MAX: usize = 4;

/// The sessions that were last collected for a first page.
type PageCache = Mutex<Option<(Instant, Arc<ClusterSessions>)>>;

/// Selects the routers to return.
#[derive(Debug, Clone, Default)]
pub(crate) struct RouterPage {
    /// The page starts after this router id.
    pub(crate) after: Option<RouterId>,
    pub(crate) limit: usize,
    /// Returns only this router.
    pub(crate) only: Option<RouterId>,
    pub(crate) filter: RouterFilter,
}

/// Lists and counts routers. Clones share the cache and the limit.
#[derive(Clone)]
pub(crate) struct FleetCounter {
    sessions: Sessions,
    cache: Arc<PageCache>,
    searches: Arc<Semaphore>,
    /// The last Raft term in which the progress of a drain was counted, and when that first happened in that term.
    term_seen: Arc<Mutex<(u64, Instant)>>,
}

impl FleetCounter {
    pub(crate) fn new(sessions: Sessions) -> Self {
        Self {
            sessions,
            cache: Arc::default(),
            term_seen: Arc::new(Mutex::new((0, Instant::now()))),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        }
    }

    pub(crate) async fn page(&self, page: RouterPage, view: View) -> ListRoutersResponse {
        self.search(self.gather(&page.clone()), move |routers| {
            // One router beyond the limit shows whether there is another page.
            let mut found: Vec<_> = match &page.only {
                Some(only) => routers.router(only.as_str(), &page.filter).into_iter().collect(),
                None => routers
                    .matching(page.after.as_ref(), &page.filter)
                    .take(page.limit + 1)
                    .collect(),
            };
            let more = found.len() > page.limit;
            found.truncate(page.limit);
            ListRoutersResponse {
                routers: found,
                more,
                unreachable: routers.unreachable(),
                view: Some(view),
                silence_known_ms: routers.is_undecided.get().then(|| routers.window.complete_ms()),
            }
        })
        .await
    }

    /// Counts the routers that match the filter. If the filter asks about a drain, it also counts how far the routers
    /// have followed that drain.
    pub(crate) async fn summary(&self, filter: RouterFilter, view: View) -> RouterSummary {
        let request = SessionsRequest {
            drained: filter.drain.clone().unwrap_or_default().servers,
            ..SessionsRequest::default()
        };
        let fleet = self.clone();
        self.search(
            async { self.sessions.gather_some(request).await.into() },
            move |routers| {
                let count = filter.drain.as_ref().and_then(|query| {
                    DrainCount::new(
                        query,
                        &fleet.sessions,
                        &routers.gathered,
                        fleet.note_first_count_in_term(),
                    )
                });
                RouterSummary {
                    drain: count.map(|count| {
                        count.run(&routers.registered, &routers.gathered, |held| routers.is_current(held))
                    }),
                    list: routers.committed.map(|version| version.to_string()).unwrap_or_default(),
                    unreachable: routers.unreachable(),
                    view: Some(view),
                    ..summarize(routers.matching(None, &filter))
                }
            },
        )
        .await
    }

    /// When this controller first counted a drain in the current term. The first call in a term records the present
    /// time. A member that the leader has never heard counts as gone since then.
    fn note_first_count_in_term(&self) -> Instant {
        let term = self.sessions.serving.node().status().term;
        let (known_term, since) = &mut *self.term_seen.lock();
        if *known_term != term {
            *known_term = term;
            *since = Instant::now();
        }
        *since
    }

    /// Collects the sessions that a page needs from all controllers, or takes them from the cache.
    async fn gather(&self, page: &RouterPage) -> Arc<ClusterSessions> {
        if page.after.is_some()
            && let Some((at, gathered)) = self.cache.lock().as_ref()
            && at.elapsed() < CACHED_FOR
        {
            return gathered.clone();
        }
        if let Some(until) = self.last_id_of_first_page(page) {
            // Only the sessions up to that id are collected. They are of no use to later pages, and what the cache
            // holds is older than this listing.
            *self.cache.lock() = None;
            let request = SessionsRequest {
                until,
                ..Default::default()
            };
            return Arc::new(self.sessions.gather_some(request).await);
        }
        // An empty id asks for the sessions of all routers.
        let gathered = Arc::new(
            self.sessions
                .gather(page.only.as_ref().map_or("", RouterId::as_str))
                .await,
        );
        if page.only.is_none() {
            *self.cache.lock() = Some((Instant::now(), gathered.clone()));
        }
        gathered
    }

    /// The last id that a first page without a filter can need, if there are more registered routers than it holds.
    fn last_id_of_first_page(&self, page: &RouterPage) -> Option<String> {
        let is_plain = page.after.is_none() && page.only.is_none() && page.filter == RouterFilter::default();
        if !is_plain {
            return None;
        }
        self.sessions
            .serving
            .node()
            .read(|state| Some(state.routers.iter().nth(page.limit)?.router.to_owned()))
    }

    /// Searches a copy on another thread, so that neither the state machine nor a session waits for it.
    async fn search<T: Send + 'static>(
        &self,
        gather: impl Future<Output = Arc<ClusterSessions>>,
        search: impl FnOnce(AllRouters) -> T + Send + 'static,
    ) -> T {
        let turn = self.searches.clone().acquire_owned().await;
        let gathered = gather.await;
        let Sessions { serving, publisher, .. } = &self.sessions;
        let (registered, banned, forget_rules) = serving
            .node()
            .read(|state| (state.routers.clone(), state.banned.clone(), state.forget_rules()));
        let all = AllRouters {
            window: self.sessions.contact_window(&gathered),
            is_undecided: Cell::default(),
            registered,
            banned,
            forget_rules,
            gathered,
            published: publisher.newest(),
            committed: serving.committed(),
            policy: self.sessions.certificates.policy(),
        };
        let searching = tokio::task::spawn_blocking(move || {
            // The blocking task holds the permit, because it continues if the caller is cancelled.
            let _turn = turn;
            search(all)
        });
        let found = searching.await;
        found.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }
}

/// A copy of everything that is known about the routers.
struct AllRouters {
    /// How far back the controllers together remember sessions. A longer silence may be known only as a lower bound.
    window: ContactWindow,
    /// Whether a router was left out only because the cluster cannot know for how long it has been silent.
    is_undecided: Cell<bool>,
    registered: RouterTable,
    banned: BTreeSet<RouterId>,
    forget_rules: ForgetRules,
    gathered: Arc<ClusterSessions>,
    /// The newest list that this controller offers to routers.
    published: Option<Arc<Publication>>,
    /// The version of the newest applied list, which may still wait for its signatures.
    committed: Option<ListVersion>,
    /// The rules by which a router's certificate is judged.
    policy: GracePolicy,
}

impl AllRouters {
    /// The ids of the controllers that did not report their sessions.
    fn unreachable(&self) -> Vec<u64> {
        self.gathered.unreachable.iter().map(|id| id.get()).collect()
    }

    /// Returns the routers that match the filter, in the order of their ids. It merges the registered, the connected
    /// and the banned routers.
    fn matching<'a>(
        &'a self,
        after: Option<&'a RouterId>,
        filter: &'a RouterFilter,
    ) -> impl Iterator<Item = RouterStatus> {
        let range = (after.map_or(Unbounded, Excluded), Unbounded);
        let mut registered = self
            .registered
            .after(after.map_or("", RouterId::as_str))
            .map(|record| record.router)
            .peekable();
        let mut seen = self
            .gathered
            .routers
            .range::<RouterId, _>(range)
            .map(|(id, _)| id.as_str())
            .peekable();
        let mut banned = self.banned.range::<RouterId, _>(range).map(RouterId::as_str).peekable();
        let ids = std::iter::from_fn(move || {
            let next = *[registered.peek(), seen.peek(), banned.peek()]
                .into_iter()
                .flatten()
                .min()?;
            registered.next_if_eq(&next);
            seen.next_if_eq(&next);
            banned.next_if_eq(&next);
            Some(next)
        });
        ids.filter_map(|id| self.router(id, filter))
    }

    /// The router, if it is registered, is banned or is connected, and matches the filter. It sets `is_undecided` if
    /// the router might match with its real silence.
    fn router(&self, id: &str, filter: &RouterFilter) -> Option<RouterStatus> {
        let record = self.registered.get(id);
        let seen = self.gathered.routers.get(id);
        let banned = self.banned.contains(id);
        let live = seen.map(RouterPresence::live_sessions).unwrap_or_default();
        let is_connected = seen.is_some_and(RouterPresence::is_connected);
        let exists = record.is_some() || banned || is_connected;
        if !exists || (filter.silent_ms > 0 && is_connected) {
            return None;
        }
        let silence = self.window.silence(last_seen(record.as_ref(), seen));
        // A router with a session reports the expiry of its certificate itself. That does not help if it could not save
        // the certificate, because a restart would leave it with the older one.
        let is_cared_for = !live.is_empty() && !seen.is_some_and(RouterPresence::has_unsaved_certificate);
        let mut router = RouterStatus {
            certificate: record
                .as_ref()
                .and_then(|record| self.certificate(record, is_cared_for)),
            silent_ms: (!is_connected).then_some(silence.ms),
            silence_is_capped: silence.is_capped && !is_connected,
            watches: seen.map(|seen| seen.watches.clone()).unwrap_or_default(),
            forget_after_ms: record
                .as_ref()
                .and_then(|record| self.forget_rules.forget_after_ms(record)),
            ..status::router(id, record.as_ref(), &live, |held| self.is_current(held), banned)
        };
        if live.is_empty() {
            router.protocol = seen.map_or(0, |seen| seen.watch_protocol);
        }
        if matches(filter, &router, silence.ms) {
            return Some(router);
        }
        // The real silence may be longer than the known one, so the filter is tried again with the longest possible.
        if silence.is_capped && !silence.is_stored && matches(filter, &router, u64::MAX) {
            self.is_undecided.set(true);
        }
        None
    }

    /// The state of a router's certificate; `None` if no controller has noted one. With `is_connected`, a certificate
    /// of a trusted issuer counts as valid whatever its noted expiry.
    fn certificate(&self, record: &RouterRecord<'_>, is_connected: bool) -> Option<RouterCertificate> {
        let (standing, returns_until_s) = self.policy.standing(record, is_connected)?;
        let known = record.notes.certificate?;
        Some(RouterCertificate {
            state: <&str>::from(standing).to_owned(),
            not_after_s: known.not_after_s,
            returns_until_s,
            issuer_s: known.issuer_s,
            anchors: record.notes.upkeep.anchors(),
        })
    }

    /// Whether a router that reports `held` has the newest list.
    fn is_current(&self, held: &HeldVersion) -> bool {
        let Some(newest) = &self.published else { return false };
        let list = &newest.held().list;
        // A router of protocol 1 reports the digest of the flat list, the only one that it knows.
        let ours = [newest.held().digest, newest.encoding(ProtocolVersion::FLAT).digest];
        let differs = held
            .digest
            .is_some_and(|digest| ours.iter().all(|own| digest.same_content(own) == Some(false)));
        // The published list is outdated while a newer one waits for its signatures.
        held.cluster == list.identity().cluster
            && held.version == list.version()
            && Some(held.version) >= self.committed
            && !differs
    }
}
