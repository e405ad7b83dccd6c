//! Exchanges endorsements. Each controller sends its own endorsement to every other controller, and receives all those
//! that the other has gathered.
//!
//! The *derived* list is the newest one that this controller has built from its own log. It is *published* to routers
//! once it has enough endorsements.
//!
//! After a cluster has shrunk to one voter, the messages also carry the bridge. A router that holds a list with two
//! signatures refuses a list with one, unless it has seen the cluster shrink. The bridge proves the shrinking with up
//! to two earlier lists: the last one that two of its own voters signed, and the one that shrank the cluster, which a
//! leaving voter signed too.
//!
//! Terms: bridge in `controller/routers/session/mod.rs`; endorsement in `domain/list/endorsement.rs`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ListSigner;
use super::keeping::to_wire;
use crate::transport::peers;
use pilothouse_domain::controller_list::Digest;
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_ops::join_all;
use pilothouse_proto::relay::{EndorseRequest, EndorseResponse};
use pilothouse_proto::router::Endorsement;
use pilothouse_proto::store::EndorsedList;
use pilothouse_rpc::list_codec::{digest_from_wire, digest_to_wire, endorsement_from_wire, endorsement_to_wire};
use pilothouse_tls::CredentialStore;

/// Longest wait for another controller's endorsements.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// How often endorsements are exchanged while nothing changes, so that renewed certificates spread even if a message
/// was lost.
const EXCHANGE_EVERY: Duration = Duration::from_secs(600);
/// The pause between two exchanges while another controller lacks this controller's endorsement of the published list.
/// That controller is down, or does not trust a new issuer yet.
const NOT_TAKEN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};
/// How long the endorsements of a new list are not tested for expiry. They were just verified, and the sessions need
/// the CPU.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// The most lists in a bridge.
const BRIDGE_MAX: usize = 2;

impl ListSigner {
    /// Runs until the controller stops. It exchanges endorsements with the other members until the derived list is
    /// published and each of them has this controller's endorsement. After that, it repeats the exchange when that list
    /// or that endorsement changes, and after a quiet `EXCHANGE_EVERY`. Returns at once without TLS.
    pub(crate) async fn keep_exchanging(self: Arc<Self>) {
        let Some(store) = self.store.clone() else { return };
        let mut changes = self.changes.subscribe();
        // `sent` is the digest and the own endorsement that the current attempts are about. `all_have_it` says whether
        // every other member has confirmed that endorsement.
        let mut sent = None;
        let mut attempt = 0_u32;
        let mut all_have_it = false;
        let mut last_list = None;
        let mut derived_at = Instant::now();
        loop {
            // This marks the changes so far as seen, so that the `select!` below waits for a later one.
            changes.borrow_and_update();
            let own = self.own_endorsement();
            let list = own.as_ref().map(|(digest, _)| *digest);
            if list != last_list {
                last_list = list;
                derived_at = Instant::now();
            }
            if own != sent {
                sent = own;
                attempt = 0;
                all_have_it = false;
            }
            let published = self.is_published();
            if published && derived_at.elapsed() >= FRESH_FOR {
                self.gathered.lock().expire(&store);
            }
            let pause = if !self.endorses() || (all_have_it && published) {
                EXCHANGE_EVERY
            } else {
                all_have_it = self.exchange(&store).await;
                let backoff = if published { NOT_TAKEN } else { Backoff::PEER };
                delay(backoff, attempt, self.node.random())
            };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {
                    attempt = attempt.saturating_add(1);
                    if pause >= EXCHANGE_EVERY {
                        all_have_it = false;
                    }
                }
            }
        }
    }

    /// Returns the digest of the derived list, with this controller's endorsement if it has signed that list. Returns
    /// `None` while this controller has no id or no derived list.
    fn own_endorsement(&self) -> Option<(Digest, Option<Endorsement>)> {
        let me = self.node.me().id?;
        let gathered = self.gathered.lock();
        Some((gathered.derived()?.digest, gathered.of(me).map(endorsement_to_wire)))
    }

    /// Whether the newest applied list is published.
    fn is_published(&self) -> bool {
        let published = self.publisher.newest().map(|newest| newest.held().digest);
        published.is_some() && published == self.gathered.lock().derived().map(|derived| derived.digest)
    }

    /// Sends this controller's endorsement to every other one, and accepts theirs. Returns whether all have it now.
    async fn exchange(&self, store: &CredentialStore) -> bool {
        let Some((digest, own)) = self.own_endorsement() else {
            return true;
        };
        let me = self.node.me().id;
        let others: Vec<ControllerId> = self.node.read(|state| {
            let members = state.membership.iter().flat_map(|applied| applied.membership.members());
            members.map(|member| member.id).filter(|id| Some(*id) != me).collect()
        });
        let list = Some(digest_to_wire(digest));
        let request = EndorseRequest {
            header: None,
            list,
            own,
            bridge: self.bridge(),
        };
        let answers = join_all(
            others
                .into_iter()
                .map(|id| self.exchange_with(id, store, digest, &request)),
        )
        .await;
        answers.into_iter().all(|has_it| has_it)
    }

    /// Returns whether that controller has this controller's endorsement now.
    async fn exchange_with(
        &self,
        id: ControllerId,
        store: &CredentialStore,
        digest: Digest,
        request: &EndorseRequest,
    ) -> bool {
        match peers::ask(&self.node, id, request.clone(), ANSWER_WITHIN).await {
            Ok(answer) => {
                let has_it = request.own.as_ref().is_none_or(|own| answer.endorsements.contains(own));
                self.take_endorsements(store, digest, answer);
                has_it
            }
            Err(why) => {
                tracing::debug!(controller = %id, why = why.message(), "could not exchange signatures");
                false
            }
        }
    }

    /// The lists to send to other controllers as the bridge. The result is usually empty.
    fn bridge(&self) -> Vec<EndorsedList> {
        let Some(published) = self.publisher.newest() else {
            return Vec::new();
        };
        let me = self.node.me().id;
        let is_sole_voter = self
            .gathered
            .lock()
            .derived()
            .is_some_and(|derived| derived.list.voters().into_iter().eq(me));
        // The list that shrinks the cluster to this controller needs the leaving voter's signature. That voter signs
        // only if it has a list in which it votes, and may have lost that list in a crash. So while the new list waits,
        // the published list is sent as the bridge.
        let waits = is_sole_voter && !self.is_published() && published.bridge().is_empty();
        published
            .bridge()
            .iter()
            .chain(waits.then_some(&published))
            .map(|before| to_wire(before))
            .collect()
    }

    fn take_endorsements(&self, store: &CredentialStore, digest: Digest, answer: EndorseResponse) {
        self.take_bridge(store, &answer.bridge);
        let listed = answer
            .list
            .as_ref()
            .and_then(|digest| digest_from_wire(digest).ok().flatten());
        if listed == Some(digest) {
            // No sender is passed on, because the response may be older than what its sender has sent since.
            self.take(store, digest, None, answer.endorsements.iter());
        }
    }

    /// A controller that missed how the cluster shrank to one voter gets the lists in between from the others. It
    /// publishes them even before it has applied them. Otherwise it would sign as the voter that it once was, and serve
    /// that list to routers that know better.
    fn take_bridge(&self, store: &CredentialStore, bridge: &[EndorsedList]) {
        if (1..=BRIDGE_MAX).contains(&bridge.len()) {
            // The rank `Majority` needs at least two signers. A lower rank would let a lying member pass on a list that
            // it has made up and signed alone.
            self.publish_endorsed(store, bridge, Rank::Majority);
        }
    }

    /// Handles the request of the controller `by`, and responds with the endorsements gathered here if both controllers
    /// have derived the same list. It keeps the endorsement that `by` has sent, even for a list that is not applied
    /// here yet, and may publish the lists of the request's bridge.
    pub(crate) fn endorse(&self, by: ControllerId, request: EndorseRequest) -> EndorseResponse {
        let Some(store) = self.store.as_ref().filter(|_| self.endorses()) else {
            return EndorseResponse::default();
        };
        self.take_bridge(store, &request.bridge);
        let listed = request
            .list
            .as_ref()
            .and_then(|digest| digest_from_wire(digest).ok().flatten());
        let derived = self.gathered.lock().derived().map(|derived| derived.digest);
        if let (Some(listed), Some(own)) = (listed, &request.own) {
            if Some(listed) == derived {
                self.take(store, listed, Some(by), [own].into_iter());
            } else if let Some(early) = endorsement_from_wire(own) {
                self.gathered.lock().take_early(by, listed, early);
            }
        }
        let endorsements = if derived.is_some() && derived == listed {
            self.gathered.lock().endorsements()
        } else {
            Vec::new()
        };
        EndorseResponse {
            list: derived.map(digest_to_wire),
            endorsements: endorsements.iter().map(endorsement_to_wire).collect(),
            bridge: self.bridge(),
        }
    }

    /// Accepts endorsements of the list with this digest. `sender` is the controller that sent its own endorsement, and
    /// may thereby replace its earlier one. With `None`, no endorsement is replaced.
    pub(super) fn take<'a>(
        &self,
        store: &CredentialStore,
        list: Digest,
        sender: Option<ControllerId>,
        endorsements: impl Iterator<Item = &'a Endorsement>,
    ) {
        let endorsements = endorsements.filter_map(endorsement_from_wire);
        if self.gathered.lock().take_for(list, sender, endorsements, store) {
            self.notify_new_endorsement();
        }
    }
}
