//! What the keeper does with an offered list: it has the rules of `domain` judge the offer, and then adopts the list,
//! acknowledges it, or refuses it.
//!
//! An offer of protocol 1 has only addresses, which the router keeps as hints beside the held list.
//!
//! Terms: hints, hold in `guide/concepts.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;

use super::{Answer, Keeper, SessionPeer, verdict_log};
use crate::list_store::Generation;
use pilothouse_domain::acceptance::{
    self, Content, HeldList, LATEST_TIME_S_MIN, Offer, OfferDecision, Offerer, Refusal,
};
use pilothouse_domain::endorsement::Rank;
use pilothouse_ops::events::{Event, Subject};
use pilothouse_proto::router::ListUpdate;
use pilothouse_rpc::convert::verdicts::service_names;
use pilothouse_rpc::list_codec;

impl Keeper {
    /// Judges an offer, and carries out the verdict.
    pub(super) async fn judge(&mut self, update: ListUpdate, from: SessionPeer) -> Answer {
        let offer = self.read_offer(&update, &from);
        let member_answers = self
            .registry
            .member_answers(|cluster, id| self.state.is_member(cluster, id));
        let mut verdict = self.decide(&offer, member_answers);
        // An operator can ask the router to adopt a list that it would refuse, if its configuration allows that.
        let resets_trust = update.reset_trust && self.trust_resets && matches!(verdict, OfferDecision::Refuse(_));
        if resets_trust && let Some(fresh) = self.decide_without_history(&offer) {
            verdict = fresh;
        }
        let is_unsigned = matches!(&verdict, OfferDecision::Adopt(held) if held.rank == Rank::Unsigned);
        // `take` counts this adoption against the sender's rate limit.
        if is_unsigned && self.adoptions.take(&from, Instant::now()).is_err() {
            verdict = OfferDecision::Refuse(Refusal::TooOften { from: offer.from });
        }
        verdict_log::accepted(&from, &verdict, self.state.held.list.as_ref());
        match verdict {
            OfferDecision::Adopt(held) => {
                if resets_trust {
                    self.forget_history(&held, offer.from);
                }
                self.adopt(update, held, &from).await;
                self.state.acknowledged()
            }
            OfferDecision::Merge(hints) => {
                tracing::info!(from = %from.endpoint, hints = hints.len(), "added addresses of a protocol 1 offer");
                self.state.held.hints = hints;
                self.telemetry.merged();
                self.publish();
                acknowledge_unversioned(&update)
            }
            OfferDecision::Unchanged => {
                self.telemetry.unchanged();
                match offer.content {
                    Content::Structured { .. } => {
                        if from.id.is_some_and(|id| self.state.is_member(from.cluster, id)) {
                            self.resolve_fallback();
                        }
                        self.state.acknowledged()
                    }
                    _ => acknowledge_unversioned(&update),
                }
            }
            OfferDecision::Refuse(refusal) => {
                let late = self.refuse(&from, &refusal);
                Answer::Nack { refusal, late }
            }
        }
    }

    /// Reports and returns the refusal of an offer that is bad even if no member of the held list responds. Returns
    /// `None` for any other offer, and for an allowed trust reset, which `judge` decides later. It adopts nothing.
    pub(super) fn refuse_if_bad(&mut self, update: &ListUpdate, from: &SessionPeer) -> Option<Answer> {
        if update.reset_trust && self.trust_resets {
            return None;
        }
        let offer = self.read_offer(update, from);
        // The search that asks is still finding out whether any member responds.
        let OfferDecision::Refuse(refusal) = self.decide(&offer, false) else {
            return None;
        };
        let late = self.refuse(from, &refusal);
        Some(Answer::Nack { refusal, late })
    }

    /// Converts an update for [`acceptance::decide`]. A session's encoding is agreed in its hello. Another one is
    /// rejected, so that a structured list cannot evade the rules by posing as protocol 1, or the other way round.
    fn read_offer(&self, update: &ListUpdate, from: &SessionPeer) -> Offer {
        let held = &self.state.held;
        // The ids of another cluster's controllers are meaningless here.
        let id = from
            .id
            .filter(|_| held.cluster.is_none() || from.cluster == held.cluster);
        let offerer = id.map_or(Offerer::Unidentified, Offerer::Controller);
        if update.protocol != from.protocol.get() {
            let found = update.protocol;
            let agreed = from.protocol;
            let detail = format!("the list has encoding {found}, but the session uses protocol {agreed}");
            return Offer {
                from: offerer,
                encoded_bytes: update.list.len(),
                content: Content::Undecodable { detail },
                signers: BTreeSet::new(),
            };
        }
        // Every session offers the held list. If a majority signed it, its signatures are not verified again.
        let is_held = held.list.as_ref().is_some_and(|held| {
            held.rank == Rank::Majority && held.digest.same_content(&list_codec::digest(&update.list)) == Some(true)
        });
        let signers = if is_held {
            BTreeSet::new()
        } else {
            self.verifier.signers(update)
        };
        list_codec::offer(update, offerer, signers)
    }

    /// Judges an offer by the rules of `domain`, after giving them the current facts. `member_answers` says whether a
    /// member of the held list responds.
    fn decide(&mut self, offer: &Offer, member_answers: bool) -> OfferDecision {
        self.state.held.member_answers = member_answers;
        self.state.held.latest_time_s = Some(self.latest_time_s());
        self.state.held.retired.clone_from(&self.state.trust.retired);
        acceptance::decide(&self.state.held, offer)
    }

    /// The latest time known to this router. Its clock may be far behind, but the held list was adopted before now.
    fn latest_time_s(&self) -> u64 {
        let adopted_ms = self.state.current.as_ref().map_or(0, |current| current.adopted_ms);
        let own_s = self.disk.now_ms().max(adopted_ms) / 1_000;
        own_s.max(self.verifier.now_s()).max(LATEST_TIME_S_MIN)
    }

    /// Puts a list into use: it is saved first, and then published, even if the save has failed.
    async fn adopt(&mut self, update: ListUpdate, mut held: HeldList, from: &SessionPeer) {
        // The list was judged without its services, so they are decoded now. `after` then keeps the last addresses of
        // services that the new list lacks without having retired them.
        let list = list_codec::with_services(Arc::unwrap_or_clone(held.list), &update.list);
        held.list = Arc::new(match &self.state.held.list {
            Some(before) => list.after(&before.list),
            None => list,
        });
        let before = self.state.held.list.as_ref().map(|before| before.list.version());
        // A higher epoch means that the cluster was recovered or restored.
        let earlier_epoch = before.filter(|before| before.epoch < held.list.version().epoch);
        // This is read before the adoption, which may take the sender off the retired controllers.
        let returned = from.id.filter(|id| self.state.trust.retired.contains(id));
        self.adopted = Some((held.list.version(), Instant::now()));
        // A controller that has forgotten a primary does not end it.
        let mut with_primary = service_names(&update.with_primary);
        with_primary.extend(self.telemetry.verdicts.primaries.borrow().keys().cloned());
        self.state.adopt(Generation {
            with_primary,
            held,
            protocol: from.protocol,
            bytes: update.list,
            adopted_ms: self.disk.now_ms(),
            offered_by: from.id,
        });
        self.telemetry.adopted();
        // A failure to save this list counts as a first failure, whatever happened to earlier saves.
        self.unsaved = None;
        self.save().await;
        self.publish();
        let version = self.state.version_text();
        tracing::info!(from = %from.endpoint, %version, "adopted a controller list");
        if let Some(before) = earlier_epoch {
            self.telemetry.events.raise(Event::Recovered {
                before: before.to_string(),
                version: version.clone(),
            });
        }
        if let Some(controller) = returned {
            self.telemetry
                .events
                .raise(Event::ControllerReturned { controller, version });
        }
        self.resolve_fallback();
    }

    /// Reports a refused offer. Returns whether it was only late, which means that a newer list overtook it a moment
    /// ago.
    pub(super) fn refuse(&self, from: &SessionPeer, refusal: &Refusal) -> bool {
        verdict_log::refused(from, refusal);
        let late = self
            .adopted
            .is_some_and(|(version, at)| refusal.is_late(version, at.elapsed()));
        let at = from.endpoint.to_string();
        let from = from.id.map_or_else(
            || Subject::Address(at.clone()),
            |id| Subject::Controller(id.to_string()),
        );
        self.telemetry.refused(refusal.code());
        self.telemetry.events.raise(Event::OfferRefused {
            from,
            at,
            late,
            reason: refusal.code(),
            message: refusal.to_string(),
            hint: refusal.hint(),
        });
        late
    }
}

/// The acknowledgement of an offer in protocol 1, whose lists have neither versions nor signatures.
fn acknowledge_unversioned(update: &ListUpdate) -> Answer {
    Answer::Ack {
        version: None,
        digest: list_codec::digest(&update.list),
        rank: Rank::Unsigned,
    }
}
