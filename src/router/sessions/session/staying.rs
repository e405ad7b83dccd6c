//! Decides whether a session stays with its controller, and runs the search for a better controller beside it.
//!
//! The search is the future `Session::better`, which `Session::run` polls.
//!
//! Terms: flaw in `router/sessions/flaw.rs`; outsider in `router/sessions/migration.rs`.

use tokio::time::Instant;

use super::{End, Session};
use crate::sessions::decisions::log_search;
use crate::sessions::flaw::{Flaw, PublishedList};
use crate::sessions::migration::Requirement;
use crate::sessions::reach::is_listed;
use crate::sessions::search::{CurrentSession, find_better};
use pilothouse_domain::acceptance::LATE_WITHIN;

impl Session {
    /// Leaves a removed controller, and starts or stops the search that a flaw or an outsider calls for. The session
    /// calls it at its start, and when the known controllers or the flaw change.
    pub(super) fn reconsider(&mut self) {
        let known = self.context.known();
        let endpoint = self.live.reservation.endpoint();
        // `reach` uses this record to tell a controller's own address from a seed that may be a load balancer.
        if known.list.as_ref().is_some_and(|list| is_listed(endpoint, list)) {
            self.context.registry.mark_listed(endpoint);
        }
        if let Some(id) = self.live.peer.id.filter(|id| known.is_shunned(*id)) {
            tracing::info!(controller = %id, "leaving a controller that was removed from the cluster");
            self.leaving = true;
        } else if let Some(wanted) = self.unmet_by_its_list() {
            self.start_search(wanted);
        } else if matches!(
            self.searching_for,
            Some(Requirement::Member | Requirement::Leader { or_member: true } | Requirement::UsableList { .. })
        ) {
            self.stop_search();
        }
    }

    /// What to search for if this controller has no usable list, or is not in the held list.
    pub(super) fn unmet_by_its_list(&self) -> Option<Requirement> {
        let has_leader = self.live.sees_leader;
        if self.live.flaw.is_some() {
            return Some(Requirement::UsableList { has_leader });
        }
        self.is_on_outsider()
            .then(|| Requirement::instead_of_outsider(has_leader))
    }

    /// Records the controller's flaw, or that it has none. A change is reported, and may start or stop the search.
    pub(super) fn set_flaw(&mut self, flaw: Option<Flaw>) {
        self.differs_since = None;
        if self.live.flaw != flaw {
            self.live.flaw = flaw;
            self.live.report_standing(&self.context);
            self.reconsider();
        }
    }

    /// Notes which list the controller publishes. Another session often brings a new list first, so a controller counts
    /// as flawed only after it has differed for a while.
    pub(super) fn note_published(&mut self, published: PublishedList) {
        if published == PublishedList::Held {
            self.set_flaw(None);
        } else if published == PublishedList::Other && self.live.flaw.is_none() {
            let since = self.differs_since.get_or_insert_with(Instant::now);
            if since.elapsed() > LATE_WITHIN {
                self.set_flaw(Some(Flaw::NoOffer));
            }
        }
    }

    /// Whether the router holds a list that does not name this controller. A controller without an id counts as
    /// unlisted.
    pub(super) fn is_on_outsider(&self) -> bool {
        let known = self.context.known();
        let peer = &self.live.peer;
        known.list.is_some() && !peer.id.is_some_and(|id| known.is_member(peer.cluster, id))
    }

    /// Whether the router's zone has a controller that it does not use, and this one is in another zone.
    pub(super) fn is_far(&self) -> bool {
        let near = self.context.near();
        self.live.peer.id.is_some_and(|id| !near.contains(&id))
            && !near.is_subset(&self.context.registry.reached().collect())
    }

    /// Searches for a better session while this one continues. A search in progress uses `wanted` from its next round
    /// on. But a search for `Requirement::Any`, which a controller's request to leave starts, keeps its requirement.
    pub(super) fn start_search(&mut self, wanted: Requirement) {
        if self
            .searching_for
            .is_some_and(|already| already == wanted || already == Requirement::Any)
        {
            return;
        }
        log_search(&self.live, wanted);
        self.wanted.send_replace(wanted);
        // A search for the own zone may have run for days, and its long pauses must not delay an urgent search. So it
        // is replaced by a new search below.
        if self.searching_for == Some(Requirement::Near) && !self.hurried {
            self.hurried = true;
            self.searching_for = None;
        }
        // A search in progress continues, so that a controller cannot delay it by changing its status in each
        // heartbeat.
        let was_searching = self.searching_for.replace(wanted).is_some();
        if !was_searching || wanted == Requirement::Any {
            let wanted = self.wanted.subscribe();
            self.better = Box::pin(find_better(
                self.context.clone(),
                wanted,
                CurrentSession {
                    controller: self.live.peer.id,
                    suggested: self.suggested,
                },
                self.searches,
                self.closed.clone(),
            ));
        }
    }

    pub(super) fn stop_search(&mut self) {
        // A closed session has only waited for its search.
        self.leaving |= self.closed.is_cancelled();
        self.searching_for = None;
        self.better = Box::pin(std::future::pending());
    }

    /// Ends this session, because a newer one of this router uses the controller. This session's own search may be
    /// opening that one, and gets a moment to finish.
    pub(super) fn handle_displacement(&mut self) -> Option<End> {
        if self.searching_for.is_none() {
            return Some(End::OVER);
        }
        self.view = None;
        self.closed.cancel();
        let search = std::mem::replace(&mut self.better, Box::pin(std::future::pending()));
        let bounded = tokio::time::timeout(self.context.timing.dial, search);
        self.better = Box::pin(async { bounded.await.ok().flatten() });
        None
    }
}
