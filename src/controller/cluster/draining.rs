//! Counts how far the routers have followed a drain. `balancer/rules/waiting.rs` has the rule.
//!
//! A router that has not followed the drain is *awaited*. It is *away* if it has been silent for so long that the
//! operator's command stops waiting for it. A router that has followed is *uncounted* if it cannot count all of its
//! open connections.
//!
//! Terms: drain in `guide/concepts.md`; followed in `balancer/rules/drain_wait/mod.rs`.

use std::time::Instant;

use super::context::ControllerContext;
use super::presence::{ClusterSessions, RouterPresence, last_seen};
use pilothouse_balancer_checks::overview::usage::join;
use pilothouse_balancer_rules::waiting::{LastReport, RouterProgress, progress};
use pilothouse_domain::absence::ContactWindow;
use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::state::RouterTable;
use pilothouse_domain::timing::millis;
use pilothouse_proto::admin::{DrainProgress, DrainQuery};
use pilothouse_proto::relay::DrainedUse;
use pilothouse_rpc::convert::status;

/// One count of all routers.
pub(crate) struct DrainCount {
    /// Determines for how long a router has certainly been silent.
    window: ContactWindow,
    /// The version of the first list that has the drain.
    since: ListVersion,
    /// Whether the query names servers. Without any, only routers with a session are counted.
    has_servers: bool,
}

impl DrainCount {
    /// Prepares a count. Returns `None` if this controller has applied no list yet.
    ///
    /// A member that does not report is assumed to have served no router since the leader last heard it. If the leader
    /// has never heard it, that time counts from `term_seen`, which is when this controller first counted a drain in
    /// the current term.
    pub(crate) fn new(
        query: &DrainQuery,
        context: &ControllerContext,
        gathered: &ClusterSessions,
        term_seen: Instant,
    ) -> Option<Self> {
        let raft = context.serving.node().status();
        let mut members_ms = gathered.remembers_ms.clone();
        for id in &gathered.unreachable {
            let contact = raft.members.get(id).and_then(|progress| progress.contact);
            members_ms.insert(
                *id,
                Some(millis(contact.map_or(term_seen.elapsed(), |at| at.elapsed()))),
            );
        }
        let mut since = context.serving.committed()?;
        // The first query has the index 0, which stands for the committed list. Later queries repeat the index of the
        // first response.
        if query.list_index != 0 {
            since.index = query.list_index;
        }
        Some(Self {
            window: context
                .sessions()
                .contact_window_of(&Vec::from_iter(members_ms.into_values())),
            since,
            has_servers: !query.servers.is_empty(),
        })
    }

    /// Counts the routers. `is_current` says whether the list that a router holds is the newest one.
    pub(crate) fn run(
        &self,
        registered: &RouterTable,
        gathered: &ClusterSessions,
        is_current: impl Fn(&HeldVersion) -> bool,
    ) -> DrainProgress {
        let mut total = DrainProgress {
            list_index: self.since.index,
            ..DrainProgress::default()
        };
        // The routers with a session come first. Their silence is 0 ms.
        for (id, seen) in gathered.routers.iter().filter(|(_, seen)| seen.has_session()) {
            count_router(&mut total, id.as_str(), self.last_report(seen, &is_current), 0);
        }
        // The registered routers that are not connected are judged by their last session, if a controller remembers it.
        for record in registered.iter().filter(|_| self.has_servers) {
            let seen = gathered.routers.get(record.router);
            if seen.is_some_and(RouterPresence::is_connected) {
                continue;
            }
            let last = seen.map(|seen| self.last_report(seen, |held| held.version >= self.since));
            let mut known = last_seen(Some(&record), seen);
            // A router that was gone may have just returned, to the member that does not report. So the stored time
            // since which it is gone does not count; 0 stands for no such time.
            if !gathered.unreachable.is_empty() {
                known.gone_since_ms = 0;
            }
            count_router(
                &mut total,
                record.router,
                last.unwrap_or_default(),
                self.window.silence(known).ms,
            );
        }
        total
    }

    /// What a router's latest session says about the drain. `has_drain` says whether a list is new enough to contain
    /// the drain. A router that reports no outputs has no clients to move, and so counts as having followed.
    fn last_report(&self, seen: &RouterPresence, has_drain: impl Fn(&HeldVersion) -> bool) -> LastReport {
        let Some(session) = seen.latest().filter(|session| session.outputs.is_some()) else {
            return LastReport {
                has_followed: true,
                ..LastReport::default()
            };
        };
        // `drained` is absent if the query names no servers, or if the router or its controller is too old to report
        // it.
        let used = session.drained.unwrap_or(DrainedUse {
            partial: self.has_servers,
            ..DrainedUse::default()
        });
        LastReport {
            has_followed: !status::uses_older(session, has_drain) && !used.pending,
            connections: used.connections,
            is_partial: used.partial,
        }
    }
}

fn count_router(total: &mut DrainProgress, id: &str, last: LastReport, silent_ms: u64) {
    match progress(last, silent_ms) {
        RouterProgress::Away => {
            // The connections of a router that is away do not count.
            join(&mut total.away, 1, [id]);
            return;
        }
        RouterProgress::Awaited => join(&mut total.awaited, 1, [id]),
        RouterProgress::Followed if last.is_partial => join(&mut total.uncounted, 1, [id]),
        RouterProgress::Followed => {}
    }
    total.connections = total.connections.saturating_add(last.connections);
}
