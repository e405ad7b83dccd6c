//! Tracks which controllers the sessions of a router use, so that two sessions never use the same one. Nothing here
//! does I/O.
//!
//! A session reserves an address before it connects. When the welcome arrives, the controller is *identified*, and once
//! the router has examined its first messages, it has *answered*. A controller serves one session of a router, so a
//! newer session *displaces* an older one that turns out to have the same controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::candidates::{Candidate, Circumstances, Tier};
use crate::reporting::status::{SessionState, SessionStatus};
use crate::reporting::telemetry::Telemetry;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};

/// A controller that responded at an unlisted endpoint is remembered for this long. Then the endpoint may be tried
/// again, since its host name may point to another controller.
const ALIAS_VALID: Duration = Duration::from_secs(600);
/// Most endpoints whose failures and controllers are remembered. Beyond it all are forgotten, which only costs extra
/// attempts.
const REMEMBERED_MAX: usize = 512;
/// A member without leader contact for longer than this may have been removed without knowing it, so `member_answers`
/// no longer counts it. It is longer than an election or a restart of all controllers.
const LEADER_UNHEARD_MAX: Duration = Duration::from_secs(60);

/// The sessions of one router.
#[derive(Debug)]
pub struct SessionRegistry {
    telemetry: Telemetry,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The sessions and attempts, by the number of their reservation.
    entries: BTreeMap<u64, Entry>,
    /// The next number, both for a reservation and for the `order` of a responder.
    next: u64,
    /// Which controller has responded at an endpoint where another one or none was expected, and when.
    aliases: BTreeMap<Endpoint, (ControllerId, Instant)>,
    /// The failures at each endpoint since a controller last answered there.
    failures: BTreeMap<Endpoint, u32>,
    /// Endpoints whose last connection attempt failed, or found no usable list.
    unreachable: BTreeSet<Endpoint>,
    /// Endpoints that the held list has named during a session there.
    listed: BTreeSet<Endpoint>,
}

/// One session, or one attempt to open one.
#[derive(Debug)]
struct Entry {
    candidate: Candidate,
    /// `None` while this is only an attempt.
    answered: Option<Responder>,
    /// Cancelled when a newer session of this router reaches the same controller.
    displaced: CancellationToken,
}

/// The controller that has responded to a session.
#[derive(Debug, Clone, Copy)]
struct Responder {
    by: ControllerIdentity,
    /// Sessions that were opened earlier have lower numbers.
    order: u64,
    /// Whether the controller has had no leader contact for longer than [`LEADER_UNHEARD_MAX`].
    cut_off: bool,
    /// Whether the controller offers no list that the router accepts.
    flawed: bool,
}

impl Responder {
    /// Whether the cluster may have gone on without this controller.
    const fn may_be_left_behind(self) -> bool {
        self.cut_off || self.flawed
    }
}

/// The identity that a controller reports. Every cluster counts its controller ids from 1, so an id is meaningless
/// without its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControllerIdentity {
    /// Id within the cluster. It can be `None` only in protocol 1 over plain text.
    pub id: Option<ControllerId>,
    /// The controller's cluster; `None` if its welcome names none.
    pub cluster: Option<ClusterId>,
    /// Whether the cluster differs from the router's.
    pub foreign: bool,
}

impl Entry {
    fn controller(&self) -> Option<ControllerId> {
        match self.answered {
            Some(responder) => responder.by.id,
            None => self.candidate.controller,
        }
    }

    /// The controller of the router's own cluster that this session uses or tries.
    fn occupies(&self) -> Option<ControllerId> {
        self.controller()
            .filter(|_| !self.answered.is_some_and(|answered| answered.by.foreign))
    }

    /// Whether this is an attempt to reach a member of the held list whose last attempt did not fail.
    fn may_reach_a_member(&self, unreachable: &BTreeSet<Endpoint>) -> bool {
        self.answered.is_none() && self.candidate.tier == Tier::Held && !unreachable.contains(&self.candidate.endpoint)
    }

    /// Whether this is an attempt at an address whose controller is unknown, as that of a seed is.
    const fn may_reach_any_controller(&self) -> bool {
        self.answered.is_none() && self.candidate.controller.is_none()
    }
}

impl SessionRegistry {
    /// Creates an empty registry.
    pub fn new(telemetry: Telemetry) -> Arc<Self> {
        Arc::new(Self {
            telemetry,
            inner: Mutex::default(),
        })
    }

    /// Controllers of the router's cluster with an open session.
    pub fn reached(&self) -> impl Iterator<Item = ControllerId> + use<> {
        let inner = self.inner.lock();
        let reached: BTreeSet<_> = inner
            .entries
            .values()
            .filter(|entry| entry.answered.is_some())
            .filter_map(Entry::occupies)
            .collect();
        reached.into_iter()
    }

    /// Whether a member of the held list responds, or may be about to. The keeper, which judges offered lists, asks
    /// this for each offer: a member that responds can be a reason to reject another controller's list.
    ///
    /// An attempt to connect to a member counts, unless the previous attempt at that address has failed. A member does
    /// not count without leader contact, or without a usable list.
    pub fn member_answers(&self, is_member: impl Fn(Option<ClusterId>, ControllerId) -> bool) -> bool {
        let inner = self.inner.lock();
        inner.entries.values().any(|entry| match entry.answered {
            Some(responder) => {
                !responder.may_be_left_behind() && responder.by.id.is_some_and(|id| is_member(responder.by.cluster, id))
            }
            None => entry.may_reach_a_member(&inner.unreachable),
        })
    }

    /// Returns the controllers and endpoints in use and the past failures, for the next choice of a candidate. It also
    /// forgets expired aliases.
    pub fn circumstances(&self) -> Circumstances {
        let mut inner = self.inner.lock();
        let now = Instant::now();
        // An operator who replaces a lost cluster points the seeds at the new one. So while a controller may have been
        // left behind, the router forgets sooner which controller a seed has led to.
        let is_in_doubt = inner
            .entries
            .values()
            .any(|entry| entry.answered.is_some_and(Responder::may_be_left_behind));
        let valid = if is_in_doubt { LEADER_UNHEARD_MAX } else { ALIAS_VALID };
        inner.aliases.retain(|_, (_, since)| *since + valid > now);
        Circumstances {
            busy: inner.entries.values().filter_map(Entry::occupies).collect(),
            busy_endpoints: inner
                .entries
                .values()
                .map(|entry| entry.candidate.endpoint.clone())
                .collect(),
            aliases: inner
                .aliases
                .iter()
                .map(|(endpoint, (id, _))| (endpoint.clone(), *id))
                .collect(),
            failures: inner.failures.clone(),
            ..Circumstances::default()
        }
    }

    /// Reserves a candidate for one session. Returns `None` if another session uses its controller or endpoint.
    #[must_use]
    pub fn reserve(self: &Arc<Self>, candidate: &Candidate) -> Option<Reservation> {
        let mut inner = self.inner.lock();
        let taken = |entry: &Entry| {
            entry.candidate.endpoint == candidate.endpoint
                || candidate
                    .controller
                    .is_some_and(|controller| entry.occupies() == Some(controller))
        };
        if inner.entries.values().any(taken) {
            return None;
        }
        let number = inner.next;
        inner.next += 1;
        let displaced = CancellationToken::new();
        let entry = Entry {
            candidate: candidate.clone(),
            answered: None,
            displaced: displaced.clone(),
        };
        inner.entries.insert(number, entry);
        drop(inner);
        self.publish_status();
        Some(Reservation {
            registry: self.clone(),
            number,
            candidate: candidate.clone(),
            displaced,
        })
    }

    /// Counts a failed session or attempt at this endpoint, so that others are tried first.
    pub fn failed(&self, endpoint: &Endpoint) {
        let mut inner = self.inner.lock();
        if inner.failures.len() >= REMEMBERED_MAX && !inner.failures.contains_key(endpoint) {
            inner.failures.clear();
        }
        let failures = inner.failures.entry(endpoint.clone()).or_default();
        *failures = failures.saturating_add(1);
    }

    /// Records that no controller could be reached at this endpoint, and counts it as a failure.
    pub fn mark_unreachable(&self, endpoint: &Endpoint) {
        self.failed(endpoint);
        let mut inner = self.inner.lock();
        if inner.unreachable.len() >= REMEMBERED_MAX {
            inner.unreachable.clear();
        }
        inner.unreachable.insert(endpoint.clone());
    }

    /// Whether the last connection attempt to this endpoint failed, or its controller offers no list that the router
    /// accepts.
    pub fn is_unreachable(&self, endpoint: &Endpoint) -> bool {
        self.inner.lock().unreachable.contains(endpoint)
    }

    pub(crate) fn mark_listed(&self, endpoint: &Endpoint) {
        let mut inner = self.inner.lock();
        if inner.listed.len() >= REMEMBERED_MAX {
            inner.listed.clear();
        }
        inner.listed.insert(endpoint.clone());
    }

    /// Whether the held list has named this endpoint during a session there, since the router's start.
    pub(crate) fn was_listed(&self, endpoint: &Endpoint) -> bool {
        self.inner.lock().listed.contains(endpoint)
    }

    /// Displaces the other sessions and attempts that have this controller, and records an alias if the controller was
    /// not expected at this endpoint.
    fn identified(&self, number: u64, by: ControllerIdentity) {
        let Some(id) = by.id.filter(|_| !by.foreign) else {
            return;
        };
        let mut inner = self.inner.lock();
        // The controller ends the older of two sessions of one router. End it here as well, or its end would look as if
        // another router used the same id.
        for (other, entry) in &inner.entries {
            if *other != number && entry.occupies() == Some(id) {
                entry.displaced.cancel();
            }
        }
        let Some(entry) = inner.entries.get_mut(&number) else {
            return;
        };
        let expected = entry.candidate.controller.replace(id);
        let endpoint = entry.candidate.endpoint.clone();
        if expected != Some(id) {
            if inner.aliases.len() >= REMEMBERED_MAX {
                inner.aliases.clear();
            }
            inner.aliases.insert(endpoint, (id, Instant::now()));
        }
    }

    fn answered(&self, number: u64, by: ControllerIdentity) {
        let mut inner = self.inner.lock();
        let order = inner.next;
        inner.next += 1;
        let Some(entry) = inner.entries.get_mut(&number) else {
            return;
        };
        entry.answered = Some(Responder {
            by,
            order,
            cut_off: false,
            flawed: false,
        });
        let endpoint = entry.candidate.endpoint.clone();
        inner.failures.remove(&endpoint);
        inner.unreachable.remove(&endpoint);
        drop(inner);
        self.publish_status();
    }

    fn update_responder(&self, number: u64, update: impl FnOnce(&mut Responder)) {
        let mut inner = self.inner.lock();
        if let Some(responder) = inner.entries.get_mut(&number).and_then(|entry| entry.answered.as_mut()) {
            update(responder);
        }
    }

    fn release(&self, number: u64) {
        self.inner.lock().entries.remove(&number);
        self.publish_status();
    }

    /// Updates the router's status. The oldest open session is the active one.
    fn publish_status(&self) {
        let inner = self.inner.lock();
        let mut entries: Vec<_> = inner.entries.values().collect();
        entries.sort_by_key(|entry| entry.answered.map_or(u64::MAX, |answered| answered.order));
        let sessions = entries.iter().enumerate().map(|(place, entry)| SessionStatus {
            endpoint: entry.candidate.endpoint.clone(),
            controller: entry.controller(),
            foreign: entry.answered.is_some_and(|answered| answered.by.foreign),
            known_from: entry.candidate.tier,
            state: match entry.answered {
                None => SessionState::Connecting,
                Some(_) if place == 0 => SessionState::Active,
                Some(_) => SessionState::Warm,
            },
        });
        let sessions = sessions.collect();
        self.telemetry.update(|status| status.sessions = sessions);
    }
}

/// A candidate that is reserved for one session. Dropping it releases the candidate.
#[derive(Debug)]
pub struct Reservation {
    registry: Arc<SessionRegistry>,
    number: u64,
    candidate: Candidate,
    displaced: CancellationToken,
}

impl Reservation {
    /// Address of the candidate.
    pub const fn endpoint(&self) -> &Endpoint {
        &self.candidate.endpoint
    }

    /// How the router knows the address.
    pub const fn tier(&self) -> Tier {
        self.candidate.tier
    }

    /// Records which controller has sent a welcome. An older session of this router with the same controller ends.
    pub(crate) fn identified(&self, by: ControllerIdentity) {
        self.registry.identified(self.number, by);
    }

    /// Records whether the controller offers no list that the router accepts. That counts as a failure of its address.
    pub(crate) fn set_flawed(&self, flawed: bool) {
        self.registry
            .update_responder(self.number, |responder| responder.flawed = flawed);
        if flawed {
            self.registry.mark_unreachable(self.endpoint());
        } else {
            self.registry.inner.lock().unreachable.remove(self.endpoint());
        }
    }

    /// Records that a controller has responded, so that the attempt counts as an open session, and the failures of its
    /// address are forgotten. An older session of this router with the same controller ends.
    pub fn answered(&self, by: ControllerIdentity) {
        self.identified(by);
        self.registry.answered(self.number, by);
    }

    /// Records how long ago the controller had contact with a leader.
    pub fn leader_contact(&self, age: Duration) {
        self.registry
            .update_responder(self.number, |responder| responder.cut_off = age > LEADER_UNHEARD_MAX);
    }

    /// Returns when a newer session of this router uses the same controller.
    pub async fn displaced(&self) {
        self.displaced.cancelled().await;
    }

    /// Whether a newer session of this router uses the same controller.
    pub fn is_displaced(&self) -> bool {
        self.displaced.is_cancelled()
    }

    /// Whether a newer session uses the same controller, or may turn out to: an attempt waits for its welcome at an
    /// address that may be another name of this controller.
    pub(crate) fn may_be_displaced(&self) -> bool {
        let inner = self.registry.inner.lock();
        let mut entries = inner.entries.values();
        self.is_displaced() || entries.any(Entry::may_reach_any_controller)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.registry.release(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reporting::metrics::Metrics;
    use crate::reporting::status::AgentStatus;
    use pilothouse_domain::ids::RouterId;
    use pilothouse_ops::events::Events;

    #[test]
    fn member_counts_as_responding_while_it_is_in_contact_with_a_leader() {
        let status = AgentStatus::blank(RouterId::new("edge-1").unwrap());
        let registry = SessionRegistry::new(Telemetry::new(Events::default(), Metrics::default(), status));
        let (id, cluster) = (ControllerId::new(1), Some(ClusterId::from_u128(7)));
        let endpoint = "http://10.0.0.1:7002".parse().unwrap();
        let reservation = registry
            .reserve(&Candidate {
                endpoint,
                controller: id,
                tier: Tier::Held,
            })
            .unwrap();
        reservation.answered(ControllerIdentity {
            id,
            cluster,
            foreign: false,
        });
        let answers = || registry.member_answers(|of, member| of == cluster && Some(member) == id);
        assert!(answers(), "before its first heartbeat");
        for (age, counts) in [
            (LEADER_UNHEARD_MAX, true),
            (LEADER_UNHEARD_MAX * 2, false),
            (Duration::ZERO, true),
        ] {
            reservation.leader_contact(age);
            assert_eq!(answers(), counts, "{age:?}");
        }
    }
}
