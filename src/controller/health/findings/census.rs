//! Searches all registered routers for those that are lost, those that cannot return, those to mark as gone, and those
//! to forget. Nothing here does I/O.
//!
//! A router is *lost* if no search has found it connected for `Patience::router_lost`. It *cannot return* if its
//! certificate no longer lets it connect. The leader stores the absence time of each router that is gone. `FleetWatch`
//! in `routers.rs` builds a `Census` for each search.
//!
//! Terms: absence time in `domain/replicated/absence.rs`.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::all_sessions::count_routers_that;
use crate::cluster::presence::{ClusterSessions, RouterPresence, last_seen};
use pilothouse_domain::absence::{ContactWindow, LastSeen};
use pilothouse_domain::certificates::grace::{CertificateStanding, GracePolicy};
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::state::{ForgetRules, RouterRecord, RouterTable};
use pilothouse_ops::events::Event;
use pilothouse_rpc::fleet::EXAMPLES;

/// Most routers that one search marks. The next search finds the others.
const MARKS_PER_SEARCH_MAX: usize = 64 * 1024;

/// The input of one search.
pub(super) struct Census {
    pub(super) registered: RouterTable,
    /// The open and ended sessions, and the watches, that the members have just reported.
    pub(super) gathered: ClusterSessions,
    /// How far those reports reach into the past.
    pub(super) window: ContactWindow,
    /// The routers that this search or a recent one has found connected, each with the time of the last such search.
    pub(super) connected: Arc<HashMap<String, Duration>>,
    /// A router that first registered after this time may still be opening its first session.
    pub(super) settled_ms: u64,
    /// The rules that say whether a router can still connect with its certificate, or renew it.
    pub(super) policy: GracePolicy,
    pub(super) forget_rules: ForgetRules,
    /// The users of those rules' tokens that have not registered, each with the time at which a search first found that.
    pub(super) unregistered_since_ms: HashMap<RouterId, u64>,
}

/// The routers that are lost.
pub(super) struct Lost {
    pub(super) finding: Event,
    /// The hash of their ids.
    pub(super) ids: u64,
}

impl Census {
    /// The routers whose mark is missing or wrong, each with the right time in milliseconds since 1970. The time 0
    /// clears the mark.
    pub(super) fn marks(&self) -> Vec<(RouterId, u64)> {
        let marks = self.registered.iter().filter_map(|record| {
            let since_ms = self.window.next_mark(self.last_seen(&record))?;
            Some((record.router.parse().ok()?, since_ms))
        });
        marks.take(MARKS_PER_SEARCH_MAX).collect()
    }

    /// The routers that have been silent for as long as their tokens allow. The silence is the one that
    /// `--silent-for` selects by, so there are none while a member does not report.
    pub(super) fn to_forget(&self) -> Vec<RouterId> {
        let is_due = |router: &str, last_seen, after_ms| {
            let is_connected = self
                .gathered
                .routers
                .get(router)
                .is_some_and(RouterPresence::is_connected);
            !is_connected && self.window.silence(last_seen).ms >= after_ms
        };
        let mut routers = Vec::new();
        for record in self.registered.iter() {
            if let Some(after_ms) = self.forget_rules.forget_after_ms(&record)
                && is_due(record.router, last_seen(Some(&record), self.seen(&record)), after_ms)
            {
                routers.extend(record.router.parse());
            }
        }
        for (router, after_ms) in self.forget_rules.users() {
            let Some(&registered_at_ms) = self.unregistered_since_ms.get(router) else {
                continue;
            };
            let last_seen = LastSeen {
                registered_at_ms,
                ..last_seen(None, self.gathered.routers.get(router))
            };
            if is_due(router.as_str(), last_seen, after_ms) {
                routers.push(router.clone());
            }
        }
        routers
    }

    /// Finds the lost routers. The examples are the most recent losses, which routers that left long ago would
    /// otherwise hide.
    pub(super) fn lost(&self) -> Option<Lost> {
        let mut routers = 0;
        let mut ids = DefaultHasher::new();
        let mut newest = BTreeSet::new();
        for record in self.registered.iter() {
            if record.history.registered_ms > self.settled_ms || self.is_connected(&record) || self.may_leave(&record) {
                continue;
            }
            routers += 1;
            record.router.hash(&mut ids);
            let known = self.last_seen(&record);
            // A router without a trusted mark is ordered by the last message that a controller remembers, and comes
            // last if there is none.
            let remembered_ms = known.heard_ms.unwrap_or(u64::MAX);
            let silence = self.window.silence(known);
            let silent_ms = if silence.is_stored { silence.ms } else { remembered_ms };
            newest.insert((silent_ms, record.router));
            if newest.len() > EXAMPLES {
                newest.pop_last();
            }
        }
        let examples = Vec::from_iter(newest.into_iter().map(|(_, router)| router)).join(", ");
        let finding = Event::RoutersLost { routers, examples };
        let ids = ids.finish();
        (routers > 0).then_some(Lost { finding, ids })
    }

    /// The routers that cannot connect with the certificates on their disks, or soon cannot.
    pub(super) fn ending(&self) -> Option<Event> {
        let (routers, examples) = count_routers_that(&self.registered, |record| {
            if self.may_leave(record) && !self.is_connected(record) {
                return false;
            }
            // A router that has its newest certificate only in memory would lose it in a restart, so it is judged as if
            // it were disconnected.
            let is_unsaved = self.seen(record).is_some_and(RouterPresence::has_unsaved_certificate);
            let standing = self.policy.standing(record, self.is_connected(record) && !is_unsaved);
            !matches!(
                standing,
                None | Some((CertificateStanding::Valid | CertificateStanding::Renewable, _))
            )
        })?;
        Some(Event::RouterCertificatesEnd { routers, examples })
    }

    fn last_seen(&self, record: &RouterRecord<'_>) -> LastSeen {
        let mut known = last_seen(Some(record), self.seen(record));
        // A controller forgets its ended sessions and watches when it restarts, so an earlier search may be the only
        // witness. The router then counts as heard just now.
        if self.is_connected(record) && known.heard_ms.is_none() {
            known.heard_ms = Some(0);
        }
        known
    }

    /// Whether a token's rule will forget the router, so that its absence is no problem.
    fn may_leave(&self, record: &RouterRecord<'_>) -> bool {
        self.forget_rules.forget_after_ms(record).is_some()
    }

    fn seen(&self, record: &RouterRecord<'_>) -> Option<&RouterPresence> {
        self.gathered.routers.get(record.router)
    }

    fn is_connected(&self, record: &RouterRecord<'_>) -> bool {
        self.connected.contains_key(record.router)
    }
}
