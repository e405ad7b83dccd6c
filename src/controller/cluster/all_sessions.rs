//! The sessions of the whole cluster. They are collected from all controllers on request, and never enter the log.
//!
//! Terms: session in `guide/concepts.md`.

use super::context::ControllerContext;
use super::presence::ClusterSessions;
use pilothouse_domain::absence::ContactWindow;
use pilothouse_domain::state::{RouterRecord, RouterTable};
use pilothouse_domain::timing::millis;
use pilothouse_proto::relay::SessionsRequest;
use pilothouse_raft::off_worker;
use pilothouse_rpc::fleet::EXAMPLES;

/// Gathers the sessions of all members.
#[derive(Clone, Copy)]
pub(crate) struct Sessions<'a> {
    context: &'a ControllerContext,
}

impl ControllerContext {
    pub(crate) fn sessions(&self) -> Sessions<'_> {
        Sessions { context: self }
    }
}

impl Sessions<'_> {
    /// When each router was last heard by any member that responds. This costs only a part of [`Self::gather`].
    pub(crate) async fn contacts(self) -> ClusterSessions {
        let request = SessionsRequest {
            ids_only: true,
            ..Default::default()
        };
        self.gather_some(request).await
    }

    /// How far the reports of the members reach into the past. That limits the time for which the cluster can be sure
    /// that a router has been silent.
    pub(crate) fn contact_window(self, gathered: &ClusterSessions) -> ContactWindow {
        self.contact_window_of(&Vec::from_iter(gathered.remembers_ms.values().copied()))
    }

    /// `members_ms` says for how long each member has known all of its sessions, and has `None` for a member that does
    /// not report that.
    pub(super) fn contact_window_of(self, members_ms: &[Option<u64>]) -> ContactWindow {
        let newest = self.context.publisher.history().into_iter().next();
        let no_removal_ms = newest.map_or(0, |newest| millis(newest.no_removal_since.elapsed()));
        let now_ms = self.context.serving.node().clock_ms();
        ContactWindow::new(now_ms, members_ms, no_removal_ms, millis(self.context.lost_after))
    }

    /// The sessions of all routers, or of the one that a non-empty `only` names.
    pub(crate) async fn gather(self, only: &str) -> ClusterSessions {
        let only = only.to_owned();
        self.gather_some(SessionsRequest {
            only,
            ..Default::default()
        })
        .await
    }

    /// Sends `request` to all members, this one included, and joins their responses by router.
    pub(crate) async fn gather_some(self, request: SessionsRequest) -> ClusterSessions {
        let answers = self
            .context
            .ask_all(SessionsRequest {
                grouped: true,
                ..request
            })
            .await;
        off_worker(|| answers.into_iter().collect())
    }
}

/// Counts the registered routers that meet a condition, and names the first few. Returns `None` if there are none.
pub(crate) fn count_routers_that(
    registered: &RouterTable,
    meets: impl Fn(&RouterRecord<'_>) -> bool,
) -> Option<(usize, String)> {
    let mut all = registered.iter().filter(meets);
    let first: Vec<_> = all.by_ref().take(EXAMPLES).map(|record| record.router).collect();
    (!first.is_empty()).then(|| (first.len() + all.count(), first.join(", ")))
}
