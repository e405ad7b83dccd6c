//! Starts the keeper and the sessions, and restarts them from disk after a panic in one of them.
//!
//! `Agent` calls `start_parts` once, and then runs `supervise` until the router stops.
//!
//! Terms: session in `guide/concepts.md`; keeper in `router/agent/mod.rs`.

use super::{AgentParts, open};
use crate::certificates::credentials::PendingCredentials;
use crate::certificates::renewing::CertificateRenewer;
use crate::config::RouterConfig;
use crate::keeper::{Keeper, LivenessProbe, PublishedState, Verifier};
use crate::list_store::{Home, ListStore, OpenError, SavedAddresses, SavedPrimaries, SavedState};
use crate::reporting::telemetry::Telemetry;
use crate::session_registry::SessionRegistry;
use crate::sessions::{
    Connector, Context, EventReporter, Registrar, description, second_opinions, slot, watch_listed_addresses,
};
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_net::Resolver;
use pilothouse_ops::KeyedLogThrottle;
use pilothouse_ops::events::Event;
use pilothouse_ops::host::side_tasks::{SideTasks, panic_message};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Delay before a restart after a panic, so that a panic that repeats at once does not cause a busy loop.
const RESTART: Backoff = Backoff {
    base: Duration::from_millis(200),
    cap: Duration::from_secs(30),
};

/// State that survives a restart of the agent's parts. Subscribers stay connected to these channels.
pub(super) struct AgentRuntime {
    pub(super) config: RouterConfig,
    pub(super) parts: AgentParts,
    pub(super) connector: Arc<dyn Connector>,
    pub(super) verifier: Verifier,
    /// The channels on which the keeper publishes the list in use and the known controllers.
    pub(super) published: PublishedState,
    pub(super) telemetry: Telemetry,
    pub(super) event_reporter: Arc<EventReporter>,
    /// Probe of the current keeper; `None` during a restart.
    pub(super) probe: watch::Sender<Option<LivenessProbe>>,
    pub(super) stop: CancellationToken,
}

impl AgentRuntime {
    /// Starts the keeper, the sessions and their auxiliary tasks from the content of the data directory. The tasks end
    /// when `stop` is cancelled.
    pub(super) async fn start_parts(&self, (store, loaded): (ListStore, SavedState)) -> JoinSet<()> {
        let AgentParts {
            disk, timing, random, ..
        } = self.parts.clone();
        let connector = Arc::clone(&self.connector);
        let registry = SessionRegistry::new(self.telemetry.clone());
        let registrar = Registrar::new(description(&self.config), loaded.registration, random.clone());
        let (keeper, handle) = Keeper::new(
            (store, loaded),
            self.config.seeds.clone(),
            disk.clone(),
            self.published.clone(),
            self.telemetry.clone(),
            (registry.clone(), self.verifier.clone()),
            random.clone(),
        );
        let keeper = keeper.allowing_trust_resets(self.config.allow_trust_reset);
        self.probe.send_replace(Some(handle.liveness_probe()));
        let mut tasks = JoinSet::new();
        tasks.spawn(keeper.run());
        // The resolver gets the IP addresses that last worked for each host name, and a task saves them when they
        // change.
        let addresses = SavedAddresses {
            dir: self.config.data_dir.clone(),
            disk: disk.clone(),
        };
        addresses.restore(Resolver::system()).await;
        let saving = self
            .stop
            .clone()
            .run_until_cancelled_owned(addresses.follow(Resolver::system().clone()));
        tasks.spawn(async {
            saving.await;
        });
        // This asks the keeper to save the boot id and the sequence number under which this start registers.
        handle.registered(registrar.current()).await;
        let context = Arc::new(Context {
            router: self.config.id.clone(),
            zone: self.config.zone.clone(),
            connector,
            timing,
            random: random.clone(),
            keeper: handle,
            known: self.published.known.subscribe(),
            lists: self.published.lists.subscribe(),
            registry,
            registrar,
            telemetry: self.telemetry.clone(),
            event_reporter: self.event_reporter.clone(),
            log_throttle: KeyedLogThrottle::new(),
            stop: self.stop.clone(),
        });
        // Each `slot` keeps one session open. `watch_listed_addresses` raises a condition if this router depends on
        // addresses that have left its list. `second_opinions` asks other controllers for their lists, in case the
        // sessions miss a newer one.
        for _ in 0..self.config.sessions {
            tasks.spawn(slot(Arc::clone(&context)));
        }
        tasks.spawn(watch_listed_addresses(Arc::clone(&context)));
        tasks.spawn(second_opinions(context, self.config.sessions == 1));
        tasks
    }

    /// Loads the saved primaries, and starts the task that saves new ones.
    pub(super) async fn keep_primaries(&self, tasks: &SideTasks, home: Option<Home>) -> SavedPrimaries {
        let verdicts = &self.telemetry.verdicts;
        let saved = SavedPrimaries::new(
            &self.config.data_dir,
            home,
            self.parts.disk.clone(),
            verdicts.primaries.subscribe(),
        );
        verdicts.restore(saved.read().await);
        let saving = saved.clone();
        tasks.spawn("primaries", move || saving.clone().save_changes());
        saved
    }

    pub(super) fn certificate_renewer(&self, credentials: PendingCredentials) -> CertificateRenewer {
        CertificateRenewer {
            credentials,
            known: self.published.known.subscribe(),
            telemetry: self.telemetry.clone(),
            configured: self.config.renew_certificate,
            renews: false,
            random: self.parts.random.clone(),
        }
    }

    /// Runs until `stop` is cancelled. When a task panics, all parts are stopped and started again from disk.
    pub(super) async fn supervise(self: Arc<Self>, mut tasks: JoinSet<()>) {
        for attempt in 0.. {
            let fault = loop {
                match tasks.join_next().await {
                    None => return,
                    Some(Ok(())) => {}
                    Some(Err(fault)) => break fault,
                }
            };
            self.telemetry.metrics.restarted();
            self.telemetry.events.raise(Event::TaskPanicked {
                task: "agent",
                message: panic_message(fault),
            });
            tasks.shutdown().await;
            // During a restart there is no keeper to probe, however long the disk is unavailable. The last list stays
            // in use.
            self.probe.send_replace(None);
            match self.restart(attempt).await {
                Some(started) => tasks = started,
                None => return,
            }
        }
    }

    /// Restarts the parts, with retries. `attempt` is the number of earlier restarts, which lengthens the first delay.
    /// Returns `None` if the router is stopping.
    pub(super) async fn restart(self: &Arc<Self>, attempt: u32) -> Option<JoinSet<()>> {
        for failed in attempt.. {
            tokio::select! {
                () = self.stop.cancelled() => return None,
                () = tokio::time::sleep(retry::delay(RESTART, failed, (self.parts.random)())) => {}
            }
            // Runs in its own task, so that a panic in it leads to another attempt.
            let runtime = Arc::clone(self);
            let started = tokio::spawn(async move {
                let opened = open(&runtime.config, &runtime.parts).await?;
                Ok::<_, OpenError>(runtime.start_parts(opened).await)
            });
            match started.await {
                Ok(Ok(started)) => return Some(started),
                Ok(Err(error)) => tracing::error!(%error, "cannot reopen the data directory; will retry"),
                Err(fault) => tracing::error!(%fault, "panic during a restart; will retry; report this bug"),
            }
        }
        None
    }
}
