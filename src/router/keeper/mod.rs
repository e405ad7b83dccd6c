//! The keeper: the only owner of the held list. Offers arrive in a bounded queue and are judged one at a time, so that
//! offers from two controllers cannot interleave.
//!
//! Beside the held list, the keeper has the floor and the reserve. After a panic, the agent starts a new keeper from
//! the disk.
//!
//! ```text
//! offer -> decide -> save -> publish -> answer (Ack or Nack)
//! ```
//!
//! `held_state` is the pure half: what is held and how it changes. This module adds the queue and the channels,
//! `offers` handles each offer, and `saving` writes to the disk.
//!
//! Terms: floor, hold, reserve in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`.

mod handle;
mod held_state;
mod judging;
#[cfg(test)]
pub(crate) mod model;
mod offers;
mod saving;
mod verdict_log;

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

use super::list_store::{Disk, ListStore, QuarantinedFile, SavedState};
use crate::candidates::KnownControllers;
use crate::reporting::status::{HeldStatus, Source};
use crate::reporting::telemetry::{Telemetry, chain};
use crate::session_registry::SessionRegistry;
use pilothouse_domain::acceptance::{HeldList, Refusal};
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::events::{Event, Kind, Subject};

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
    /// The list store, or the write that has it at the moment.
    saving: Saving,
    /// [`SAVE_MAX`], except in tests.
    save_max: Duration,
    disk: Arc<dyn Disk>,
    published: PublishedState,
    telemetry: Telemetry,
    /// Tells which controllers have a session, and which addresses are unreachable.
    registry: Arc<SessionRegistry>,
    random: Arc<dyn Fn() -> u32 + Send + Sync>,
    requests: mpsc::Receiver<Request>,
    /// The save that is still due, because an earlier one has failed or the directory is read-only; `None` if no save
    /// is due.
    unsaved: Option<PendingSave>,
    /// Version and time of the last adoption in this process.
    adopted: Option<(ListVersion, Instant)>,
    verifier: Verifier,
    adoptions: AdoptionLimiter,
    contacts: MemberContacts,
    /// Whether operators may make this router accept a list that it refuses otherwise.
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
        for file in &loaded.set_aside {
            report_set_aside(&telemetry, file);
        }
        let read_only = loaded.read_only.take();
        // A floor or an unusable file shows that this is not the first start. That matters if no list is usable.
        let has_lost_list = loaded.trust.floor.is_some() || !loaded.set_aside.is_empty();
        let state = HeldState::from_loaded(loaded, seeds);
        // An earlier keeper in this process may have adopted a list that it could not save.
        let last = published.last.borrow().clone();
        let (state, lags) = state.resumed(last.as_deref());
        report_start(&telemetry, &state, has_lost_list);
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
        let mut primaries = self.telemetry.verdicts.primaries.subscribe();
        primaries.mark_changed();
        loop {
            let save_again = self.unsaved.as_ref().map(|unsaved| unsaved.next);
            tokio::select! {
                request = self.requests.recv() => match request {
                    Some(request) => self.handle(request).await,
                    None => {
                        self.save_kinds().await;
                        self.repair().await;
                        return;
                    }
                },
                Some(()) = OptionFuture::from(save_again.map(sleep_until)) => self.save().await,
                Ok(()) = primaries.changed() => self.save_kinds().await,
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
            Request::RefuseIfBad { update, from, reply } => {
                let refusal = self.refuse_if_bad(&update, &from);
                let _ = reply.send(refusal);
            }
            Request::Heard(from) => self.note_contact(&from).await,
            Request::Registered(registered) => self.save_registration(registered).await,
            Request::Answer(reply) => {
                // The caller may have given up waiting.
                let _ = reply.send(());
            }
            Request::Repair(reply) => {
                self.repair().await;
                let _ = reply.send(());
            }
            Request::Unreadable { from, detail } => {
                self.refuse(&from, &Refusal::Undecodable { detail });
            }
        }
    }

    /// Handles contact with a controller, which may confirm the newest list.
    async fn note_contact(&mut self, from: &SessionPeer) {
        if let Some(member) = from.id
            && self.state.is_member(from.cluster, member)
        {
            self.contacts.heard(member, Instant::now());
        }
        if self.state.is_confirmed_by(from) {
            self.resolve_fallback();
        }
        let retired_before = self.state.trust.retired.len();
        // If the contact confirms the newest list, this clears the reserve and takes over the retired controllers.
        if !self.state.contact(from) {
            return;
        }
        tracing::info!(endpoint = %from.endpoint, "the newest list is confirmed; forgetting the former controllers");
        // The retired controllers are in the file of the floor, which `save_reserve` does not write.
        if self.state.trust.retired.len() == retired_before {
            self.save_reserve().await;
        } else {
            self.save().await;
        }
        self.publish();
    }

    /// Decides whether removed controllers are tried as well, because too few members of the held list respond.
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

    /// Resolves the conditions which say that the router runs on its previous list or on its seeds.
    fn resolve_fallback(&self) {
        for kind in [Kind::FellBack, Kind::RunningOnSeeds] {
            self.telemetry.events.resolve(kind, &Subject::Itself);
        }
    }

    fn publish(&self) {
        let state = &self.state;
        // Publish the complete state first, so that the next keeper knows every list that subscribers have seen.
        self.published.last.send_replace(Some(Arc::new(state.clone())));
        self.published.known.send_replace(Arc::new(state.known()));
        if let Some(current) = &state.current {
            self.telemetry
                .verdicts
                .follow_list(&current.held, &current.with_primary);
        }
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

/// Raises or resolves the condition for services that the held list lacks although no operator has retired them. The
/// router keeps their last addresses.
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

fn report_start(telemetry: &Telemetry, state: &HeldState, has_lost_list: bool) {
    let version = state.version_text();
    match state.source {
        Source::Newest => tracing::info!(%version, "starting from the newest saved list"),
        Source::Previous => telemetry.events.raise(Event::FellBack {
            to: "previous",
            message: format!("the newest saved list is unusable; using version {version}"),
        }),
        Source::Seeds => telemetry.events.raise(Event::RunningOnSeeds {
            first: !has_lost_list,
            message: if has_lost_list {
                "no saved list is usable; using the configured seeds".into()
            } else {
                "no list was saved yet; using the configured seeds".into()
            },
        }),
    }
}

#[cfg(test)]
mod tests;
