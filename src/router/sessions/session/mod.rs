//! Runs an open session until it ends. It passes the controller's offers to the keeper. It returns the keeper's
//! responses, and exchanges heartbeats. `staying` searches for a better controller while this one still serves.
//!
//! A handler that returns `Option<End>` returns `None` if the session goes on.
//!
//! Terms: offer in `domain/list/acceptance/mod.rs`; keeper in `router/agent/mod.rs`; flaw in `router/sessions/flaw.rs`.

mod staying;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::connect::{OpenSession, report_if_unreadable};
use super::decisions::session_span;
use super::diagnosis::diagnosis;
use super::event_reporter::ReportedConditions;
use super::flaw::{Flaw, PublishedList, digest_in};
use super::heartbeat::heartbeat;
use super::migration::{PeerStatus, Requirement};
use super::registrar::register;
use super::timing::patience;
use super::{Context, TEXT_CHARS_MAX, acks};
use crate::candidates::Tier;
use crate::keeper::Answer;
use pilothouse_balancer_forwarder::verdicts::SessionView;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry;
use pilothouse_domain::session_pacing::ACK_AFTER_MS_MAX;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::events::Event;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerHeartbeat, Goodbye, ListUpdate, RouterMessage};
use pilothouse_rpc::list_codec;

/// Most offers of one session that wait for the keeper; further messages stay in the stream.
const OFFERS_IN_FLIGHT_MAX: usize = 4;
/// Free places in the outgoing queue that are reserved for responses and heartbeats. Events are sent only beyond them.
const ROOM_FOR_OTHERS: usize = OFFERS_IN_FLIGHT_MAX + 1;

/// Why a session ended.
pub(super) enum End {
    /// A session with a better controller is open already.
    Moved(Box<OpenSession>),
    /// Another router with the same id opened a session.
    Superseded,
    /// The session ended for any other reason.
    Over {
        /// The least pause before the next search. It is what the controller has asked for, or a random delay that
        /// spreads the reconnects of its routers.
        retry_after: Duration,
    },
}

impl End {
    const OVER: Self = Self::Over {
        retry_after: Duration::ZERO,
    };
}

/// The keeper's future response to an offer, with the nonce of that offer.
type PendingAnswer = BoxFuture<'static, (u64, Result<Answer, oneshot::error::RecvError>)>;

struct Session {
    context: Arc<Context>,
    live: OpenSession,
    /// The keeper's answers to the offers in flight, in their order.
    answers: FuturesOrdered<PendingAnswer>,
    heartbeat: Interval,
    /// When the controller's last message arrived.
    last_message: Instant,
    /// When the controller last was a member with leader contact and without a flaw, or else when the session began.
    last_good: Instant,
    /// Since when the controller has published another list than the held one, without a successful offer.
    differs_since: Option<Instant>,
    /// What the search beside this session looks for; `None` without a search.
    searching_for: Option<Requirement>,
    /// The current requirement, for the search in progress.
    wanted: watch::Sender<Requirement>,
    /// The search for a better session. It resolves to `None` if it gives up, and stays pending while there is no
    /// search.
    better: BoxFuture<'static, Option<OpenSession>>,
    /// Number of consecutive moves to another controller before this session. It lengthens the pauses of a search.
    searches: u32,
    /// Set when the controller has closed the stream for a drain, or for a newer session. Then only the search
    /// continues, until its current round ends.
    closed: CancellationToken,
    /// Registers the router through this controller. It is a future that stays pending once there is nothing to
    /// register.
    registration: BoxFuture<'static, ()>,
    /// The conditions that this session has reported to its controller.
    reported_conditions: ReportedConditions,
    /// Set when the session has to end once all pending responses are sent.
    leaving: bool,
    /// Whether a search was restarted for an urgent reason. That happens once, so that a controller cannot delay it.
    hurried: bool,
    /// The controller to which this one has asked the router to move.
    suggested: Option<ControllerId>,
    /// The results of health checks that this session's controller has sent; `None` if it sends none, or has closed the
    /// stream. Dropping it withdraws them from the outputs.
    view: Option<SessionView>,
}

/// Runs a session until it ends. `searches` counts consecutive moves to another controller; it is reset when this
/// controller turns out to be good.
pub(super) async fn run_session(context: &Arc<Context>, live: OpenSession, searches: &mut u32) -> End {
    let mut heartbeat = tokio::time::interval(live.heartbeat);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let takes_verdicts = live.has_verdicts && !context.known().is_foreign(live.peer.cluster);
    let mut session = Session {
        context: context.clone(),
        answers: FuturesOrdered::new(),
        heartbeat,
        last_message: Instant::now(),
        last_good: Instant::now(),
        differs_since: None,
        searching_for: None,
        wanted: watch::Sender::new(Requirement::Any),
        better: Box::pin(std::future::pending()),
        searches: *searches,
        closed: CancellationToken::new(),
        registration: Box::pin(std::future::pending()),
        reported_conditions: None,
        leaving: false,
        hurried: false,
        suggested: None,
        view: takes_verdicts.then(|| context.telemetry.verdicts.open()),
        live,
    };
    if session.may_register_here() {
        let endpoint = session.live.reservation.endpoint().clone();
        session.registration = Box::pin(register(context.clone(), session.live.client.clone(), endpoint));
    }
    let began = Instant::now();
    let mut end = session.run().await;
    *searches = session.searches;
    if let End::Over { retry_after } = &mut end
        && began.elapsed() >= context.timing.stable
    {
        // A stopping controller loses all its routers at the same moment, so they reconnect spread over time.
        *retry_after = (*retry_after).max(retry::spread(session.live.reconnect_spread, (context.random)()));
    }
    let Session { live, view, .. } = session;
    // The outputs stop using this controller's verdicts now, and not only after the wait for the close.
    drop(view);
    live.close(context.timing.close).await;
    end
}

impl Session {
    async fn run(&mut self) -> End {
        let mut known = self.context.known.clone();
        let mut new_events = self.context.event_reporter.events().newest();
        let mut outputs = self.context.telemetry.outputs.subscribe();
        // This changes with the number of sessions that send the forwarders' report, which each report states.
        let mut copies = self.context.telemetry.verdicts.subscribe_to_session_count();
        self.reconsider();
        // `vetting` has read these messages before the session began.
        for message in std::mem::take(&mut self.live.unhandled) {
            if let Some(end) = self.handle_message(Some(message)).await {
                return end;
            }
        }
        while !(self.leaving && self.answers.is_empty()) {
            let open = !self.closed.is_cancelled();
            // While the session does not read, the timeout for the controller's silence is off too.
            let has_room = self.answers.len() < OFFERS_IN_FLIGHT_MAX && !self.leaving && open;
            let silence_deadline = self.last_message + patience(self.live.heartbeat);
            let end = tokio::select! {
                message = self.live.incoming.message(), if has_room => match message {
                    Ok(Some(message)) => self.handle_message(message.kind).await,
                    Ok(None) => self.handle_loss("the controller ended the stream"),
                    Err(status) => self.handle_stream_error(&status).await,
                },
                Some((nonce, answer)) = self.answers.next() => self.send_answer(nonce, answer).await,
                _ = self.heartbeat.tick(), if open => self.send_heartbeat(false).await,
                () = tokio::time::sleep_until(silence_deadline), if has_room => self.handle_loss("it sent no heartbeat in time"),
                () = self.live.reservation.displaced(), if open => self.handle_displacement(),
                better = &mut self.better => Some(better.map_or(End::OVER, |better| End::Moved(Box::new(better)))),
                () = &mut self.registration => {
                    self.registration = Box::pin(std::future::pending());
                    None
                }
                Ok(()) = known.changed() => {
                    self.reconsider();
                    None
                }
                Ok(()) = outputs.changed(), if open => self.send_heartbeat(false).await,
                Ok(()) = copies.changed(), if self.view.is_some() => self.send_heartbeat(false).await,
                Ok(()) = new_events.changed(), if self.live.takes_events && open => {
                    self.send_events();
                    None
                }
            };
            if let Some(end) = end {
                return end;
            }
        }
        End::OVER
    }

    async fn handle_message(&mut self, message: Option<Kind>) -> Option<End> {
        self.last_message = Instant::now();
        match message {
            Some(Kind::Update(update)) => {
                self.forward_offer(update).await;
                None
            }
            Some(Kind::Heartbeat(heartbeat)) => self.handle_heartbeat(&heartbeat).await,
            Some(Kind::Goodbye(goodbye)) => self.handle_goodbye(&goodbye),
            Some(Kind::EventsTaken(taken)) => {
                if self.context.event_reporter.acknowledged(taken.instance, taken.number) {
                    self.send_events();
                }
                None
            }
            Some(Kind::Verdicts(verdicts)) => {
                if let Some(view) = &self.view {
                    view.replace(&verdicts);
                }
                None
            }
            Some(Kind::Welcome(_) | Kind::Refused(_)) => self.handle_loss("it responded to the hello twice"),
            // A message type of a newer controller, which this build can ignore.
            None => None,
        }
    }

    /// Passes an offer to the keeper. The acknowledgement waits for as long as the controller has asked, so that a
    /// fleet does not answer at once.
    async fn forward_offer(&mut self, update: ListUpdate) {
        if let Some(view) = &self.view {
            view.heard(|standing| standing.list = Some(list_codec::digest(&update.list)));
        }
        let nonce = update.nonce;
        let ack_at = Instant::now() + Duration::from_millis(update.ack_after_ms.min(ACK_AFTER_MS_MAX).into());
        let answer = self.context.keeper.offer(update, self.live.peer.clone()).await;
        self.answers.push_back(Box::pin(async move {
            let answer = answer.await;
            if matches!(answer, Ok(Answer::Ack { .. })) && Instant::now() < ack_at {
                tokio::time::sleep_until(ack_at).await;
            }
            (nonce, answer)
        }));
    }

    async fn send_answer(&mut self, nonce: u64, answer: Result<Answer, oneshot::error::RecvError>) -> Option<End> {
        // There is no answer if the keeper is gone or stuck.
        let Ok(answer) = answer else { return Some(End::OVER) };
        // A controller of another cluster is useless and would occupy a session.
        self.leaving |= self.context.known().is_foreign(self.live.peer.cluster);
        self.set_flaw(Flaw::of(&answer));
        if self.leaving {
            self.context.registry.failed(self.live.reservation.endpoint());
        }
        self.send(acks::message(nonce, &answer)).await
    }

    async fn handle_heartbeat(&mut self, heartbeat: &ControllerHeartbeat) -> Option<End> {
        let published = PublishedList::of(heartbeat, self.live.peer.protocol, self.context.held_digest());
        self.note_published(published);
        let age = Duration::from_millis(heartbeat.leader_contact_age_ms);
        // The leader of another cluster is of no use to this router.
        let foreign = self.context.known().is_foreign(self.live.peer.cluster);
        let sees_leader = !foreign && age <= self.context.timing.leader_contact_age_max;
        if sees_leader != self.live.sees_leader {
            self.live.sees_leader = sees_leader;
            self.live.report_standing(&self.context);
        }
        self.live.reservation.leader_contact(age);
        // Contact with a member clears the reserve, which may have the only address of a better controller.
        if self.live.sees_leader && self.live.flaw.is_none() && published != PublishedList::Other {
            self.context.keeper.heard(self.live.peer.clone());
        }
        if let Some(upkeep) = heartbeat.upkeep.as_ref().filter(|_| !foreign) {
            // `upkeep` tells the task that renews the certificate about new CA certificates, and about the cluster's
            // time.
            let mailbox = &self.context.telemetry.upkeep;
            mailbox.lock().hints.hear(upkeep, self.live.reconnect_spread);
        }
        self.leave_seed_if_useless();
        self.update_search();
        self.adjust_intervals(heartbeat);
        if let Some(view) = &self.view {
            view.heard(|standing| {
                standing.list = digest_in(heartbeat);
                standing.has_leader = sees_leader && heartbeat.leader_hint != 0;
                standing.is_flawed = self.live.flaw.is_some();
            });
        }
        // If an update was lost, the router's heartbeat states the held version, so the controller sends the list
        // again.
        let has_missed_update = published == PublishedList::Other && self.answers.is_empty();
        if has_missed_update || heartbeat.diagnose {
            self.send_heartbeat(heartbeat.diagnose).await
        } else {
            None
        }
    }

    /// Ends a session through a seed that has not led to a good member for a while.
    fn leave_seed_if_useless(&mut self) {
        if Requirement::Member.accepts(PeerStatus::of(&self.live, &self.context.known())) {
            self.last_good = Instant::now();
        } else if self.live.reservation.tier() == Tier::Seeds
            && self.last_good.elapsed() > self.context.timing.redial_seed
        {
            tracing::info!(endpoint = %self.live.reservation.endpoint(), "reconnecting: this seed may lead elsewhere by now");
            self.leaving = true;
        }
    }

    /// Starts or stops the search for a better controller, according to what the heartbeat has shown.
    fn update_search(&mut self) {
        if let Some(wanted) = self.unmet_by_its_list() {
            self.start_search(wanted);
        } else if !self.live.sees_leader {
            self.start_search(Requirement::Leader { or_member: false });
        } else if self.is_far() {
            self.start_search(Requirement::Near);
        } else if matches!(self.searching_for, Some(Requirement::Leader { .. } | Requirement::Near)) {
            self.stop_search();
        } else if self.searching_for.is_none() {
            self.searches = 0;
        }
    }

    /// Adopts the intervals that the controller asks for. With many routers it can slow them down without new sessions.
    fn adjust_intervals(&mut self, heartbeat: &ControllerHeartbeat) {
        let timing = &self.context.timing;
        if heartbeat.reconnect_spread_ms != 0 {
            self.live.reconnect_spread = timing.spread_of(heartbeat.reconnect_spread_ms);
        }
        let interval = timing.heartbeat_of(heartbeat.heartbeat_ms);
        if heartbeat.heartbeat_ms != 0 && interval != self.live.heartbeat {
            self.live.heartbeat = interval;
            self.heartbeat = tokio::time::interval_at(Instant::now() + interval, interval);
            self.heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
    }

    fn handle_goodbye(&mut self, goodbye: &Goodbye) -> Option<End> {
        let retry_after = Duration::from_millis(goodbye.retry_after_ms.into()).min(self.context.timing.retry_after_max);
        let endpoint = self.live.reservation.endpoint().clone();
        let reason = goodbye.reason.as_str();
        let hint = excerpt(&goodbye.hint, TEXT_CHARS_MAX);
        tracing::info!(%endpoint, reason = excerpt(reason, TEXT_CHARS_MAX), hint, "the controller announced the end of the session");
        self.context.registry.failed(&endpoint);
        match reason {
            // A controller says this before it welcomes a newer session with the same router id. That session may be
            // this router's own.
            "superseded" if self.live.reservation.may_be_displaced() => self.handle_displacement(),
            "superseded" => {
                let router = self.context.router.to_string();
                self.context.telemetry.events.raise(Event::SessionSuperseded { router });
                Some(End::Superseded)
            }
            "draining" => {
                self.suggested = ControllerId::new(goodbye.move_to);
                self.start_search(Requirement::Any);
                None
            }
            "no_leader" => {
                self.start_search(Requirement::Leader {
                    or_member: self.is_on_outsider(),
                });
                None
            }
            // The controller was removed, or gives a reason that this build does not know.
            _ => Some(End::Over { retry_after }),
        }
    }

    /// Sends pending events, and then a heartbeat. With `diagnose`, the heartbeat also carries the diagnosis that an
    /// operator has asked for.
    async fn send_heartbeat(&mut self, diagnose: bool) -> Option<End> {
        self.send_events();
        let mut heartbeat = heartbeat(&self.context, &self.live, &mut self.reported_conditions);
        heartbeat.diagnosis = diagnose.then(|| diagnosis(&self.context));
        heartbeat.forwarding = self.view.as_mut().and_then(SessionView::next_report);
        self.send(FromRouter::Heartbeat(heartbeat)).await
    }

    /// Sends the next events if the queue has room beyond responses and heartbeats. Otherwise the next heartbeat
    /// retries.
    fn send_events(&self) {
        if !self.live.takes_events || self.live.outgoing.capacity() < ROOM_FOR_OTHERS {
            return;
        }
        self.context.event_reporter.next(|report| {
            self.live
                .outgoing
                .try_send(RouterMessage {
                    kind: Some(FromRouter::Events(report)),
                })
                .is_ok()
        });
    }

    async fn send(&mut self, kind: FromRouter) -> Option<End> {
        let message = RouterMessage { kind: Some(kind) };
        let sent = self.live.outgoing.send_timeout(message, self.context.timing.send).await;
        match sent {
            Ok(()) => None,
            Err(_) => self.handle_loss("it does not read its messages"),
        }
    }

    /// Handles a broken or silent stream, and usually ends the session. If the controller has asked the router to
    /// leave, or a newer session has taken the controller over, the session only waits for the current round of its
    /// search.
    fn handle_loss(&mut self, reason: &'static str) -> Option<End> {
        let endpoint = self.live.reservation.endpoint();
        tracing::info!(%endpoint, reason, "lost a session");
        self.context.registry.failed(endpoint);
        self.view = None;
        if self.searching_for == Some(Requirement::Any) || self.closed.is_cancelled() {
            self.closed.cancel();
            return None;
        }
        Some(End::OVER)
    }

    /// Handles a stream error. If a message was undecodable, the keeper reports it to the operator.
    async fn handle_stream_error(&mut self, status: &Status) -> Option<End> {
        report_if_unreadable(&self.context, &self.live.peer, status).await;
        let _span = session_span(self.live.reservation.endpoint()).entered();
        tracing::debug!(code = ?status.code(), error = status.message(), "the stream broke");
        self.handle_loss("the stream broke")
    }

    /// A router that belongs to a cluster does not register at a controller that names another cluster, or none.
    fn may_register_here(&self) -> bool {
        let ours = self.context.known().cluster;
        ours.is_none_or(|ours| self.live.peer.cluster == Some(ours))
    }
}
