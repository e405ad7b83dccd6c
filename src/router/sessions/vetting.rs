//! Finds out whether a controller that has welcomed the router is of any use, before a search settles for it. The
//! result is the session's flaw, or `None`.
//!
//! A controller sends its list and a heartbeat right after the welcome, so this usually takes no time. A bad list is
//! refused here, like any other. A good list is not adopted here, but queued in `OpenSession::unhandled`, because the
//! session must first apply the verdicts of health checks that arrived before it.
//!
//! Terms: flaw in `router/sessions/flaw.rs`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::connect::{DialError, OpenSession, open_session, report_if_unreadable};
use super::flaw::{Flaw, PublishedList};
use super::heartbeat::heartbeat;
use super::timing::patience;
use super::{Context, acks};
use crate::session_registry::Reservation;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerHeartbeat, ListUpdate, RouterMessage};

/// Most messages that are read here. A controller needs six: three lists, its verdicts and two heartbeats.
const VETTED_MESSAGES_MAX: usize = 16;
/// If the result is still open after this time, the router sends a heartbeat. A controller offers some lists only once
/// it knows who signed the held list.
const FIRST_HEARTBEAT_AFTER: Duration = Duration::from_millis(50);

/// Opens a session with a controller of the router's own cluster. The session's `flaw` says whether its lists are usable.
pub(super) async fn open_vetted(context: &Arc<Context>, reservation: Reservation) -> Result<OpenSession, DialError> {
    let mut live = open_session(context, reservation).await?;
    // A controller of another cluster is vetted too, so that its list gets a refusal.
    let outcome = Vetting::new(context, &mut live).run().await;
    let identity = live.identity(&context.known());
    if let Some(cluster) = identity.cluster.filter(|_| identity.foreign) {
        // The refusal must arrive, because it tells the other cluster's operator about this router.
        live.close(context.timing.close).await;
        return Err(DialError::Foreign(cluster));
    }
    if live.reservation.is_displaced() {
        return Err(DialError::Displaced);
    }
    outcome?;
    // From here on, the attempt counts as an open session.
    live.reservation.answered(identity);
    live.report_standing(context);
    Ok(live)
}

/// Whether the router knows enough about the controller.
#[derive(PartialEq, Eq)]
enum Progress {
    Decided,
    Undecided,
}

struct Vetting<'a> {
    context: &'a Context,
    live: &'a mut OpenSession,
    /// When the wait for the controller's messages ends with `DialError::Mute`.
    deadline: Instant,
    next_heartbeat: Instant,
}

impl<'a> Vetting<'a> {
    fn new(context: &'a Context, live: &'a mut OpenSession) -> Self {
        Self {
            context,
            deadline: Instant::now() + patience(live.heartbeat),
            next_heartbeat: Instant::now() + FIRST_HEARTBEAT_AFTER,
            live,
        }
    }

    async fn run(mut self) -> Result<(), DialError> {
        for _ in 0..VETTED_MESSAGES_MAX {
            let progress = match self.receive().await {
                Ok(Some(message)) => self.examine(message).await?,
                // This build can ignore a message type of a newer controller.
                Ok(None) => Progress::Undecided,
                // No better list has followed in time, so the session opens with its flaw.
                Err(DialError::Mute) if self.live.flaw.is_some() => Progress::Decided,
                Err(error) => return Err(error),
            };
            if progress == Progress::Decided {
                return Ok(());
            }
        }
        self.live.flaw.get_or_insert(Flaw::NoOffer);
        Ok(())
    }

    /// Waits for the next message, and sends heartbeats meanwhile.
    async fn receive(&mut self) -> Result<Option<Kind>, DialError> {
        let received = loop {
            tokio::select! {
                biased;
                received = self.live.incoming.message() => break received,
                () = sleep_until(self.deadline) => return Err(DialError::Mute),
                () = sleep_until(self.next_heartbeat) => {}
            }
            self.next_heartbeat = Instant::now() + self.live.heartbeat;
            // With `None`, the heartbeat counts no condition as reported before.
            let heartbeat = heartbeat(self.context, self.live, &mut None);
            self.send(FromRouter::Heartbeat(heartbeat)).await?;
        };
        match received {
            Ok(Some(message)) => Ok(message.kind),
            Ok(None) => Err(DialError::Aborted("the controller closed it".into())),
            Err(status) => {
                report_if_unreadable(self.context, &self.live.peer, &status).await;
                Err(DialError::Aborted(status.message().into()))
            }
        }
    }

    async fn examine(&mut self, message: Kind) -> Result<Progress, DialError> {
        let progress = match &message {
            Kind::Update(update) => return self.examine_offer(update.clone()).await,
            Kind::Heartbeat(heartbeat) => self.examine_heartbeat(heartbeat),
            // The session deals with a second router that has this id.
            Kind::Goodbye(goodbye) if goodbye.reason == "superseded" => Progress::Decided,
            Kind::Goodbye(goodbye) => return Err(DialError::SentAway(Box::new(goodbye.clone()))),
            Kind::Welcome(_) | Kind::Refused(_) => return Err(DialError::Invalid("it responded to the hello twice")),
            Kind::Verdicts(_) | Kind::EventsTaken(_) => Progress::Undecided,
        };
        self.live.unhandled.push(message);
        Ok(progress)
    }

    async fn examine_offer(&mut self, update: ListUpdate) -> Result<Progress, DialError> {
        let keeper = &self.context.keeper;
        let Some(nack) = keeper.refuse_if_bad(update.clone(), self.live.peer.clone()).await else {
            self.live.flaw = None;
            self.live.unhandled.push(Kind::Update(update));
            return Ok(Progress::Decided);
        };
        self.live.flaw = Flaw::of(&nack);
        self.send(acks::message(update.nonce, &nack)).await?;
        // A better list may follow.
        Ok(Progress::Undecided)
    }

    fn examine_heartbeat(&mut self, heartbeat: &ControllerHeartbeat) -> Progress {
        let published = PublishedList::of(heartbeat, self.live.peer.protocol, self.context.held_digest());
        if published != PublishedList::Other || self.live.flaw.is_some() {
            return Progress::Decided;
        }
        // The controller may still offer its list in response to the router's heartbeat. A good offer before the new
        // deadline clears this flaw.
        self.live.flaw = Some(Flaw::NoOffer);
        self.deadline = Instant::now() + self.context.timing.dial;
        Progress::Undecided
    }

    async fn send(&mut self, kind: FromRouter) -> Result<(), DialError> {
        let message = RouterMessage { kind: Some(kind) };
        let sent = self.live.outgoing.send_timeout(message, self.context.timing.send).await;
        sent.map_err(|_| DialError::Aborted("the controller does not read its messages".into()))
    }
}
