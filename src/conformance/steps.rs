//! The steps that cases share: offer good and hostile lists, check which list the router holds, and wait until it
//! reconnects.
//!
//! `Dialect::Structured` is protocol 2. The steps check less for a router of protocol 1: it need not answer a hostile
//! list, and the list that it holds is not checked. With `Watch`, it cannot acknowledge a good list either.
//!
//! Terms: good list in `conformance/lib.rs`; hostile in `conformance/scenarios.rs`.

use std::time::Duration;

use super::case::Dialect;
use super::harness::{Answer, Behaviour, HEARTBEAT, Harness, TEXT_CHARS_MAX};
use super::identities::Signature;
use super::lists::{CLUSTER, Draft, Offer};
use super::report::{CaseFailure, failed};
use super::server::ControllerSlot;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::HeldVersion;

/// Distance between two list versions, to leave room for others.
const INDEX_STEP: u64 = 10;
/// How long to wait for an answer that the protocol does not require.
const ANSWER_OPTIONAL_MAX: Duration = Duration::from_secs(1);
/// Delay before a good list is offered again.
const OFFER_AGAIN: Duration = Duration::from_millis(500);
/// Number of heartbeats to wait for after an offer, because the first one may have been sent before the offer arrived.
const BEATS: u64 = 2;

impl Harness {
    /// Waits for a session with the first controller.
    pub(super) async fn wait_for_session(&mut self) -> Result<u64, CaseFailure> {
        let within = self.settings.timeout;
        let open = self
            .wait(within, |harness| harness.session_at(ControllerSlot::Seed))
            .await;
        open.ok_or_else(|| failed(format!("it did not come back within {} s", within.as_secs())))
    }

    /// The protocol of the newest session.
    pub(super) fn dialect(&self) -> Dialect {
        self.sessions
            .last_key_value()
            .map_or(Dialect::Structured, |(_, session)| session.dialect)
    }

    /// A list of these controllers, each with its id and endpoints. Each call advances `last_index`, so the list has a
    /// higher version than the earlier drafts.
    pub(super) fn draft_next_version(&mut self, controllers: Vec<(u64, Vec<String>)>) -> Draft {
        self.last_index += INDEX_STEP;
        Draft {
            cluster: CLUSTER,
            epoch: self.epoch,
            index: self.last_index,
            term: self.last_index,
            controllers,
            retired: Vec::new(),
            service: None,
        }
    }

    /// Offers a newer list with the first controller until the router acknowledges it.
    pub(super) async fn offer_good_list(&mut self) -> Result<String, CaseFailure> {
        let mut controllers = vec![self.listed(ControllerSlot::Seed, &self.endpoint)];
        // The second member signs the list but does not run, so the router must connect to this controller.
        controllers.extend(
            self.cosigner
                .iter()
                .map(|dead| self.listed(ControllerSlot::Second, &dead.endpoint)),
        );
        let good = self.draft_next_version(controllers);
        self.offer_until_acked(ControllerSlot::Seed, good).await
    }

    /// Offers a list through the controller `slot` until the router acknowledges it, and then makes it the good list,
    /// `self.good`. Fails after the timeout.
    pub(super) async fn offer_until_acked(&mut self, slot: ControllerSlot, list: Draft) -> Result<String, CaseFailure> {
        let deadline = tokio::time::Instant::now() + self.settings.timeout;
        let mut last = "no session".to_owned();
        loop {
            let left = deadline.saturating_duration_since(tokio::time::Instant::now());
            if left.is_zero() {
                return Err(failed(format!(
                    "it did not acknowledge good list {}.{}: {last}",
                    list.epoch, list.index
                )));
            }
            let Some(session) = self.wait(left, |harness| harness.session_at(slot)).await else {
                continue;
            };
            let offer = list.offer("a good list", self.dialect());
            let offer = match self.cosigner {
                Some(_) => self.signed(offer, &[Signature::Own, Signature::Second])?,
                None => offer,
            };
            let said = self.offer_once(session, &offer, left).await;
            let Reply::Ack(version, same_content) = said else {
                // A router that uses `Watch` cannot acknowledge, so an open session has to suffice.
                if self.dialect() == Dialect::Watch && matches!(said, Reply::Nothing) {
                    self.good = Some(list);
                    return Ok("it was given a good list".to_owned());
                }
                last = said.to_string();
                self.pause(OFFER_AGAIN.min(left)).await;
                continue;
            };
            if self.dialect() == Dialect::Structured && (version != Some((list.epoch, list.index)) || !same_content) {
                let said = version.map_or_else(|| "no version".to_owned(), |(epoch, index)| format!("{epoch}.{index}"));
                let Draft { epoch, index, .. } = list;
                return Err(failed(format!(
                    "good list {epoch}.{index} was offered, it acknowledged {said}"
                )));
            }
            let seen = format!("it acknowledged list {}.{}", list.epoch, list.index);
            self.good = Some(list);
            return Ok(seen);
        }
    }

    /// Offers a list once and waits for the reply.
    pub(super) async fn offer_once(&mut self, session: u64, offer: &Offer, within: Duration) -> Reply {
        let Some(nonce) = self.send(session, offer) else {
            return Reply::Ended("the router does not read messages".to_owned());
        };
        let within = if self.dialect() == Dialect::Structured {
            within
        } else {
            within.min(ANSWER_OPTIONAL_MAX)
        };
        let reply = self
            .wait(within, |harness| harness.reply_to(session, nonce, offer))
            .await;
        reply.unwrap_or(Reply::Nothing)
    }

    /// The router's reply to an offer; `None` while the session is open and the router has not answered.
    fn reply_to(&self, session: u64, nonce: u64, offer: &Offer) -> Option<Reply> {
        match self.answers.get(&nonce) {
            Some(Answer::Ack(ack)) => {
                let version = ack.version.map(|version| (version.epoch, version.index));
                let same_content = ack.digest.as_ref().is_some_and(|digest| {
                    digest.scheme != offer.digest().scheme || digest.value == offer.digest().value
                });
                Some(Reply::Ack(version, same_content))
            }
            Some(Answer::Nack(nack)) => Some(Reply::Nack(excerpt(&nack.reason, TEXT_CHARS_MAX))),
            None => match self.sessions.get(&session) {
                Some(session) => session.ended.clone().map(Reply::Ended),
                None => Some(Reply::Ended("it is gone".to_owned())),
            },
        }
    }

    /// Waits for the answer to the last of many offers. A router may write each list to a slow disk, so the time limit
    /// starts again whenever it answers a later offer than before.
    pub(super) async fn wait_for_last_answer(&mut self, session: u64, last: u64) -> Option<Answer> {
        let last_answered = |harness: &Self| harness.answers.range(..=last).next_back().map(|(nonce, _)| *nonce);
        loop {
            let before = last_answered(self);
            if before == Some(last) {
                return self.answers.get(&last).cloned();
            }
            self.wait_until(self.settings.timeout, |harness| {
                harness.has_ended(session) || last_answered(harness) > before
            })
            .await;
            if last_answered(self) <= before {
                return None;
            }
        }
    }

    /// Offers a hostile list, which the router must not acknowledge. Ending the session counts as a refusal, and in
    /// protocol 1 so does silence.
    pub(super) async fn expect_refusal(&mut self, offer: &Offer) -> Result<String, CaseFailure> {
        let session = self.wait_for_session().await?;
        let what = offer.what;
        match self.offer_once(session, offer, self.settings.timeout).await {
            said @ Reply::Ack(..) => Err(failed(format!("{what}: {said}"))),
            Reply::Nothing if self.dialect() == Dialect::Structured => Err(failed(format!(
                "{what}: no answer within {} s",
                self.settings.timeout.as_secs()
            ))),
            said => Ok(format!("{what}: {said}")),
        }
    }

    /// Checks that the router still reports the good list in its heartbeats. Then it disconnects the router, and checks
    /// the hello of the next session too.
    pub(super) async fn expect_good_list_survives_reconnect(&mut self) -> Result<(), CaseFailure> {
        let session = self.wait_for_session().await?;
        if self.dialect() == Dialect::Structured {
            let enough = self.beats(session) + BEATS;
            self.wait_until(HEARTBEAT * 6, |harness| {
                harness.beats(session) >= enough || harness.has_ended(session)
            })
            .await;
            // A heartbeat sent before the offer does not count.
            let beat = self.sessions.get(&session).filter(|session| session.beats >= enough);
            if let Some(held) = beat.map(|session| session.held.clone()) {
                self.is_good(held.as_ref())
                    .map_err(|why| failed(format!("its heartbeat says {why}")))?;
            }
        }
        self.expect_reconnect().await
    }

    /// Disconnects the router and expects that it reconnects with the good list.
    pub(super) async fn expect_reconnect(&mut self) -> Result<(), CaseFailure> {
        let before = self.newest();
        self.behaviour = Behaviour::Proper;
        self.disconnect(ControllerSlot::Seed);
        self.expect_session_after(before).await
    }

    /// Expects a session after `before` whose hello reports the good list.
    pub(super) async fn expect_session_after(&mut self, before: u64) -> Result<(), CaseFailure> {
        let newer = |harness: &Self| {
            harness
                .session_at(ControllerSlot::Seed)
                .filter(|session| *session > before)
        };
        let within = self.settings.timeout;
        let Some(session) = self.wait(within, newer).await else {
            return Err(failed(format!("it did not come back within {} s", within.as_secs())));
        };
        if self.dialect() != Dialect::Structured {
            return Ok(());
        }
        let held = self
            .sessions
            .get(&session)
            .and_then(|session| session.hello.held.clone());
        self.is_good(held.as_ref())
            .map_err(|why| failed(format!("its next hello says {why}")))
    }

    /// Checks that the router reports the good list. The error says what it holds instead. A digest that is missing or
    /// of another scheme is not compared.
    fn is_good(&self, held: Option<&HeldVersion>) -> Result<(), String> {
        let Some(good) = &self.good else { return Ok(()) };
        let Some(held) = held else {
            return Err("it holds nothing".to_owned());
        };
        let version = held.version.unwrap_or_default();
        let expected = good.offer("", Dialect::Structured);
        let same_content = held
            .digest
            .as_ref()
            .is_none_or(|digest| digest.scheme != expected.digest().scheme || digest.value == expected.digest().value);
        let same_version =
            held.cluster_id == good.cluster && (version.epoch, version.index) == (good.epoch, good.index);
        if same_version && same_content {
            return Ok(());
        }
        let content = if same_version { " with other content" } else { "" };
        Err(format!(
            "it holds {}.{}{content} instead of {}.{}",
            version.epoch, version.index, good.epoch, good.index
        ))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    /// An acknowledgement with this epoch and index, and whether it has a digest that fits the offer. A digest of
    /// another scheme cannot be compared, and counts as fitting.
    Ack(Option<(u32, u64)>, bool),
    /// A refusal, with its reason.
    Nack(String),
    /// The session ended without an answer, or did not take the offer.
    Ended(String),
    /// No answer came in time.
    Nothing,
}

impl std::fmt::Display for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ack(Some((epoch, index)), _) => write!(f, "Ack of version {epoch}.{index}"),
            Self::Ack(None, _) => f.write_str("Ack"),
            Self::Nack(reason) => write!(f, "Nack {reason:?}"),
            Self::Ended(how) => write!(f, "session over: {how}"),
            Self::Nothing => f.write_str("no answer"),
        }
    }
}
