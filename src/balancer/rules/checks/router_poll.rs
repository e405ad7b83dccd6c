//! Lets a cluster keep the kind and the primary that most of its routers hold. After a restore, or a start on disks that
//! were rolled back, the routers alone know which server has the latest writes.
//!
//! A controller cannot tell such a start from any other, so each start opens a poll. The poll ends as soon as the
//! controller hears a member whose poll is over, and so it matters only after all controllers have restarted. A router's
//! *ballot* is the primaries in its first hello. The controllers pass the ballots on, so each router counts once.

use std::collections::{BTreeMap, BTreeSet};

use crate::verdicts::Primary;
use crate::waiting::AWAY_AFTER_MS;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::services::{Address, ServiceName};

/// How long after the first ballot the poll waits for further routers. Each running router has returned by then.
const POLL_LASTS_MS: u64 = AWAY_AFTER_MS;
/// Most ballots of each sort in a poll. In a larger fleet, the first routers are a sample.
pub const BALLOTS_MAX: usize = 128;
/// Most absent routers that count, so that the sample of a large fleet can be a majority.
const ABSENT_MAX: usize = BALLOTS_MAX / 2;

pub type Ballot = BTreeMap<ServiceName, Primary>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ballots {
    pub cast: BTreeMap<RouterId, Ballot>,
    /// The routers that have no say, because they follow no primary, or only repeat the cluster's provisional choices.
    pub blank: BTreeSet<RouterId>,
}

impl Ballots {
    pub fn routers(&self) -> impl Iterator<Item = &RouterId> {
        self.cast.keys().chain(&self.blank)
    }
}

/// What the controller itself knows about a service.
#[derive(Debug, Clone, Copy)]
pub(super) enum OwnKnowledge<'a> {
    /// A primary with a term below `first_term` is one that an operator has ended.
    Plain {
        first_term: u64,
    },
    Primary(Option<&'a Primary>),
}

impl OwnKnowledge<'_> {
    /// Whether a router's primary may be from a time that this controller has lost.
    fn lacks(self, held: &Primary) -> bool {
        let is_later = match self {
            Self::Plain { first_term } => held.term >= first_term,
            Self::Primary(named) => named.is_none_or(|named| held.term >= named.term && held != named),
        };
        held.term > 0 && is_later
    }

    pub(super) fn names(self, address: &Address) -> bool {
        matches!(self, Self::Primary(Some(named)) if named.address == *address)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct RouterPoll {
    pub(super) ballots: Ballots,
    first_ballot_ms: Option<u64>,
    /// Whether the poll has lasted for its time.
    is_due: bool,
    /// How many registered routers have no ballot.
    absent: usize,
}

impl RouterPoll {
    /// Only a router's first ballot counts, because later ones may repeat what this cluster has told it. `None` is blank.
    pub(super) fn add(&mut self, router: &RouterId, ballot: Option<&Ballot>, now_ms: u64) {
        let Ballots { cast, blank } = &mut self.ballots;
        if cast.contains_key(router) || blank.contains(router) {
            return;
        }
        let is_provisional = |ballot: &Ballot| !ballot.is_empty() && ballot.values().all(|held| held.term == 0);
        match ballot.filter(|ballot| !is_provisional(ballot)) {
            Some(ballot) if cast.len() < BALLOTS_MAX => {
                cast.insert(router.clone(), ballot.clone());
                self.first_ballot_ms.get_or_insert(now_ms);
            }
            None if blank.len() < BALLOTS_MAX => {
                blank.insert(router.clone());
            }
            _ => {}
        }
    }

    pub(super) fn merge(&mut self, theirs: &Ballots, now_ms: u64) {
        for (router, ballot) in &theirs.cast {
            self.add(router, Some(ballot), now_ms);
        }
        for router in &theirs.blank {
            self.add(router, None, now_ms);
        }
    }

    pub(super) fn update(&mut self, absent: usize, now_ms: u64) {
        self.absent = absent.min(ABSENT_MAX);
        self.is_due = self
            .first_ballot_ms
            .is_some_and(|first_ms| now_ms >= first_ms + POLL_LASTS_MS);
    }

    /// The routers' primaries of a service that the controller lacks.
    fn news<'a>(&'a self, name: &'a ServiceName, own: OwnKnowledge<'a>) -> impl Iterator<Item = &'a Primary> {
        let held = self.ballots.cast.values().filter_map(move |ballot| ballot.get(name));
        held.filter(move |held| own.lacks(held))
    }

    /// Absent routers count against a change until the poll is due. One router alone never decides for them.
    fn is_majority(&self, routers: usize) -> bool {
        let awaited = if self.is_due && routers > 1 { 0 } else { self.absent };
        2 * routers > self.ballots.cast.len() + awaited
    }

    /// Whether the controller's word could move a router that knows better.
    pub(super) fn is_disputed(&self, name: &ServiceName, own: OwnKnowledge<'_>) -> bool {
        self.news(name, own).any(|held| !own.names(&held.address))
    }

    /// Whether most routers know of a primary that the controller lacks, even if they name different servers.
    pub(super) fn has_lost_primary(&self, name: &ServiceName, own: OwnKnowledge<'_>) -> bool {
        self.is_majority(self.news(name, own).count())
    }

    /// The primary that most routers hold, if the controller lacks it. It gets the lowest of their terms, which a
    /// stolen router cannot raise.
    pub(super) fn winner(&self, name: &ServiceName, own: OwnKnowledge<'_>) -> Option<Primary> {
        let backers = |address: &Address| self.news(name, own).filter(|held| held.address == *address).count();
        let addresses = BTreeSet::from_iter(self.news(name, own).map(|held| &held.address));
        let address = addresses
            .into_iter()
            .find(|address| self.is_majority(backers(address)))?;
        self.news(name, own)
            .filter(|held| held.address == *address)
            .min()
            .cloned()
    }

    /// Strikes these servers of a service from the ballots.
    pub(super) fn strike(&mut self, name: &ServiceName, servers: &BTreeSet<Address>) {
        for ballot in self.ballots.cast.values_mut() {
            ballot.retain(|service, held| service != name || !servers.contains(&held.address));
        }
    }

    /// Whether the routers have had their say.
    pub(super) fn is_complete(&self) -> bool {
        self.is_due && (self.ballots.cast.len() > 1 || self.absent == 0)
    }
}
