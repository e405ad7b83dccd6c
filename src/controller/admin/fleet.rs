//! Lists and counts the routers of the cluster for operators. It collects what `all_routers` searches.
//!
//! Registrations and bans are in the replicated state. Sessions are not stored, so they are *gathered* from the
//! controllers for a request. A router's *silence* is the time since a controller last heard from it. The `View` of a
//! request says which controller responds and how current it is, and is only copied into the response.

use std::cell::Cell;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::all_routers::{AllRouters, records_from};
use crate::cluster::context::ControllerContext;
use crate::cluster::draining::DrainCount;
use crate::cluster::presence::ClusterSessions;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::admin::{ListRoutersResponse, RouterFilter, RouterSummary, View};
use pilothouse_proto::relay::SessionsRequest;
use pilothouse_rpc::fleet::summarize;

/// Most routers in one page, which stays below 4 MiB even with the longest labels.
pub(crate) const ROUTERS_PER_PAGE_MAX: usize = 500;
/// Later pages of a listing reuse the sessions that were collected for an earlier page, up to this age.
const CACHED_FOR: Duration = Duration::from_secs(5);
/// The most searches at a time. Each search holds a copy of all sessions, and may visit a million routers.
const SEARCHES_MAX: usize = 4;

/// The sessions of all routers, as they were last collected for a page.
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

impl RouterPage {
    /// No router of the page has an earlier id.
    fn first_id(&self) -> &str {
        let named = self.only.as_ref().or(self.after.as_ref());
        named.map_or("", RouterId::as_str).max(&self.filter.id_prefix)
    }

    /// How many routers from `first_id` on the page needs at most; `None` if its filter may skip any number of them.
    fn reach(&self) -> Option<usize> {
        let prefix = &self.filter.id_prefix;
        let by_prefix = RouterFilter {
            id_prefix: prefix.clone(),
            id_contains: self.filter.id_contains.clone(),
            ..RouterFilter::default()
        };
        let skips_none = self.filter == by_prefix && prefix.contains(&by_prefix.id_contains);
        // The first may be the router `after`, and one beyond the limit shows whether there is another page.
        skips_none.then_some(self.limit + 2)
    }

    /// No router of the page has a later id; `None` if any router may be on it.
    fn last_id(&self, state: &ClusterState) -> Option<String> {
        let last = records_from(&state.routers, self.first_id()).nth(self.reach()? - 1);
        // The tilde sorts after all characters of an id.
        let end_of_prefix = format!("{}~", self.filter.id_prefix);
        Some(last.map_or("~", |record| record.router).min(&end_of_prefix).to_owned())
    }
}

/// Lists and counts routers. Clones share the cache and the limit.
#[derive(Clone)]
pub(crate) struct FleetCounter {
    context: ControllerContext,
    cache: Arc<PageCache>,
    searches: Arc<Semaphore>,
    /// The last Raft term in which the progress of a drain was counted, and when that first happened in that term.
    term_seen: Arc<Mutex<(u64, Instant)>>,
}

impl FleetCounter {
    pub(crate) fn new(context: ControllerContext) -> Self {
        Self {
            context,
            cache: Arc::default(),
            term_seen: Arc::new(Mutex::new((0, Instant::now()))),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        }
    }

    pub(crate) async fn page(&self, page: RouterPage, view: View) -> ListRoutersResponse {
        let asked = page.clone();
        self.search(self.gather(&asked), Some(&asked), move |routers| {
            // One router beyond the limit shows whether there is another page.
            let found = routers.matching(page.first_id(), &page.filter);
            let found = found.skip_while(|router| page.after.as_ref().is_some_and(|after| router.id == after.as_str()));
            let mut found: Vec<_> = match &page.only {
                Some(only) => routers.only(only.as_str(), &page.filter).into_iter().collect(),
                None => found.take(page.limit + 1).collect(),
            };
            let more = found.len() > page.limit;
            found.truncate(page.limit);
            found.iter_mut().for_each(|router| routers.add_labels(router));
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
            async { self.context.sessions().gather_some(request).await.into() },
            None,
            move |routers| {
                let count = filter.drain.as_ref().and_then(|query| {
                    DrainCount::new(
                        query,
                        &fleet.context,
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
                    ..summarize(routers.matching("", &filter))
                }
            },
        )
        .await
    }

    /// When this controller first counted a drain in the current term. The first call in a term records the present
    /// time. A member that the leader has never heard counts as gone since then.
    fn note_first_count_in_term(&self) -> Instant {
        let term = self.context.serving.node().status().term;
        let (known_term, since) = &mut *self.term_seen.lock();
        if *known_term != term {
            *known_term = term;
            *since = Instant::now();
        }
        *since
    }

    /// Collects the sessions that a page needs from all controllers, or takes them from the cache.
    async fn gather(&self, page: &RouterPage) -> Arc<ClusterSessions> {
        if let Some(only) = &page.only {
            return Arc::new(self.context.sessions().gather(only.as_str()).await);
        }
        if page.after.is_some()
            && let Some((at, gathered)) = self.cache.lock().as_ref()
            && at.elapsed() < CACHED_FOR
        {
            return gathered.clone();
        }
        // A long listing fills the cache, because each request may wait for a controller that hangs.
        let is_long = page.after.is_some() && page.limit == ROUTERS_PER_PAGE_MAX;
        if !is_long && let Some(until) = self.context.serving.node().read(|state| page.last_id(state)) {
            // These sessions are of no use to later pages, and what the cache holds is older than this listing.
            *self.cache.lock() = None;
            let request = SessionsRequest {
                from: page.first_id().to_owned(),
                until,
                ..Default::default()
            };
            return Arc::new(self.context.sessions().gather_some(request).await);
        }
        // An empty id asks for the sessions of all routers.
        let gathered = Arc::new(self.context.sessions().gather("").await);
        *self.cache.lock() = Some((Instant::now(), gathered.clone()));
        gathered
    }

    /// Searches a copy on another thread, so that neither the state machine nor a session waits for it. With a
    /// `page`, the copy has only the bans that this page can need.
    async fn search<T: Send + 'static>(
        &self,
        gather: impl Future<Output = Arc<ClusterSessions>>,
        page: Option<&RouterPage>,
        search: impl FnOnce(AllRouters) -> T + Send + 'static,
    ) -> T {
        let turn = self.searches.clone().acquire_owned().await;
        let gathered = gather.await;
        let ControllerContext { serving, publisher, .. } = &self.context;
        let from = Included(page.map_or("", RouterPage::first_id));
        let reach = page.and_then(RouterPage::reach).unwrap_or(usize::MAX);
        let (registered, banned, forget_rules) = serving.node().read(|state| {
            let banned = state.banned.range::<str, _>((from, Unbounded)).take(reach);
            (state.routers.clone(), banned.cloned().collect(), state.forget_rules())
        });
        let all = AllRouters {
            window: self.context.sessions().contact_window(&gathered),
            is_undecided: Cell::default(),
            registered,
            banned,
            forget_rules,
            gathered,
            published: publisher.newest(),
            committed: serving.committed(),
            policy: self.context.certificates.policy(),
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
