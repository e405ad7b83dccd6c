//! Serves the session of one router: the two-way stream that brings it lists and verdicts.
//!
//! Sessions do not wait for each other, and only the newest list waits to be sent. So a router that does not read
//! delays no other one, and when it reads again it gets the newest list instead of a queue of old ones.
//!
//! The router answers each offer with an `Ack` or a `Nack`. After the cluster has shrunk to one voter, a list has a
//! *bridge*: the earlier lists that a router may need before it accepts that voter's list.
//!
//! Terms: verdict in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`; rank in
//! `domain/list/endorsement.rs`.

mod answers;
mod decisions;
mod offers;
mod opening;
mod verdicts;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep_until;
use tonic::{Code, Status, Streaming};

use self::decisions::session_span;
use self::offers::Offers;
use self::opening::{Opened, SessionRefusal, open, unreadable};
use self::verdicts::SentVerdicts;
use super::Routers;
use super::traces::Span;
use crate::transport::server::{Replies, StreamEnded};
use pilothouse_domain::access::Caller;
use pilothouse_domain::certificates::Upkeep;
use pilothouse_domain::controller_list::Digest;
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::rate_limit::{Bucket, Rate};
use pilothouse_domain::session_pacing::ack_after_ms;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::since_1970;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerMessage, ListUpdate, RouterMessage};
use pilothouse_rpc::convert::session::{self as convert, SessionIntervals};
use pilothouse_rpc::list_codec::Publication;
use pilothouse_rpc::session::{Farewell, LiveSession, MISSED_HEARTBEATS_MAX, Requests, STAYS_AFTER_GOODBYE};
use pilothouse_rpc::status::refusal;

/// Messages of a router in one session: a burst of 200, then 20 per second. Routers answer lists and heartbeats, and
/// report events.
const MESSAGES_PER_SESSION: Rate = Rate {
    burst: 200,
    every_ms: 50,
};

/// The controller usually sends its heartbeat as an answer to the router's. After this many intervals without one, it
/// sends its heartbeat anyway.
const LATE_AFTER_INTERVALS: f64 = 1.1;

/// Opens a session and serves it until it ends.
pub(crate) async fn run(
    service: Arc<Routers>,
    caller: Caller,
    mut incoming: Box<Streaming<RouterMessage>>,
    mut replies: Replies,
) {
    // Boxed, so that its memory is not reserved for the whole session.
    let opened = match Box::pin(open(&service, &caller, &mut incoming)).await {
        Ok(opened) => opened,
        Err(SessionRefusal::Message(refused)) => {
            // The router may be gone already.
            let _ = send(&mut replies, *refused, &service).await;
            return;
        }
        Err(SessionRefusal::Error(error)) => return replies.fail(error),
    };
    let Opened {
        cluster,
        live,
        subscription,
        intervals,
        paced,
        has_verdicts,
        welcome,
    } = opened;
    if send(&mut replies, welcome, &service).await.is_err() {
        return;
    }
    let first_list = live
        .boot
        .and_then(|boot| service.traces.of(&live.router, boot))
        .map(|top| Box::new(top.child("deliver the list")));
    let mut session = Session {
        service,
        cluster,
        live,
        replies,
        sent: None,
        offers: Offers::default(),
        intervals,
        paced,
        first_list,
        verdicts: SentVerdicts::new(has_verdicts),
        // Over plain text there is no certificate to look after.
        upkeep: caller.role().map(|_| Upkeep::Unknown),
    };
    // The sums of what routers report about services depend on the set of sessions, so they are counted again now, and
    // after this session has ended.
    session.service.context.applications.mark_sums_outdated(&session.live);
    let served = session.serve(&mut incoming).await;
    session.log_end(&served);
    drop(subscription);
    session.service.context.applications.mark_sums_outdated(&session.live);
    if let Err(SessionEnded(Some(error))) = served {
        session.replies.fail(error);
    }
}

fn send<'a>(
    replies: &'a mut Replies,
    kind: Kind,
    service: &Routers,
) -> impl Future<Output = Result<(), StreamEnded>> + use<'a> {
    replies.send(&ControllerMessage { kind: Some(kind) }, service.timeouts.send)
}

/// The session has ended early. The status is the error for the router, if the router can still receive one.
struct SessionEnded(Option<Status>);

impl From<StreamEnded> for SessionEnded {
    fn from(_: StreamEnded) -> Self {
        Self(None)
    }
}

fn silent_router_error() -> Status {
    let message = format!("the router sent nothing for {MISSED_HEARTBEATS_MAX} heartbeat intervals");
    refusal(
        Code::DeadlineExceeded,
        "mute",
        message,
        "send a heartbeat as often as Welcome says",
    )
}

/// The latest list that was sent to the router.
struct SentOffer {
    nonce: u64,
    digest: Digest,
    rank: Rank,
    at: Instant,
    answer: Answer,
}

/// The router's answer to an offer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    None,
    Ack,
    Nack,
}

/// Why the controller sends a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Beat {
    /// The router has just sent its own.
    Answer,
    /// The interval has passed.
    Due,
    /// An operator asks the router for a diagnosis.
    Diagnose,
}

/// An accepted session, with what its router has been sent.
struct Session {
    service: Arc<Routers>,
    cluster: ClusterId,
    /// The state that other tasks share: what the router has reported, and what they request of this session.
    live: Arc<LiveSession>,
    replies: Replies,
    /// `None` before the first offer.
    sent: Option<SentOffer>,
    /// The offers that the router has not answered yet.
    offers: Offers,
    /// The span of the router's trace that ends when the router has answered its first offer.
    first_list: Option<Box<Span>>,
    intervals: SessionIntervals,
    /// Whether the router supports changes of the heartbeat interval during the session.
    paced: bool,
    verdicts: SentVerdicts,
    /// What the router has last reported about how it keeps its certificates current; `None` over plain text.
    upkeep: Option<Upkeep>,
}

impl Session {
    /// Sends the first list, and then handles the router's messages, the publisher's requests and the heartbeats until
    /// the session ends.
    async fn serve(&mut self, incoming: &mut Streaming<RouterMessage>) -> Result<(), SessionEnded> {
        let began = Instant::now();
        let mut messages = Bucket::default();
        let mut throttled = false;
        // When this session last answered a heartbeat of the router.
        let mut answered = began;
        // The verdicts go before the list, so that a new router has its primaries at once.
        self.send_verdicts().await?;
        if let Some(newest) = self.service.context.publisher.newest() {
            self.offer(&newest).await?;
        }
        // These futures outlive a round of the loop, because registering them again costs more than handling a message.
        let live = self.live.clone();
        let mut requests = pin!(live.requests());
        let mut next_beat = pin!(sleep_until(began.into()));
        let mut next_read = pin!(sleep_until(began.into()));
        loop {
            tokio::select! {
                biased;
                requested = &mut requests => {
                    if let Some(farewell) = requested.farewell {
                        return Box::pin(self.leave(farewell, incoming)).await;
                    }
                    requests.set(live.requests());
                    self.serve_requests(requested).await?;
                }
                // A router that exceeds its limit is read more slowly, so that its messages wait on its side.
                message = incoming.message(), if !throttled => {
                    let message = message.map_err(|status| SessionEnded(Some(unreadable(&status))))?;
                    let Some(message) = message else { return Ok(()) };
                    let now = tokio::time::Instant::now();
                    if let Err(too_soon) = messages.take(MESSAGES_PER_SESSION, millis(began.elapsed())) {
                        next_read.as_mut().reset(now + Duration::from_millis(too_soon.retry_after_ms));
                        throttled = true;
                    }
                    let is_heartbeat = matches!(message.kind, Some(FromRouter::Heartbeat(_)));
                    Box::pin(self.handle(message)).await?;
                    // An answer saves waking this session for its own heartbeat. Answers are spaced, because a router
                    // that lacks the list answers them in turn.
                    if is_heartbeat && answered.elapsed() > self.intervals.heartbeat / 2 {
                        answered = now.into_std();
                        self.beat(Beat::Answer).await?;
                        next_beat.as_mut().reset(now + self.intervals.heartbeat.mul_f64(LATE_AFTER_INTERVALS));
                    }
                }
                () = self.replies.cancelled(), if throttled => return Ok(()),
                () = &mut next_read, if throttled => throttled = false,
                () = &mut next_beat => {
                    if self.live.silence() > self.intervals.heartbeat * MISSED_HEARTBEATS_MAX {
                        return Err(SessionEnded(Some(silent_router_error())));
                    }
                    self.beat(Beat::Due).await?;
                    next_beat.as_mut().reset(tokio::time::Instant::now() + self.intervals.heartbeat);
                }
            }
        }
    }

    fn log_end(&self, served: &Result<(), SessionEnded>) {
        let reason = match served {
            Ok(()) => "one side has closed it in order",
            Err(SessionEnded(Some(error))) => error.message(),
            Err(SessionEnded(None)) => "the router does not take further messages",
        };
        let _span = session_span(&self.live.router).entered();
        tracing::debug!(reason, "the session ended");
    }

    fn log_offer(&self, list: &Publication, reset_trust: bool) {
        let _span = session_span(&self.live.router).entered();
        let reason = match &self.sent {
            _ if reset_trust => "an operator has reset the router's trust",
            None => "the session has begun",
            Some(sent) if sent.answer == Answer::Nack => "the router has refused the last offer",
            Some(sent) if sent.digest != list.encoding(self.live.protocol).digest => "the list has changed",
            Some(sent) if sent.rank < list.held().rank => "the list has more signatures now",
            Some(_) => "the router does not hold it yet",
        };
        tracing::debug!(version = %list.held().list.version(), reason, "offered a list");
    }

    fn send(&mut self, kind: Kind) -> impl Future<Output = Result<(), StreamEnded>> {
        send(&mut self.replies, kind, &self.service)
    }

    /// Whether the newest published list was already sent with its present rank, and not refused. A list is published
    /// again when it gets more signatures.
    fn is_offered(&self, newest: &Publication) -> bool {
        let Some(sent) = &self.sent else { return false };
        let same = sent.digest == newest.encoding(self.live.protocol).digest;
        same && sent.rank >= newest.held().rank && sent.answer != Answer::Nack
    }

    /// Sends the newest list, after those lists of its bridge that the router needs. If the router's own list seems to
    /// be ahead, this sends only a list that the router might adopt all the same, and that was not the last offer.
    async fn offer(&mut self, newest: &Publication) -> Result<(), StreamEnded> {
        let held = self.live.held();
        if let Some(held) = held.filter(|held| held.is_ahead_of(&newest.held().held_version())) {
            let is_sent = self
                .sent
                .as_ref()
                .is_some_and(|sent| sent.digest == newest.held().digest);
            if is_sent || !newest.held().may_replace(&held, self.live.facts().signers.len()) {
                let _span = session_span(&self.live.router).entered();
                tracing::debug!(held = %held.version, reason = "the router holds a newer list", "offered no list");
                return Ok(());
            }
        }
        // Only a router that expects a majority's signatures gets the preceding lists. Any other router would learn
        // from them to expect a rank that a restored sole voter cannot reach. A router that has lost its list, but
        // still remembers that rank, shows it by a refusal.
        let needs_bridge = held.is_some_and(|held| held.rank == Some(Rank::Majority))
            || self.sent.as_ref().is_some_and(|sent| sent.answer == Answer::Nack);
        if self.live.protocol.has_versioned_lists() && needs_bridge {
            for before in newest.bridge() {
                let version = before.held().held_version();
                if held.is_none_or(|held| version.is_ahead_of(&held)) {
                    self.send_list(before).await?;
                }
            }
        }
        self.send_list(newest).await
    }

    /// Does what other tasks have requested. A change of the verdicts wakes the session without a flag in `requests`,
    /// so each call looks for new verdicts.
    async fn serve_requests(&mut self, requests: Requests) -> Result<(), StreamEnded> {
        self.send_verdicts().await?;
        if let Some(newest) = self.service.context.publisher.newest() {
            if requests.offer && !self.is_offered(&newest) {
                self.offer(&newest).await?;
            }
            if requests.reset_trust {
                self.send_list_as(&newest, true).await?;
            }
        }
        if requests.diagnose {
            self.beat(Beat::Diagnose).await?;
        }
        Ok(())
    }

    async fn send_verdicts(&mut self) -> Result<(), StreamEnded> {
        let Some(verdicts) = self.verdicts.next(&self.service.context.applications.checker) else {
            return Ok(());
        };
        self.send(Kind::Verdicts(verdicts)).await
    }

    async fn send_list(&mut self, list: &Publication) -> Result<(), StreamEnded> {
        // A router before 0.13 learns only from the verdicts that a service has a primary.
        self.send_verdicts().await?;
        self.send_list_as(list, false).await
    }

    /// Sends a list, and records it as the latest offer. With `reset_trust`, an operator asks the router to adopt the
    /// list whatever it holds.
    async fn send_list_as(&mut self, list: &Publication, reset_trust: bool) -> Result<(), StreamEnded> {
        self.log_offer(list, reset_trust);
        let encoded = list.encoding(self.live.protocol);
        let rank = list.held().rank;
        let nonce = self.offers.make(list.held().list.version());
        let digest = encoded.digest;
        // Later lists go to all sessions at once, so routers are asked to spread their acknowledgements. The first list
        // of a session goes to this router alone.
        let ack_after_ms = self
            .sent
            .as_ref()
            .map_or(0, |_| ack_after_ms(self.service.context.publisher.occupied()));
        self.send(Kind::Update(ListUpdate {
            reset_trust,
            ack_after_ms,
            ..self.service.update(list, self.live.protocol, nonce)
        }))
        .await?;
        self.sent = Some(SentOffer {
            nonce,
            digest,
            rank,
            at: Instant::now(),
            answer: Answer::None,
        });
        Ok(())
    }

    /// Sends a heartbeat. The interval grows with the number of sessions, also for existing ones, because otherwise the
    /// first thousand would keep the short interval.
    fn beat(&mut self, why: Beat) -> impl Future<Output = Result<(), StreamEnded>> {
        if self.paced {
            self.intervals = SessionIntervals::of(
                self.service.context.publisher.occupied(),
                self.service.timeouts.heartbeat,
            );
            // `aligned` shortens the interval a little, so that the heartbeats of many routers arrive together. Only an
            // answer does that, because a router restarts its interval at each change. If every heartbeat brought a
            // change, the router might never send.
            if why == Beat::Answer {
                self.intervals = self.intervals.aligned(since_1970());
            }
        }
        let newest = self.service.context.publisher.newest();
        let digest = newest.as_ref().map(|newest| newest.encoding(self.live.protocol).digest);
        let serving = &self.service.context.serving;
        let diagnose = why == Beat::Diagnose;
        let mut heartbeat = convert::heartbeat(digest, serving.leader(), serving.committed(), self.intervals, diagnose);
        if let Kind::Heartbeat(heartbeat) = &mut heartbeat {
            // The upkeep tells the router the time, and which trust anchors and which issuer are current, so that it
            // knows when to fetch or renew certificates.
            heartbeat.upkeep = self.service.context.certificates.upkeep();
        }
        self.send(heartbeat)
    }

    async fn handle(&mut self, message: RouterMessage) -> Result<(), SessionEnded> {
        match message.kind {
            Some(FromRouter::Ack(ack)) => self.acknowledged(&ack),
            Some(FromRouter::Nack(nack)) => self.refused(&nack)?,
            Some(FromRouter::Heartbeat(heartbeat)) => {
                self.record_heartbeat(heartbeat);
                if let Some(newest) = self
                    .service
                    .context
                    .publisher
                    .newest()
                    .filter(|newest| self.missed(newest))
                {
                    self.offer(&newest).await?;
                }
            }
            Some(FromRouter::Events(report)) => self.record_events(report).await?,
            Some(FromRouter::Hello(_)) => {
                let why = convert::invalid("the session already had a hello", "open a new session instead");
                self.send(why).await?;
                return Err(SessionEnded(None));
            }
            // A newer router may send a message that this build does not know. It shows only that the router is not
            // silent.
            None => self.live.record_contact(),
        }
        // The message may have changed which list the router holds, and that list may be ahead of the published one.
        self.service.context.publisher.note_if_ahead(&self.live);
        Ok(())
    }

    /// Says goodbye to the router. If many routers must leave, each waits for a random part of the farewell's spread
    /// first.
    async fn leave(&mut self, farewell: Farewell, incoming: &mut Streaming<RouterMessage>) -> Result<(), SessionEnded> {
        let draining = matches!(farewell, Farewell::Draining { .. } | Farewell::Move { .. });
        if let Farewell::Draining { spread } | Farewell::Move { spread, .. } = farewell {
            let share = f64::from(self.service.context.serving.node().random()) / f64::from(u32::MAX);
            tokio::time::sleep(spread.mul_f64(share)).await;
        }
        self.send(convert::goodbye(farewell)).await?;
        tracing::debug!(router = %self.live.router, reason = ?farewell, "sent goodbye to the router");
        if draining {
            // The router closes the session after it has opened another one.
            let closed = async { while let Ok(Some(_)) = incoming.message().await {} };
            let _ = tokio::time::timeout(STAYS_AFTER_GOODBYE, closed).await;
        }
        Ok(())
    }
}
