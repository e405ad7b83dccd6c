//! Handles what a router sends in its session: its answers to offers, its heartbeats, and its events.
//!
//! The router answers an offer with an `Ack` or a `Nack` that repeats the offer's nonce. `LiveSession::hear` updates
//! what is known about the router, and also records the time of its last message, which keeps the session from being
//! closed as silent.
//!
//! Terms: offer in `domain/list/acceptance/mod.rs`.

use super::decisions::session_span;
use super::offers::AnswerMatch;
use super::{Answer, Session, SessionEnded};
use crate::transport::server::StreamEnded;
use pilothouse_domain::acceptance::{HeldVersion, RefusalKind};
use pilothouse_domain::certificates::{RouterNotes, Upkeep};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::{Ack, EventReport, EventsTaken, Nack, RouterHeartbeat};
use pilothouse_rpc::convert::services::gravest;
use pilothouse_rpc::convert::session as convert;
use pilothouse_rpc::list_codec::{Encoded, Publication, digest_from_wire, list_version_from_wire};
use pilothouse_rpc::session::TEXT_CHARS_MAX;
use pilothouse_rpc::status::refusal;
use tonic::Code;

impl Session {
    /// Handles an accepted list: records which list the router holds now, and how long the list took to reach it.
    pub(super) fn acknowledged(&mut self, ack: &Ack) {
        let cluster = self.cluster;
        let digest = ack
            .digest
            .as_ref()
            .and_then(|digest| digest_from_wire(digest).ok().flatten());
        let stated_version = ack.version.as_ref().and_then(list_version_from_wire);
        // A router of protocol 1 does not state a version. It holds the list that it acknowledges.
        let unversioned = !self.live.protocol.has_versioned_lists();
        let version = match self.offers.answer(ack.nonce) {
            AnswerMatch::Offer(offered) if unversioned => stated_version.or(Some(offered)),
            _ => stated_version,
        };
        let _span = session_span(&self.live.router).entered();
        tracing::debug!(version = version.map(display), "the router accepted the offer");

        let is_news = |version: &_| self.live.held().is_none_or(|held| held.version < *version);
        if let Some(version) = version.filter(is_news) {
            self.service.context.publisher.acknowledged(version, self.live.opened);
        }
        self.live.hear(|facts| {
            if let Some(version) = version {
                facts.held = Some(HeldVersion {
                    cluster,
                    version,
                    digest,
                    rank: Rank::from_wire(ack.rank),
                });
            }
            facts.last_refusal.clear();
        });
        self.answered(ack.nonce, Answer::Ack);
    }

    /// Handles a rejected list. Each rejection is an event, so only one is accepted for each offer.
    pub(super) fn refused(&mut self, nack: &Nack) -> Result<(), SessionEnded> {
        match self.offers.answer(nack.nonce) {
            AnswerMatch::Offer(_) => {}
            AnswerMatch::Late => {
                self.live.record_contact();
                return Ok(());
            }
            AnswerMatch::Unexpected => {
                let message = "the rejection belongs to no offer, or to one that was already answered";
                let hint = "answer each offer once, with its nonce";
                return Err(SessionEnded(Some(refusal(
                    Code::InvalidArgument,
                    "invalid",
                    message,
                    hint,
                ))));
            }
        }
        let reason = excerpt(&nack.reason, TEXT_CHARS_MAX);
        let message = excerpt(&nack.message, TEXT_CHARS_MAX);
        let _span = session_span(&self.live.router).entered();
        tracing::debug!(code = reason, reason = message, "the router refused the offer");
        self.live.hear(|facts| facts.last_refusal.clone_from(&reason));
        // `late` says that a newer list had just overtaken the offer. Only a list that is too old can be late, so the
        // flag is ignored for other reasons.
        let late = nack.late && reason.parse() == Ok(RefusalKind::Stale);
        self.service
            .context
            .publisher
            .refused_by_router(&self.live.router, &reason, &message, late);
        self.answered(nack.nonce, Answer::Nack);
        Ok(())
    }

    pub(super) fn record_heartbeat(&mut self, mut heartbeat: RouterHeartbeat) {
        if let Some(conditions) = heartbeat.conditions.take() {
            self.live.hear(|facts| facts.conditions = gravest(&conditions));
            self.service.feed.set_conditions(&self.live.router, conditions);
        }
        if let Some(report) = heartbeat.forwarding.take() {
            self.service.context.applications.report(&self.live, report);
        }
        // The upkeep says whether the router renews its certificate and its trusted CA certificates (its anchors) by
        // itself. Only such a router states `anchors`. A change is noted for the router's replicated record, where
        // `None` and 0 leave the other notes as they are.
        let upkeep = heartbeat.anchors.map_or(Upkeep::Manual, Upkeep::Follows);
        if self.upkeep.is_some_and(|known| known != upkeep) {
            self.upkeep = Some(upkeep);
            let notes = &self.service.context.certificates.notes;
            notes.observe(&self.live.router, RouterNotes::new(None, upkeep, 0));
        }
        convert::record_heartbeat(&self.live, heartbeat);
    }

    /// Records events that the router reports. The router repeats events that are not accepted.
    pub(super) async fn record_events(&mut self, report: EventReport) -> Result<(), StreamEnded> {
        self.live.record_contact();
        let instance = report.instance;
        match self.service.feed.take(&self.live.router, report) {
            Some(number) => self.send(Kind::EventsTaken(EventsTaken { instance, number })).await,
            None => Ok(()),
        }
    }

    /// Records the answer, if it belongs to the latest offer.
    pub(super) fn answered(&mut self, nonce: u64, answer: Answer) {
        // Dropping the span ends it.
        self.first_list = None;
        if let Some(sent) = self.sent.as_mut().filter(|sent| sent.nonce == nonce) {
            sent.answer = answer;
        }
    }

    /// Whether the newest list should be offered again, because the router's heartbeat shows that the router lacks it,
    /// or holds it with too low a rank of signatures. After an offer, this is `false` for a while.
    pub(super) fn missed(&self, newest: &Publication) -> bool {
        let Some(sent) = &self.sent else { return true };
        let encoded: &Encoded = newest.encoding(self.live.protocol);
        let held = self.live.held();
        // A router that cannot verify the signatures holds the list with a lower rank, however often it is sent.
        let unverified = held.is_some_and(|held| held.version == newest.held().list.version());
        let wait = if sent.answer == Answer::Nack || unverified {
            self.service.timeouts.offer_again
        } else {
            self.service.timeouts.heartbeat / 2
        };
        if sent.at.elapsed() < wait {
            return false;
        }
        if !encoded.protocol.has_versioned_lists() {
            // The held list of such a router cannot be compared, so only its answer counts.
            return sent.answer != Answer::Ack || sent.digest != encoded.digest;
        }
        let Some(held) = held else {
            return true;
        };
        let same_content = held.digest.and_then(|digest| digest.same_content(&encoded.digest));
        // A list with a bridge is a sole voter's, and inherits its rank from the earlier lists in that bridge. A router
        // that has not held those lists ranks it as `Single`, which another offer would not change.
        let reachable_rank = if newest.bridge().is_empty() {
            newest.held().rank
        } else {
            Rank::Single
        };
        let has_lower_rank = held.rank.is_some_and(|rank| rank < reachable_rank);
        held.version != newest.held().list.version() || same_content == Some(false) || has_lower_rank
    }
}
