//! Searches exhaustively for ways to mislead a router, over the functions that judge, hold and publish lists. This is a
//! test.
//!
//! In the first search, the third of the three founding controllers lies. It offers lists that it makes up, unsigned or
//! with its own signature, and the signed lists of the past with none, the first or all of their signatures. Meanwhile
//! the cluster removes it, shrinks to one voter, grows again, and is restored and recovered. The router restarts and
//! loses one of its files. Without `EXHAUSTIVE=1`, this search tries a sample of the lies.
//!
//! In the second, the cluster shrinks to the first controller, outlives the signatures of those that left, and grows
//! again. Then that controller lies: it replays this history, signs alone, and uses the keys of the removed ones.
//!
//! Each search is a queue and a set of visited states. A state is a router together with the current *era*, which is
//! one step of the cluster's history.
//!
//! Terms: floor in `guide/concepts.md`; cosigned in `domain/list/acceptance/held.rs`.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::SessionPeer;
use super::held_state::HeldState;
use crate::effort::is_exhaustive;
use crate::fixtures::{CLUSTER, draft, id, member, update};
use crate::list_store::{Generation, SavedState};
use pilothouse_domain::acceptance::{self, HeldList, Offer, OfferDecision, Offerer};
use pilothouse_domain::controller_list::{ControllerList, Digest};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_rpc::list_codec::{self, Codec, Publication};
use pilothouse_tls::endorsement::Endorsement;

/// Id of the lying controller.
pub(crate) const LIAR: u64 = 3;
/// Upper bound on the visited states, to detect a search that does not end.
const STATES_MAX: usize = 200_000;

/// A list of these voters, at `10.0.0.ID`.
fn list(epoch: u32, index: u64, voters: &[u64], retired: &[u64]) -> ControllerList {
    draft(voters).version(epoch, index).retired(retired).list()
}

/// An offer from one controller: a list, and the controllers whose signatures count as valid.
#[derive(Debug, Clone)]
pub(crate) struct Offered {
    from: u64,
    endpoint: Endpoint,
    pub(crate) offer: Offer,
    pub(crate) bytes: Bytes,
    /// The list as an honest controller holds it; `None` for an offer that a lying controller has put together.
    published: Option<HeldList>,
}

impl Offered {
    fn new(from: u64, list: &ControllerList, signers: &[u64]) -> Self {
        let update = update(list);
        let signers = signers.iter().copied().map(id).collect();
        let offer = list_codec::offer(&update, Offerer::Controller(id(from)), signers);
        Self {
            from,
            endpoint: member(&from).router[0].clone(),
            offer,
            bytes: update.list,
            published: None,
        }
    }

    pub(crate) fn digest(&self) -> Digest {
        list_codec::digest(&self.bytes)
    }
}

/// A state of the cluster's history: its list, and who signs it.
pub(crate) struct Era {
    pub(crate) list: ControllerList,
    signers: Vec<u64>,
    /// Whether a router that holds an earlier list adopts this one. After a recovery to one controller it needs a
    /// second signer.
    pub(crate) wins: bool,
}

fn era(epoch: u32, index: u64, voters: &[u64], retired: &[u64], signers: &[u64], wins: bool) -> Era {
    Era {
        list: list(epoch, index, voters, retired),
        signers: signers.to_vec(),
        wins,
    }
}

pub(crate) fn history() -> Vec<Era> {
    vec![
        era(1, 5, &[1, 2, 3], &[], &[1, 2], true),
        era(1, 6, &[1, 2], &[3], &[1, 2], true),
        era(1, 7, &[1], &[2, 3], &[1, 2], true),
        era(1, 8, &[1], &[2, 3, 4], &[1], true),
        era(1, 9, &[1], &[2, 3, 4, 6], &[1], true),
        era(1, 10, &[1, 5], &[2, 3, 4, 6], &[1, 5], true),
        // Restored from an early backup, and joined by an id after the gap.
        era(2, 6, &[1, 8], &[3], &[1, 8], true),
        // Recovered from the data of the first controller alone.
        era(3, 2, &[1], &[3, 8], &[1], false),
        era(3, 3, &[1, 9], &[3, 8], &[1, 9], true),
    ]
}

/// What an honest controller offers in each era, in order: the earlier lists that a router may need after the cluster
/// has shrunk to one voter (the bridge), and then the list of the era.
pub(crate) fn publications(history: &[Era]) -> Vec<Vec<Offered>> {
    let mut last: Option<Arc<Publication>> = None;
    let mut publications = Vec::new();
    for era in history {
        let endorsement = |signer: &u64| Endorsement {
            controller: id(*signer),
            scheme: 0,
            signature: Vec::new(),
            chain: Vec::new(),
        };
        let endorsements: Vec<_> = era.signers.iter().map(endorsement).collect();
        // A recovered controller publishes without knowledge of earlier lists.
        let before = last.as_ref().filter(|_| era.wins);
        let next = Codec::default()
            .prepare(&era.list, before.map(|before| before.held()), &endorsements)
            .unwrap();
        let next = Arc::new(next.after(before));
        let lists = next.bridge().iter().chain([&next]);
        let signed = |publication: &Arc<Publication>| {
            let signers: Vec<u64> = publication.held().signers.iter().map(|id| id.get()).collect();
            Offered {
                published: Some(publication.held().clone()),
                ..Offered::new(era.signers[0], &publication.held().list, &signers)
            }
        };
        publications.push(lists.map(signed).collect());
        last = Some(next);
    }
    publications
}

/// Lists that the lying controller makes up.
pub(crate) fn made_up() -> Vec<Offered> {
    let mut lies = Vec::new();
    for (epoch, index) in [(1, 6), (2, 1 << 40), (u32::MAX, u64::MAX)] {
        for (voters, retired) in [
            (&[LIAR][..], &[1, 2][..]),
            (&[77], &[1, 2]),
            (&[77], &[1, 2, LIAR]),
            (&[1, 2, LIAR, 77], &[]),
        ] {
            let lie = list(epoch, index, voters, retired);
            lies.extend([Offered::new(LIAR, &lie, &[]), Offered::new(LIAR, &lie, &[LIAR])]);
        }
    }
    lies
}

/// A list of the past with subsets of its signatures, each with and without that of the lying controller.
pub(crate) fn stale(era: &Era) -> Vec<Offered> {
    let signers = era.signers.as_slice();
    let parts = [&[][..], &signers[..1], signers];
    let with_own = parts.map(|part| Offered::new(LIAR, &era.list, &[part, &[LIAR]].concat()));
    parts
        .map(|part| Offered::new(LIAR, &era.list, part))
        .into_iter()
        .chain(with_own)
        .collect()
}

/// A router, and the controllers that were retired in the cosigned lists that it has adopted.
#[derive(Clone)]
struct Router {
    state: HeldState,
    removed: BTreeSet<ControllerId>,
}

impl Router {
    fn new() -> Self {
        let seeds = [1, 2, 3].map(|n| member(&n).router[0].clone()).to_vec();
        Self {
            state: HeldState::from_loaded(SavedState::default(), seeds),
            removed: BTreeSet::new(),
        }
    }

    /// The part of the state that influences later offers.
    fn key(&self) -> impl PartialEq + Debug {
        let held = self
            .state
            .held
            .list
            .as_ref()
            .map(|held| (held.digest, held.rank, &held.signers));
        let offered_by = self.state.current.as_ref().and_then(|current| current.offered_by);
        (held, offered_by, &self.state.trust, &self.removed)
    }

    fn digest(&self) -> Option<Digest> {
        self.state.held.list.as_ref().map(|held| held.digest)
    }

    fn rank(&self) -> Rank {
        self.state.trust.floor.map_or(Rank::Unsigned, |floor| floor.rank)
    }

    /// Handles an offer as the keeper does, and then the contact with its sender. `member_answers` says whether a
    /// member of the held list responds. Panics if a list that is not cosigned lowers the floor.
    fn receives(&mut self, offered: &Offered, member_answers: bool) {
        let state = &mut self.state;
        state.held.member_answers = member_answers && state.held.list.is_some();
        state.held.retired.clone_from(&state.trust.retired);
        let before = state.trust.floor.map(|floor| floor.place());
        let from = id(offered.from);
        let mut is_cosigned = false;
        if let OfferDecision::Adopt(held) = acceptance::decide(&state.held, &offered.offer) {
            is_cosigned = held.is_cosigned();
            self.removed.extend(held.list.retired().iter().filter(|_| is_cosigned));
            state.adopt(Generation {
                held,
                protocol: ProtocolVersion::STRUCTURED,
                bytes: offered.bytes.clone(),
                adopted_ms: 0,
                offered_by: Some(from),
                with_primary: Default::default(),
            });
        }
        assert!(
            is_cosigned || state.trust.floor.map(|floor| floor.place()) >= before,
            "the floor was lowered"
        );
        let peer = SessionPeer {
            id: Some(from),
            cluster: Some(ClusterId::from_u128(CLUSTER)),
            endpoint: offered.endpoint.clone(),
            protocol: ProtocolVersion::STRUCTURED,
        };
        state.contact(&peer);
    }

    /// The router after a session with an honest controller, which sends nothing to one that it takes to be ahead.
    fn led(&self, lists: &[Offered]) -> Self {
        let newest = lists.last().and_then(|last| last.published.as_ref()).unwrap();
        let mut led = self.clone();
        let is_ahead = |held: &HeldList| {
            let version = held.held_version();
            version.is_ahead_of(&newest.held_version()) && !newest.may_replace(&version, held.signers.len())
        };
        if !self.state.held.list.as_ref().is_some_and(is_ahead) {
            lists.iter().for_each(|list| led.receives(list, true));
        }
        led
    }

    /// The router after each of these lies, while members answer and while they do not.
    fn misled<'a>(&self, lies: impl Iterator<Item = &'a Offered>) -> Vec<Self> {
        let after = |lie, member_answers| {
            let mut misled = self.clone();
            misled.receives(lie, member_answers);
            misled
        };
        lies.flat_map(|lie| [after(lie, true), after(lie, false)]).collect()
    }

    /// Restarts the router without one of its files: without its list if `without_list`, and else without its floor.
    /// The previous list and the reserve are lost either way.
    fn restarts(&self, without_list: bool) -> Self {
        let current = self.state.current.clone().filter(|_| !without_list);
        let mut trust = self.state.trust.clone();
        if !without_list {
            trust = Default::default();
            current.iter().for_each(|current| trust.raise(current));
        }
        let loaded = SavedState {
            current,
            trust,
            ..SavedState::default()
        };
        let removed = if without_list {
            self.removed.clone()
        } else {
            BTreeSet::new()
        };
        Self {
            state: HeldState::from_loaded(loaded, self.state.seeds.clone()),
            removed,
        }
    }

    /// Whether the router can connect to this controller after a long time without others.
    fn finds(&self, controller: u64) -> bool {
        let mut known = self.state.known();
        known.last_resort = true;
        let at = &member(&controller).router[0];
        known
            .candidates(&Default::default(), || 0)
            .iter()
            .any(|candidate| candidate.endpoint == *at)
    }
}

/// Visits every state that `step` and the passing of the eras lead to. Returns their number. `step` gets a router and
/// the index of the current era, checks its assertions, and returns the routers that can follow.
fn search(eras: usize, step: impl Fn(&Router, usize) -> Vec<Router>) -> usize {
    let mut queue = VecDeque::from([(Router::new(), 0)]);
    let mut seen = HashSet::new();
    while let Some((router, now)) = queue.pop_front() {
        let later = (now + 1 < eras).then(|| (router.clone(), now + 1));
        let mut next = step(&router, now);
        // Most lies change nothing, and comparing a key is much quicker than printing it.
        next.retain(|next| next.key() != router.key());
        let next = next.into_iter().map(|next| (next, now)).chain(later);
        queue.extend(next.filter(|(router, now)| seen.insert((format!("{:?}", router.key()), *now))));
        assert!(seen.len() < STATES_MAX);
    }
    println!("{} states", seen.len());
    seen.len()
}

#[test]
fn one_lying_controller_cannot_mislead_or_isolate_a_router() {
    let history = history();
    let published = publications(&history);
    let mut made_up = made_up();
    let mut stale: Vec<Vec<Offered>> = history.iter().map(stale).collect();
    if !is_exhaustive() {
        let mut random = StdRng::seed_from_u64(1);
        for lies in stale.iter_mut().chain([&mut made_up]) {
            lies.retain(|_| random.random_ratio(1, 5));
        }
    }
    let honest: HashSet<Digest> = published.iter().flatten().map(Offered::digest).collect();
    let states = search(history.len(), |router, now| {
        if router.rank() == Rank::Majority {
            let held = router.digest().is_none_or(|held| honest.contains(&held));
            assert!(held, "it holds a false list: {:?}", router.state.held.list);
        }
        // Whatever the router holds, one honest member of the current list must be enough to correct it.
        let led = router.led(&published[now]);
        let newest = published[now].last().map(Offered::digest);
        if history[now].wins {
            assert_eq!(
                led.digest(),
                newest,
                "era {now}: refused because of {:?}",
                router.state.held
            );
            assert!(
                led.finds(history[now].signers[0]),
                "era {now}: no honest controller is left"
            );
        }
        assert!(router.finds(1) && router.finds(2), "seeds are always tried");
        let mut next = router.misled(made_up.iter().chain(stale[..=now].iter().flatten()));
        next.extend([led, router.restarts(true), router.restarts(false)]);
        next
    });
    assert!(states > 100);
}

#[test]
fn former_sole_voter_wins_neither_by_replays_nor_with_removed_keys() {
    let history = [
        era(1, 5, &[1, 2, 3], &[], &[1, 2], true),
        era(1, 6, &[1, 2], &[3], &[1, 2], true),
        era(1, 7, &[1], &[2, 3], &[1, 2], true),
        // The signature of the second controller has expired.
        era(1, 8, &[1], &[2, 3, 4], &[1], false),
        era(1, 9, &[1, 5], &[2, 3, 4], &[5, 1], true),
        era(1, 10, &[1, 5, 6], &[2, 3, 4], &[5, 6], true),
        era(1, 11, &[1, 5, 6], &[2, 3, 4, 7], &[5, 6], true),
    ];
    let published = publications(&history);
    // The index of the era from which the first controller lies.
    let lies_from = 5;
    let honest: HashSet<Digest> = published.iter().flatten().map(Offered::digest).collect();
    let mut lies = Vec::new();
    for (epoch, index) in [(1, 8), (1, 10), (2, 1)] {
        for (voters, retired) in [(&[1][..], &[][..]), (&[1], &[5, 6]), (&[1, 3], &[5, 6]), (&[2, 3], &[])] {
            let lie = list(epoch, index, voters, retired);
            lies.extend([&[1][..], &[1, 3], &[1, 2, 3]].map(|keys| Offered::new(1, &lie, keys)));
        }
    }
    let endless = Offered::new(1, &list(u32::MAX, 1, &[1, 3], &[]), &[1, 3]);
    let states = search(history.len(), |router, now| {
        let held = router.state.held.list.as_ref();
        let is_false = held.is_some_and(|held| !honest.contains(&held.digest));
        assert!(
            !(is_false && held.is_some_and(HeldList::is_cosigned)),
            "removed keys sign {held:?}"
        );
        let led = router.led(&published[now]);
        let newest = published[now].last().map(Offered::digest);
        if history[now].wins || held.is_some_and(|held| held.list.sole_voter().is_some()) {
            assert_eq!(
                led.digest(),
                newest,
                "era {now}: refused because of {:?}",
                router.state.held
            );
        }
        let mut timed = router.clone();
        timed.state.held.latest_time_s = Some(acceptance::LATEST_TIME_S_MIN);
        timed.receives(&endless, false);
        assert_eq!(timed.digest(), router.digest(), "no later list could pass this one");

        // Two cases are left out, because they do mislead a router: a lie with the key of a controller whose removal
        // the router has not learned, and the loss of the floor while it holds a false list.
        let is_known = |lie: &&Offered| lie.offer.signers.iter().skip(1).all(|key| router.removed.contains(key));
        let tried = lies.iter().filter(is_known).chain(published[..=now].iter().flatten());
        let mut next = router.misled(tried.filter(|_| now >= lies_from));
        next.extend([led, router.restarts(true), Router::new()]);
        next.extend((!is_false).then(|| router.restarts(false)));
        next
    });
    assert!(states > 100);
}
