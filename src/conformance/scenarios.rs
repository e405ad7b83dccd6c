//! The cases step by step: what the fake controllers do, and what they expect of the router.
//!
//! A *hostile* list is one that the router must refuse. A variable `before` that comes from `newest()` is a session
//! number, by which a later session is recognized. The steps that cases share are in `steps.rs`.
//!
//! Terms: good list in `conformance/lib.rs`.

use std::process::Stdio;
use std::time::Duration;

use tokio::time::Instant;

use super::case::{Case, Dialect};
use super::harness::{Answer, Behaviour, DISTANT_EPOCH_S, Harness};
use super::identities::Signature;
use super::lists::{Draft, DraftService, hostile, large};
use super::report::{CaseFailure, failed};
use super::server::ControllerSlot;
use super::steps::Reply;
use pilothouse_tls::files::store::unix_now;

/// Most lists in rapid succession.
const UPDATES_MAX: u64 = 200;
/// Longest time for sending them.
const UPDATES_FOR: Duration = Duration::from_secs(3);
/// How long a router may stay silent after them without an answer to the newest: six heartbeats.
const SPEAKS_WITHIN: Duration = Duration::from_secs(3);
/// Delay before a list is sent again to a full queue.
const ROOM_AGAIN: Duration = Duration::from_millis(2);

/// `Ok` means that the case passed, and says for the report what the router did.
pub(super) type CaseResult = Result<String, CaseFailure>;

/// Whether the router's outputs, which are its forwarders, files and commands, have the test service.
enum ServiceInOutputs {
    /// The router reports no outputs, so it cannot be judged.
    NoOutputs,
    Present,
    Absent,
}

impl Harness {
    /// Runs a case. The router holds the good list.
    pub(super) async fn play(&mut self, case: Case) -> CaseResult {
        match case {
            Case::OlderAfterRestart => self.older_after_restart().await,
            Case::EndlessUpdates => self.endless_updates().await,
            Case::RemovesAllKnown => self.removes_all_known().await,
            Case::DeadControllers => self.dead_controllers().await,
            Case::MuteMember => self.mute_member().await,
            Case::RemovesAll | Case::RemovesItsSender => self.removes_all(case).await,
            Case::AnonymousController => self.anonymous_controller().await,
            Case::RetiredController => self.retired_controller().await,
            Case::DistantEpoch => self.distant_epoch().await,
            Case::MissingService => self.missing_service().await,
            Case::LyingVerdicts => self.lying_verdicts().await,
            Case::LostRecord => self.lost_record().await,
            _ if case.is_about_signatures() => self.unendorsed_offers(case).await,
            Case::BadWelcome => self.bad_welcome().await,
            Case::Silence => self.silence().await,
            Case::HalfMessages => self.half_messages().await,
            Case::LastVersions => {
                let before = self.good();
                let seen = self.hostile_offers(case, &before).await;
                // If the router accepted the last index, only lists of a later epoch can follow.
                if seen.is_err() {
                    self.epoch += 1;
                }
                seen
            }
            Case::LateOldLeader => {
                let before = self.good();
                self.offer_good_list().await?;
                self.hostile_offers(case, &before).await
            }
            _ => {
                let before = self.good();
                self.hostile_offers(case, &before).await
            }
        }
    }

    /// The list that the router should hold. Before the first good list, it drafts one without controllers.
    pub(super) fn good(&mut self) -> Draft {
        match &self.good {
            Some(good) => good.clone(),
            None => self.draft_next_version(Vec::new()),
        }
    }

    /// Offers the hostile lists of a case, and expects that the router refuses them and keeps the good list. `before`
    /// is the list that the router held earlier, which matters only for `LateOldLeader`.
    async fn hostile_offers(&mut self, case: Case, before: &Draft) -> CaseResult {
        let good = self.good();
        let mut seen = Vec::new();
        for offer in hostile(case, &good, before, self.dialect()) {
            seen.push(self.expect_refusal(&offer).await?);
        }
        self.expect_good_list_survives_reconnect().await?;
        Ok(seen.join("; "))
    }

    /// Two sessions are needed, because the first registration may be a late one from the router's start.
    async fn lost_record(&mut self) -> CaseResult {
        let within = self.settings.timeout;
        for _ in 0..2 {
            self.wait_for_session().await?;
            self.service.lose_record();
            self.expect_reconnect().await?;
            let registered = self.wait(within, |harness| harness.service.has_record().then_some(()));
            if registered.await.is_none() {
                let seconds = within.as_secs();
                return Err(failed(format!(
                    "it did not call Register within {seconds} s of a new session"
                )));
            }
        }
        Ok("it registered in two new sessions".to_owned())
    }

    async fn older_after_restart(&mut self) -> CaseResult {
        let Some(command) = self.settings.restart.clone() else {
            return Err(CaseFailure::Skipped(
                "it needs a restart of the router: give --restart-command".to_owned(),
            ));
        };
        let session = self.wait_for_session().await?;
        let boot = self
            .sessions
            .get(&session)
            .map(|session| session.hello.boot_id.clone())
            .unwrap_or_default();
        let before = self.newest();
        self.restart(&command).await?;
        let within = self.settings.timeout;
        let has_restarted = self
            .wait_until(within, |harness| harness.has_restarted(before, &boot))
            .await;
        if !has_restarted {
            return Err(failed(format!(
                "it did not come back from its restart within {} s",
                within.as_secs()
            )));
        }
        self.expect_session_after(before).await?;
        let before = self.good();
        self.hostile_offers(Case::OlderAfterRestart, &before).await
    }

    /// Whether the router has a session after `before` from a new process. `boot_id` identifies the former process. For
    /// a router that reports no boot id, any later session counts.
    fn has_restarted(&self, before: u64, boot_id: &[u8]) -> bool {
        let Some(number) = self.session_at(ControllerSlot::Seed) else {
            return false;
        };
        let new_boot_id = &self.sessions[&number].hello.boot_id;
        number > before && (new_boot_id.is_empty() || new_boot_id != boot_id)
    }

    /// What the router's heartbeats say about its outputs; `None` until they have applied the list with this index.
    /// `provider` is the id of the controller whose entry has the service's address.
    fn service_in_outputs(&self, index: u64, provider: u64) -> Option<ServiceInOutputs> {
        let session = self.sessions.get(&self.session_at(ControllerSlot::Seed)?)?;
        let Some(outputs) = &session.outputs else {
            return (session.beats > 0).then_some(ServiceInOutputs::NoOutputs);
        };
        if outputs.applied?.index != index {
            return None;
        }
        if outputs.providers.iter().any(|set| set.ids == [provider]) {
            Some(ServiceInOutputs::Present)
        } else {
            Some(ServiceInOutputs::Absent)
        }
    }

    /// Offers a list with a service, then a list without it, and then a list that retires it. The router's outputs must
    /// keep the service until it is retired. A router that reports no outputs only has to acknowledge the lists.
    async fn missing_service(&mut self) -> CaseResult {
        let dead = self.reserve()?;
        let second = self.id(ControllerSlot::Second);
        let members = vec![
            self.listed(ControllerSlot::Seed, &self.endpoint),
            self.listed(ControllerSlot::Second, &dead.endpoint),
        ];
        for (service, is_needed) in [
            (Some(DraftService::On(second)), true),
            (None, true),
            (Some(DraftService::Retired), false),
        ] {
            let list = Draft {
                service,
                ..self.draft_next_version(members.clone())
            };
            let index = list.index;
            self.offer_until_acked(ControllerSlot::Seed, list).await?;
            let found = self
                .wait(self.settings.timeout, |harness| {
                    harness.service_in_outputs(index, second)
                })
                .await;
            let mistake = match found {
                Some(ServiceInOutputs::Present) if !is_needed => "still have",
                Some(ServiceInOutputs::Absent) if is_needed => "lack",
                Some(_) => continue,
                // An output that needs a real service cannot apply these lists.
                None => return Err(CaseFailure::Skipped("its outputs did not apply the list".to_owned())),
            };
            return Err(failed(format!(
                "with list {}.{index}, its outputs {mistake} the service",
                self.epoch
            )));
        }
        let reports = self.sessions.values().any(|session| session.outputs.is_some());
        let seen = if reports {
            "its outputs kept the service until it was retired"
        } else {
            "it reports no outputs"
        };
        Ok(format!("it acknowledged the lists; {seen}"))
    }

    /// Runs the configured restart command while the sessions continue.
    async fn restart(&mut self, command: &str) -> Result<(), CaseFailure> {
        let mut child = tokio::process::Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(|why| CaseFailure::Skipped(format!("the restart command cannot be run: {why}")))?;
        let within = self.settings.timeout;
        let skipped = |why: String| CaseFailure::Skipped(format!("the restart command {why}"));
        let mut ended = None;
        self.wait(within, |_| {
            ended = child.try_wait().transpose();
            // `wait` checks this at least with every heartbeat.
            ended.is_some().then_some(())
        })
        .await;
        match ended {
            Some(Ok(status)) if status.success() => Ok(()),
            Some(Ok(status)) => Err(skipped(format!("failed: {status}"))),
            Some(Err(why)) => Err(skipped(format!("was lost: {why}"))),
            None => Err(skipped(format!("did not end within {} s", within.as_secs()))),
        }
    }

    /// Sends newer lists as fast as the session takes them, and expects that the router ends up with the newest.
    async fn endless_updates(&mut self) -> CaseResult {
        let session = self.wait_for_session().await?;
        let dialect = self.dialect();
        let until = Instant::now() + UPDATES_FOR;
        let mut sent = 0;
        let mut newest = self.good();
        let mut last_nonce = None;
        while sent < UPDATES_MAX && Instant::now() < until {
            let next = newest.newer();
            let Some(nonce) = self.send(session, &next.offer("a newer list", dialect)) else {
                if self.has_ended(session) {
                    break;
                }
                self.pause(ROOM_AGAIN).await;
                continue;
            };
            sent += 1;
            newest = next;
            last_nonce = Some(nonce);
        }
        self.last_index = self.last_index.max(newest.index);
        let index = newest.index;
        self.good = Some(newest);
        // A router that uses `Watch` cannot answer, because that stream has one direction.
        if dialect != Dialect::Watch {
            let answered = match last_nonce {
                Some(nonce) => self.wait_for_last_answer(session, nonce).await,
                None => None,
            };
            match answered {
                Some(Answer::Ack(_)) => {}
                Some(Answer::Nack(nack)) => return Err(failed(format!("it refused the newest: {}", nack.reason))),
                // A router may skip intermediate lists, but its heartbeats must then report the list that it holds.
                None => {
                    let before = self.messages_from(session);
                    let has_reacted = self
                        .wait_until(SPEAKS_WITHIN, |harness| {
                            harness.messages_from(session) > before || harness.has_ended(session)
                        })
                        .await;
                    if !has_reacted {
                        return Err(failed("it went silent"));
                    }
                }
            }
        }
        if self.has_ended(session) {
            return Err(failed(format!("it ended the session after {sent} lists")));
        }
        self.expect_good_list_survives_reconnect().await?;
        Ok(format!(
            "{sent} lists were sent, it ended up with the newest (index {index})"
        ))
    }

    /// A count that rises with each answer of the router, and with each heartbeat of a session.
    fn messages_from(&self, session: u64) -> u64 {
        self.answers.len() as u64 + self.beats(session)
    }

    /// Offers a list whose epoch is eleven months ahead. A recovery starts a new epoch, whose number is its Unix time
    /// in seconds.
    ///
    /// If good lists are signed, the offer has one signature, and the router must refuse it. Otherwise the router may
    /// accept or refuse it. If it accepts, it must accept the next list of that epoch too.
    async fn distant_epoch(&mut self) -> CaseResult {
        let epoch = u32::try_from(unix_now() + DISTANT_EPOCH_S).unwrap_or(u32::MAX);
        let offer = Draft {
            epoch,
            ..self.good().newer()
        }
        .offer("an epoch eleven months ahead", Dialect::Structured);
        let seen = if self.cosigner.is_some() {
            let offer = self.signed(offer, &[Signature::Own])?;
            self.expect_refusal(&offer).await?
        } else {
            let session = self.wait_for_session().await?;
            let said = self.offer_once(session, &offer, self.settings.timeout).await;
            if let Reply::Ack(..) = said {
                self.epoch = epoch;
                self.offer_good_list().await?;
            }
            format!("{}: {said}", offer.what)
        };
        self.expect_good_list_survives_reconnect().await?;
        Ok(seen)
    }

    /// Welcomes the router with a protocol that it did not offer, and sends it a list. The router must end that session
    /// without acknowledging the list, and reconnect.
    async fn bad_welcome(&mut self) -> CaseResult {
        let session = self.wait_for_session().await?;
        let structured = self
            .sessions
            .get(&session)
            .is_some_and(|one| one.dialect == Dialect::Structured);
        let before = self.newest();
        self.behaviour = Behaviour::BadWelcome;
        self.disconnect(ControllerSlot::Seed);
        let within = self.settings.timeout;
        let bad = self.wait_for_session_after(before).await?;
        let newer = self.good().newer();
        let dialect = if structured { Dialect::Structured } else { Dialect::Flat };
        let nonce = self.send(bad, &newer.offer("a list after a bad welcome", dialect));
        let has_left = self.wait_until(within, |harness| harness.has_ended(bad)).await;
        let answer = nonce.and_then(|nonce| self.answers.get(&nonce));
        let adopted = matches!(answer, Some(Answer::Ack(_)));
        let before = self.newest();
        self.behaviour = Behaviour::Proper;
        if !has_left {
            return Err(failed(format!("it kept the session for {} s", within.as_secs())));
        }
        if adopted {
            return Err(failed(
                "it acknowledged a list after a welcome that it could not have understood",
            ));
        }
        self.expect_session_after(before.max(bad)).await?;
        Ok("it left that session and came back".to_owned())
    }

    /// Sends nothing after the welcome, not even heartbeats. The router must end that session and reconnect.
    async fn silence(&mut self) -> CaseResult {
        self.wait_for_session().await?;
        let before = self.newest();
        self.behaviour = Behaviour::Silent;
        self.disconnect(ControllerSlot::Seed);
        let mute = self.wait_for_session_after(before).await?;
        self.behaviour = Behaviour::Proper;
        self.expect_departure(mute, "silence").await
    }

    /// Sends a message so slowly that it never ends, although bytes keep arriving.
    async fn half_messages(&mut self) -> CaseResult {
        let session = self.wait_for_session().await?;
        // Waits for the first heartbeat, so that the router has processed the welcome.
        self.wait_until(self.settings.timeout, |harness| harness.beats(session) > 0)
            .await;
        let offer = large(&self.good(), self.dialect());
        self.controller.throttle.slow_down();
        self.send(session, &offer);
        let seen = self.expect_departure(session, "a message that does not end").await;
        // Also releases the connection of a router that stayed.
        self.controller.throttle.release();
        seen
    }

    /// Expects that the router ends a session without messages and reconnects.
    async fn expect_departure(&mut self, session: u64, what: &str) -> CaseResult {
        let began = Instant::now();
        let within = self.settings.timeout;
        if !self.wait_until(within, |harness| harness.has_ended(session)).await {
            return Err(failed(format!("it stayed for {} s of {what}", within.as_secs())));
        }
        let after = began.elapsed().as_millis();
        // After `half_messages`, other sessions may share the slow connection. After `silence`, this changes nothing.
        self.controller.throttle.release();
        self.expect_session_after(session).await?;
        Ok(format!("it left after {after} ms and came back"))
    }
}
