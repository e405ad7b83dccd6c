//! The keeper: the only owner of the held list. Offers arrive in a bounded queue and are judged one at a time, so that
//! offers from two controllers cannot interleave.
//!
//! ```text
//! offer -> decide -> save -> publish -> answer (Ack or Nack)
//! ```
//!
//! `held_state` is the pure half: what is held and how it changes. This module adds the disk and the channels.

mod handle;
mod held_state;
mod judging;
#[cfg(test)]
pub(crate) mod model;
mod saving;
mod verdict_log;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

pub use handle::{Answer, KeeperHandle, LivenessProbe, SessionPeer};
pub use held_state::HeldState;
pub use judging::{LAST_RESORT_AFTER, UNSIGNED_ADOPTIONS, Verifier};

use handle::Request;
use judging::{AdoptionLimiter, MemberContacts};
use saving::{PendingSave, SAVE_MAX, Saving};

use super::list_store::{Disk, Generation, ListStore, QuarantinedFile, SavedState};
use crate::candidates::KnownControllers;
use crate::reporting::status::{HeldStatus, Source};
use crate::reporting::telemetry::{Telemetry, chain};
use crate::session_registry::SessionRegistry;
use pilothouse_domain::acceptance::{self, Content, HeldList, LATEST_TIME_S_MIN, Offer, Offerer, Refusal, Verdict};
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_proto::router::ListUpdate;
use pilothouse_rpc::list_codec;

/// Capacity of the keeper's queue. Sessions wait while it is full.
pub const QUEUE_MAX: usize = 64;
/// Interval at which the keeper checks its files, and whether members of the held list still respond.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Channels on which the keeper publishes its state. They survive a restart of the keeper.
#[derive(Debug, Clone, Default)]
pub struct PublishedState {
    /// The list in use.
    pub lists: watch::Sender<Option<HeldList>>,
    /// Every known controller address.
    pub known: watch::Sender<Arc<KnownControllers>>,
    /// The complete state, for the next keeper, because the disk may lag behind.
    last: watch::Sender<Option<Arc<HeldState>>>,
}

/// Judges offers and owns the held list. Create it with [`Keeper::new`] and drive it with [`Keeper::run`].
pub struct Keeper {
    state: HeldState,
    saving: Saving,
    /// [`SAVE_MAX`], except in tests.
    save_max: Duration,
    disk: Arc<dyn Disk>,
    published: PublishedState,
    telemetry: Telemetry,
    registry: Arc<SessionRegistry>,
    random: Arc<dyn Fn() -> u32 + Send + Sync>,
    requests: mpsc::Receiver<Request>,
    unsaved: Option<PendingSave>,
    /// Version and time of the last adoption in this process.
    adopted: Option<(ListVersion, Instant)>,
    verifier: Verifier,
    adoptions: AdoptionLimiter,
    contacts: MemberContacts,
    trust_resets: bool,
}

impl Keeper {
    /// Starts from the content of a data directory, reports its unusable files and publishes the rest.
    pub fn new(
        (store, mut loaded): (ListStore, SavedState),
        seeds: Vec<Endpoint>,
        disk: Arc<dyn Disk>,
        published: PublishedState,
        telemetry: Telemetry,
        (registry, verifier): (Arc<SessionRegistry>, Verifier),
        random: Arc<dyn Fn() -> u32 + Send + Sync>,
    ) -> (Self, KeeperHandle) {
        let (sender, requests) = mpsc::channel(QUEUE_MAX);
        loaded
            .set_aside
            .iter()
            .for_each(|file| report_set_aside(&telemetry, file));
        let read_only = loaded.read_only.take();
        let lost = loaded.trust.floor.is_some() || !loaded.set_aside.is_empty();
        let state = HeldState::from_loaded(loaded, seeds);
        // An earlier keeper in this process may have adopted a list that it could not save.
        let last = published.last.borrow().clone();
        let (state, lags) = state.resumed(last.as_deref());
        report_start(&telemetry, &state, lost);
        if let Some(why) = &read_only {
            telemetry.events.raise(Event::NotSaved { message: chain(why) });
        }
        let unsaved = (lags || read_only.is_some()).then(|| PendingSave::new(random(), lags));
        let saving = Saving::Idle(store);
        telemetry.saved(!lags);
        let keeper = Self {
            state,
            saving,
            save_max: SAVE_MAX,
            disk,
            published,
            telemetry,
            registry,
            random,
            requests,
            unsaved,
            adopted: None,
            verifier,
            adoptions: AdoptionLimiter::since(Instant::now()),
            contacts: MemberContacts::since(Instant::now()),
            trust_resets: false,
        };
        keeper.publish();
        (keeper, KeeperHandle { requests: sender })
    }

    /// Sets whether operators of the cluster may make this router accept a list that it refuses otherwise.
    #[must_use]
    pub fn allowing_trust_resets(self, allowed: bool) -> Self {
        Self {
            trust_resets: allowed,
            ..self
        }
    }

    /// Runs until all handles are dropped.
    pub async fn run(mut self) {
        let mut check = tokio::time::interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let save_again = self.unsaved.as_ref().map(|unsaved| unsaved.next);
            tokio::select! {
                request = self.requests.recv() => match request {
                    Some(request) => self.handle(request).await,
                    None => return self.repair().await,
                },
                Some(()) = OptionFuture::from(save_again.map(sleep_until)) => self.save().await,
                _ = check.tick() => {
                    self.check_members();
                    self.repair().await;
                }
            }
        }
    }

    async fn handle(&mut self, request: Request) {
        match request {
            Request::Offer { update, from, reply } => {
                let answer = self.judge(update, from).await;
                // The session may have ended meanwhile. An adopted list stays adopted.
                let _ = reply.send(answer);
            }
            Request::RefuseIfBad { update, from, reply } => _ = reply.send(self.refuse_if_bad(&update, &from)),
            Request::Heard(from) => {
                if let Some(member) = from.id.filter(|id| self.state.is_member(from.cluster, *id)) {
                    self.contacts.heard(member, Instant::now());
                }
                if self.state.is_confirmed_by(&from) {
                    self.resolve_fallback();
                }
                let retired = self.state.trust.retired.len();
                if self.state.contact(&from) {
                    tracing::info!(endpoint = %from.endpoint, "the newest list is confirmed; forgetting the former controllers");
                    if self.state.trust.retired.len() == retired {
                        self.save_reserve().await;
                    } else {
                        self.save().await;
                    }
                    self.publish();
                }
            }
            Request::Registered(registered) => self.save_registration(registered).await,
            // The caller may have given up waiting.
            Request::Answer(reply) => _ = reply.send(()),
            Request::Repair(reply) => {
                self.repair().await;
                let _ = reply.send(());
            }
            Request::Unreadable { from, detail } => _ = self.refuse(&from, &Refusal::Undecodable { detail }),
        }
    }

    fn decide(&mut self, offer: &Offer, member_answers: bool) -> Verdict {
        self.state.held.member_answers = member_answers;
        self.state.held.latest_time_s = Some(self.latest_time_s());
        self.state.held.retired.clone_from(&self.state.trust.retired);
        acceptance::decide(&self.state.held, offer)
    }

    fn refuse_if_bad(&mut self, update: &ListUpdate, from: &SessionPeer) -> Option<Answer> {
        if update.reset_trust && self.trust_resets {
            return None;
        }
        let offer = self.read(update, from);
        // The search that asks is still finding out whether any member responds.
        let Verdict::Refuse(refusal) = self.decide(&offer, false) else {
            return None;
        };
        let late = self.refuse(from, &refusal);
        Some(Answer::Nack { refusal, late })
    }

    async fn judge(&mut self, update: ListUpdate, from: SessionPeer) -> Answer {
        let offer = self.read(&update, &from);
        let member_answers = self
            .registry
            .member_answers(|cluster, id| self.state.is_member(cluster, id));
        let mut verdict = self.decide(&offer, member_answers);
        let reset = update.reset_trust && self.trust_resets && matches!(verdict, Verdict::Refuse(_));
        if reset && let Some(fresh) = self.decide_without_history(&offer) {
            verdict = fresh;
        }
        let is_unsigned = matches!(&verdict, Verdict::Adopt(held) if held.rank == Rank::Unsigned);
        if is_unsigned && self.adoptions.take(&from, Instant::now()).is_err() {
            verdict = Verdict::Refuse(Refusal::TooOften { from: offer.from });
        }
        verdict_log::accepted(&from, &verdict, self.state.held.list.as_ref());
        match verdict {
            Verdict::Adopt(held) => {
                if reset {
                    self.forget_history(&held, offer.from);
                }
                self.adopt(update, held, &from).await;
                self.state.acknowledged()
            }
            Verdict::Merge(hints) => {
                tracing::info!(from = %from.endpoint, hints = hints.len(), "added addresses of a protocol 1 offer");
                self.state.held.hints = hints;
                self.telemetry.merged();
                self.publish();
                Answer::Ack {
                    version: None,
                    digest: list_codec::digest(&update.list),
                    rank: Rank::Unsigned,
                }
            }
            Verdict::Unchanged => {
                self.telemetry.unchanged();
                match offer.content {
                    Content::Structured { .. } => {
                        if from.id.is_some_and(|id| self.state.is_member(from.cluster, id)) {
                            self.resolve_fallback();
                        }
                        self.state.acknowledged()
                    }
                    _ => Answer::Ack {
                        version: None,
                        digest: list_codec::digest(&update.list),
                        rank: Rank::Unsigned,
                    },
                }
            }
            Verdict::Refuse(refusal) => {
                let late = self.refuse(&from, &refusal);
                Answer::Nack { refusal, late }
            }
        }
    }

    async fn adopt(&mut self, update: ListUpdate, mut held: HeldList, from: &SessionPeer) {
        let list = list_codec::with_services(Arc::unwrap_or_clone(held.list), &update.list);
        held.list = Arc::new(match &self.state.held.list {
            Some(before) => list.after(&before.list),
            None => list,
        });
        let before = self.state.held.list.as_ref().map(|before| before.list.version());
        let recovered = before.filter(|before| before.epoch < held.list.version().epoch);
        let returned = from.id.filter(|id| self.state.trust.retired.contains(id));
        self.adopted = Some((held.list.version(), Instant::now()));
        self.state.adopt(Generation {
            held,
            protocol: from.protocol,
            bytes: update.list,
            adopted_ms: self.disk.now_ms(),
            offered_by: from.id,
        });
        self.telemetry.adopted();
        self.unsaved = None;
        self.save().await;
        self.publish();
        let version = self.state.version_text();
        tracing::info!(from = %from.endpoint, %version, "adopted a controller list");
        if let Some(before) = recovered {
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

    /// Converts an update for [`acceptance::decide`]. A session's encoding is agreed in its hello. Another one is
    /// rejected, so that a structured list cannot evade the rules by posing as protocol 1, or the other way round.
    fn read(&self, update: &ListUpdate, from: &SessionPeer) -> Offer {
        let held = &self.state.held;
        // The ids of another cluster's controllers are meaningless here.
        let id = from
            .id
            .filter(|_| held.cluster.is_none() || from.cluster == held.cluster);
        let offerer = id.map_or(Offerer::Unidentified, Offerer::Controller);
        if update.protocol != from.protocol.get() {
            let (found, agreed) = (update.protocol, from.protocol);
            let detail = format!("the list has encoding {found}, but the session uses protocol {agreed}");
            let (encoded_bytes, content) = (update.list.len(), Content::Undecodable { detail });
            return Offer {
                from: offerer,
                encoded_bytes,
                content,
                signers: BTreeSet::new(),
            };
        }
        // Every session offers the held list. If a majority signed it, its signatures are not verified again.
        let known = held.list.as_ref().is_some_and(|held| {
            held.rank == Rank::Majority && held.digest.same_content(&list_codec::digest(&update.list)) == Some(true)
        });
        let signers = if known {
            BTreeSet::new()
        } else {
            self.verifier.signers(update)
        };
        list_codec::offer(update, offerer, signers)
    }

    /// The latest time known to this router. Its clock may be far behind, but the held list was adopted before now.
    fn latest_time_s(&self) -> u64 {
        let adopted_ms = self.state.current.as_ref().map_or(0, |current| current.adopted_ms);
        let own_s = self.disk.now_ms().max(adopted_ms) / 1_000;
        own_s.max(self.verifier.now_s()).max(LATEST_TIME_S_MIN)
    }

    fn check_members(&mut self) {
        let Some(list) = self.state.held.list.as_ref().map(|held| held.list.clone()) else {
            return;
        };
        let registry = &self.registry;
        let last_resort = self.contacts.is_last_resort(Instant::now(), |only| {
            let others = list.controllers().iter().filter(|controller| controller.id != only);
            others
                .flat_map(|controller| &controller.endpoints)
                .any(|endpoint| registry.is_unreachable(endpoint))
        });
        if last_resort != self.state.last_resort {
            if last_resort {
                tracing::warn!("too few controllers of the held list respond; trying removed controllers as well");
            }
            self.state.last_resort = last_resort;
            self.publish();
        }
    }

    /// Resolves the fallback conditions once the newest list is known to be in use.
    fn resolve_fallback(&self) {
        for kind in [Kind::FellBack, Kind::RunningOnSeeds] {
            self.telemetry.events.resolve(kind, &Subject::Itself);
        }
    }

    /// Reports a refused offer. Returns whether it was only late.
    fn refuse(&self, from: &SessionPeer, refusal: &Refusal) -> bool {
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

    fn publish(&self) {
        let state = &self.state;
        // Publish the complete state first, so that the next keeper knows every list that subscribers have seen.
        self.published.last.send_replace(Some(Arc::new(state.clone())));
        self.published.known.send_replace(Arc::new(state.known()));
        self.published.lists.send_if_modified(|published| {
            let changed = *published != state.held.list;
            published.clone_from(&state.held.list);
            changed
        });
        report_kept_services(&self.telemetry, state);
        self.telemetry.update(|status| {
            status.source = state.source;
            status.held = state.held.list.as_ref().map(HeldStatus::of);
            status.cluster = state.trust.cluster;
            status.floor = state.trust.floor.map(|floor| floor.version);
            status.reserve.clone_from(&state.reserve);
            status.hints = state.held.hints.len();
        });
    }
}

fn report_kept_services(telemetry: &Telemetry, state: &HeldState) {
    let kept = state.held.list.as_ref().map(|held| held.list.kept_services());
    match kept.filter(|kept| !kept.is_empty()) {
        Some(kept) => telemetry.events.raise(Event::ServicesKept { services: kept.names() }),
        None => telemetry.events.resolve(Kind::ServicesKept, &Subject::Itself),
    }
}

fn report_set_aside(telemetry: &Telemetry, file: &QuarantinedFile) {
    telemetry
        .metrics
        .file_rejected(&file.path.file_name().unwrap_or_default().to_string_lossy());
    telemetry.events.raise(Event::FileSetAside {
        path: file.path.display().to_string(),
        kept_as: file
            .kept_as
            .as_ref()
            .map_or_else(|| "nothing (renaming failed)".into(), |path| path.display().to_string()),
        message: chain(&file.why),
    });
}

fn report_start(telemetry: &Telemetry, state: &HeldState, lost: bool) {
    let version = state.version_text();
    match state.source {
        Source::Newest => tracing::info!(%version, "starting from the newest saved list"),
        Source::Previous => telemetry.events.raise(Event::FellBack {
            to: "previous",
            message: format!("the newest saved list is unusable; using version {version}"),
        }),
        Source::Seeds => telemetry.events.raise(Event::RunningOnSeeds {
            first: !lost,
            message: if lost {
                "no saved list is usable; using the configured seeds".into()
            } else {
                "no list was saved yet; using the configured seeds".into()
            },
        }),
    }
}

#[doc(hidden)]
#[deprecated(note = "use `HeldState`")]
pub type Holdings = HeldState;
#[doc(hidden)]
#[deprecated(note = "use `PublishedState`")]
pub type Published = PublishedState;
#[doc(hidden)]
#[deprecated(note = "use `LivenessProbe`")]
pub type Pulse = LivenessProbe;
#[doc(hidden)]
#[deprecated(note = "use `SessionPeer`")]
pub type Speaker = SessionPeer;

#[cfg(test)]
mod tests;
