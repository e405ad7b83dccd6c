//! Collects the facts that an offer is judged by, besides the offer itself: verified signers, how often its sender
//! replaces lists, and whether members of the held list still respond.
//!
//! Terms: hold in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`; endorsement in
//! `domain/list/endorsement.rs`; canonical bytes in `tls/endorsement.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Keeper, SessionPeer};
use pilothouse_domain::acceptance::{self, Held, HeldList, Offer, OfferDecision, Offerer};
use pilothouse_domain::controller_list::CONTROLLERS_MAX;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::rate_limit::{KeyedLimiter, Rate, RateLimited};
use pilothouse_domain::timing::millis;
use pilothouse_ops::LogThrottle;
use pilothouse_ops::events::{Event, Subject};
use pilothouse_proto::router::{Endorsement, ListUpdate};
use pilothouse_rpc::list_codec::endorsement_from_wire;
use pilothouse_tls::CredentialStore;

/// The rate at which the router adopts unsigned lists from one controller. It is more than an operator's membership
/// changes need, and low enough that a malicious controller cannot wear out the disk.
pub const UNSIGNED_ADOPTIONS: Rate = Rate {
    burst: 256,
    every_ms: 5_000,
};
/// Most senders whose adoptions are counted.
const SENDERS_MAX: usize = 64;
/// Removed controllers are tried again after too few members have responded for this long.
pub const LAST_RESORT_AFTER: Duration = Duration::from_secs(120);

type Verify = dyn Fn(&[u8], &[Endorsement]) -> BTreeSet<ControllerId> + Send + Sync;

/// Determines which controllers signed the canonical bytes of a list.
#[derive(Clone)]
pub struct Verifier {
    verify: Arc<Verify>,
    /// Returns the router's credentials, for their corrected clock; `None` while there are none.
    store: Arc<dyn Fn() -> Option<CredentialStore> + Send + Sync>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

/// Accepts no signature, as over plain text, where signatures cannot be verified.
impl Default for Verifier {
    fn default() -> Self {
        Self::new(|_, _| BTreeSet::new())
    }
}

impl Verifier {
    /// Uses this function, which gets the canonical bytes and the endorsements and returns the controllers with a valid
    /// signature. It is not called for a list that is already held with a majority of signatures.
    pub fn new(verify: impl Fn(&[u8], &[Endorsement]) -> BTreeSet<ControllerId> + Send + Sync + 'static) -> Self {
        Self {
            verify: Arc::new(verify),
            store: Arc::new(|| None),
        }
    }

    /// Verifies signatures against the certificate authorities that the store trusts for controllers at the time of the
    /// offer. Without a store, no signature is valid.
    pub fn by(store: impl Fn() -> Option<CredentialStore> + Send + Sync + 'static) -> Self {
        let store = Arc::new(store);
        let throttle = LogThrottle::new();
        let current = store.clone();
        let verify = Self::new(move |list, endorsements| {
            let Some(store) = current() else { return BTreeSet::new() };
            let (signers, rejected) = store.signers(list, &one_of_each(endorsements));
            if let Some((controller, why)) = rejected.first().filter(|_| throttle.allow()) {
                tracing::warn!(%controller, %why, count = rejected.len(), "rejected a signature of a controller list");
            }
            signers
        });
        Self { store, ..verify }
    }

    /// The time by which signatures are judged, in seconds since 1970; 0 without a certificate.
    pub(super) fn now_s(&self) -> u64 {
        (self.store)().map_or(0, |store| store.now_s().try_into().unwrap_or(0))
    }

    pub(super) fn signers(&self, update: &ListUpdate) -> BTreeSet<ControllerId> {
        if update.endorsements.is_empty() {
            BTreeSet::new()
        } else {
            (self.verify)(&update.list, &update.endorsements)
        }
    }
}

/// The first endorsement of each controller, for as many as a list can have. Each costs a verification.
fn one_of_each(endorsements: &[Endorsement]) -> Vec<pilothouse_tls::endorsement::Endorsement> {
    let mut seen = BTreeSet::new();
    let first = endorsements
        .iter()
        .filter(|endorsement| seen.insert(endorsement.controller_id));
    first.take(CONTROLLERS_MAX).filter_map(endorsement_from_wire).collect()
}

impl Keeper {
    /// Judges a refused offer again, for an operator's trust reset: as a router of this cluster without any list would.
    /// Returns a verdict only if that router adopts the offer.
    pub(super) fn decide_without_history(&self, offer: &Offer) -> Option<OfferDecision> {
        let Held {
            cluster, latest_time_s, ..
        } = self.state.held;
        let verdict = acceptance::decide(
            &Held {
                cluster,
                latest_time_s,
                ..Held::default()
            },
            offer,
        );
        matches!(verdict, OfferDecision::Adopt(_)).then_some(verdict)
    }

    /// Reports an operator's trust reset, and drops the floor, which is the record of the best list adopted so far. The
    /// caller then adopts `next`, and the held list stays in use until then.
    pub(super) fn forget_history(&mut self, next: &HeldList, from: Offerer) {
        self.telemetry.events.raise(Event::TrustReset {
            before: self.state.version_text(),
            version: next.list.version().to_string(),
            from: match from {
                Offerer::Controller(id) => Subject::Controller(id.to_string()),
                Offerer::Unidentified => Subject::Itself,
            },
        });
        self.state.forget_floor();
    }
}

/// Limits how often each sender can have an unsigned list adopted.
#[derive(Debug)]
pub(super) struct AdoptionLimiter {
    since: Instant,
    by_sender: KeyedLimiter<String>,
}

impl AdoptionLimiter {
    pub(super) fn since(since: Instant) -> Self {
        Self {
            since,
            by_sender: KeyedLimiter::new(UNSIGNED_ADOPTIONS, SENDERS_MAX),
        }
    }

    /// Counts an adoption; fails if the sender exceeds its limit.
    pub(super) fn take(&mut self, from: &SessionPeer, now: Instant) -> Result<(), RateLimited> {
        let sender = from
            .id
            .map_or_else(|| from.endpoint.host().to_owned(), |id| id.to_string());
        self.by_sender.take(&sender, millis(now.duration_since(self.since)))
    }
}

/// When members of the held list last responded. `since` is the start of the keeper.
#[derive(Debug)]
pub(super) struct MemberContacts {
    since: Instant,
    heard: BTreeMap<ControllerId, Instant>,
}

impl MemberContacts {
    pub(super) const fn since(since: Instant) -> Self {
        Self {
            since,
            heard: BTreeMap::new(),
        }
    }

    pub(super) fn heard(&mut self, member: ControllerId, now: Instant) {
        self.heard.insert(member, now);
    }

    /// Whether removed controllers should be tried. That is the case if no member has responded for
    /// [`LAST_RESORT_AFTER`], or only one while connecting to others failed: that one may be isolating the router.
    /// `others_fail` gets the id of that member, and says whether another member is unreachable. The call also forgets
    /// older contacts.
    pub(super) fn is_last_resort(&mut self, now: Instant, others_fail: impl FnOnce(ControllerId) -> bool) -> bool {
        self.heard.retain(|_, at| now.duration_since(*at) < LAST_RESORT_AFTER);
        if now.duration_since(self.since) < LAST_RESORT_AFTER {
            return false;
        }
        match self.heard.keys().next() {
            None => true,
            Some(only) if self.heard.len() == 1 => others_fail(*only),
            Some(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;
    use pilothouse_domain::negotiation::ProtocolVersion;

    #[test]
    fn removed_controllers_are_a_last_resort() {
        let start = Instant::now();
        let mut contacts = MemberContacts::since(start);
        contacts.heard(id(1), start);
        contacts.heard(id(2), start);
        assert!(
            !contacts.is_last_resort(start + LAST_RESORT_AFTER / 2, |_| true),
            "two members answered"
        );
        contacts.heard(id(1), start + LAST_RESORT_AFTER / 2);
        let later = start + LAST_RESORT_AFTER;
        assert!(!contacts.is_last_resort(later, |_| false), "others were not asked");
        assert!(
            contacts.is_last_resort(later, |only| only == id(1)),
            "one answers, the others fail"
        );
        assert!(
            contacts.is_last_resort(later + LAST_RESORT_AFTER, |_| false),
            "no member answers"
        );
    }

    #[test]
    fn verifies_one_endorsement_of_each_controller_up_to_a_limit() {
        let of = |controller_id| Endorsement {
            controller_id,
            ..Endorsement::default()
        };
        assert_eq!(one_of_each(&[1, 1, 2, 1].map(of)).len(), 2);
        assert_eq!(one_of_each(&Vec::from_iter((1..2_000).map(of))).len(), CONTROLLERS_MAX);
    }

    #[test]
    fn limits_unsigned_adoptions_per_sender() {
        let from = |id| SessionPeer {
            id: ControllerId::new(id),
            cluster: None,
            endpoint: "http://10.0.0.1:7002".parse().unwrap(),
            protocol: ProtocolVersion::STRUCTURED,
        };
        let start = Instant::now();
        let mut adoptions = AdoptionLimiter::since(start);
        let taken = (0..1_000).filter(|_| adoptions.take(&from(1), start).is_ok()).count();
        assert_eq!(taken, UNSIGNED_ADOPTIONS.burst as usize);
        assert!(adoptions.take(&from(2), start).is_ok(), "another sender is not held up");
        let later = start + Duration::from_millis(UNSIGNED_ADOPTIONS.every_ms);
        assert!(adoptions.take(&from(1), later).is_ok());
        assert!(adoptions.take(&from(1), later).is_err());
    }
}
