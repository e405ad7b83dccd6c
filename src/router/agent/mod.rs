//! The router agent. It starts and connects the parts of a router:
//!
//! - The *keeper* owns the list in use. It judges the lists that controllers offer, saves them and publishes them.
//! - The sessions bring lists and verdicts from the controllers.
//! - The outputs pass the list on.
//! - The side tasks restart one by one after a panic.
//!
//! After a panic in the keeper or a session, the agent restarts both from disk.
//!
//! It keeps running while no controller responds. Subscribers keep the last list during a restart.
//!
//! Terms: output, session, verdict in `guide/concepts.md`; side task in `ops/host/side_tasks.rs`.

#[cfg(feature = "alerts")]
mod alerts;
mod runtime;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::runtime::AgentRuntime;
use super::config::{Output, RouterConfig};
use super::keeper::{LivenessProbe, PublishedState, Verifier};
use super::list_store::{Disk, Home, HostDisk, ListStore, OpenError, SavedPrimaries, SavedState};
use super::outputs::{Applying, Forwarders, ListView};
use super::sessions::{Connector, EventReporter, Timing};
use crate::certificates::credentials::{Loader, PendingCredentials};
use crate::outputs;
use crate::reporting::metrics::Metrics;
use crate::reporting::status::AgentStatus;
use crate::reporting::telemetry::Telemetry;
use crate::reporting::{outage_alarm, status_line};
use pilothouse_balancer_forwarder::parked::Parked;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::ids::Zone;
use pilothouse_ops::events::Events;
use pilothouse_ops::health::service_manager::with_first_problem;
use pilothouse_ops::host::side_tasks::SideTasks;
use pilothouse_ops::{Liveness, ServiceStatus};
use pilothouse_tls::connections::certificate_monitor::{self, CertificateMetrics};

/// Longest time that [`Agent::stop`] waits for sessions, keeper and a save in progress.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Returns random numbers, uniformly distributed over all of `u32`.
type Random = Arc<dyn Fn() -> u32 + Send + Sync>;

/// Why an agent did not start, or ended.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Another process uses the data directory. No other defect of the directory prevents a start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The task that restarts the agent's parts is gone.
    #[error("the router agent ended unexpectedly: this is a bug; start it again and report it")]
    Ended,
}

/// Dependencies of an [`Agent`] that tests and simulations replace. Use [`AgentParts::default`] otherwise.
#[derive(Clone)]
pub struct AgentParts {
    /// File operations in the data directory.
    pub disk: Arc<dyn Disk>,
    /// Connects to controllers. `None`: over TCP, with the configured TLS settings.
    pub connector: Option<Arc<dyn Connector>>,
    /// Verifies the signatures of lists. `None`: against the configured certificate authorities for controllers.
    pub verifier: Option<Verifier>,
    /// Timeouts and intervals of the sessions.
    pub timing: Timing,
    /// Source of randomness, for jitter and for the order in which controllers are tried. Must be uniform over `u32`.
    pub random: Random,
}

impl Default for AgentParts {
    fn default() -> Self {
        Self {
            disk: Arc::new(HostDisk),
            connector: None,
            verifier: None,
            timing: Timing::DEFAULT,
            random: Arc::new(rand::random),
        }
    }
}

impl fmt::Debug for AgentParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AgentParts")
            .field("timing", &self.timing)
            .finish_non_exhaustive()
    }
}

/// A running router agent. Start it with [`Agent::start`], follow [`Agent::lists`], and end it with [`Agent::stop`].
/// Dropping it also ends it, but without waiting for a save in progress.
#[derive(Debug)]
pub struct Agent {
    lists: watch::Receiver<Option<HeldList>>,
    pub(super) zone: Option<Zone>,
    pub(super) verdicts: Arc<pilothouse_balancer_forwarder::verdicts::Verdicts>,
    pub(super) saved_primaries: SavedPrimaries,
    status: watch::Receiver<AgentStatus>,
    liveness: Liveness,
    /// A handle to the current keeper; `None` during a restart.
    #[cfg(feature = "http")]
    pub(super) keeper: watch::Receiver<Option<LivenessProbe>>,
    registry: Arc<Registry>,
    pub(super) side_tasks: SideTasks,
    pub(super) forwarders: Forwarders,
    /// The lock that the outputs, except forwarders, hold while they apply a list. A reload or an upgrade waits for it.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only a daemon hands over"))]
    pub(super) applying: Applying,
    /// The task that restarts the keeper and the sessions; `None` once it has been awaited, or taken for a stop.
    task: Option<JoinHandle<()>>,
    _stop: DropGuard,
}

impl Agent {
    /// Locks the data directory, loads the best saved list and starts to connect to controllers. Returns before any
    /// controller has responded.
    ///
    /// An unwritable directory or an unusable certificate does not prevent the start: the agent raises a condition in
    /// [`Agent::events`] and retries.
    ///
    /// # Errors
    /// [`AgentError::Open`] if another process uses the directory.
    pub async fn start(config: RouterConfig, parts: AgentParts) -> Result<Self, AgentError> {
        let mut agent = Self::start_without_forwarders(config, parts, None).await?;
        // There are no sockets to take over from an earlier agent.
        agent.forwarders.start(Parked::default());
        Ok(agent)
    }

    /// Works like `start`, but leaves it to the caller to start the forwarders. After a reload or an upgrade, they take
    /// over the sockets of the earlier forwarders. A daemon's `home` remembers which services have a primary.
    pub(super) async fn start_without_forwarders(
        config: RouterConfig,
        parts: AgentParts,
        home: Option<Home>,
    ) -> Result<Self, AgentError> {
        let opened = open(&config, &parts).await?;
        let mut registry = Registry::default();
        pilothouse_ops::host::process::register(&mut registry);
        let events = Events::new(&mut registry);
        let metrics = Metrics::new(&mut registry);
        let mut status = AgentStatus::blank(config.id.clone());
        status.sessions_wanted = config.sessions;
        let telemetry = Telemetry::new(events.clone(), metrics, status);
        // A router with outputs reports on them in its heartbeats. That report starts out empty.
        if config.output != Output::default() {
            telemetry.applied(Default::default());
        }
        // Heartbeats also report the serial number of the router's set of CA certificates. It is 0 until the renewal
        // task has read it, and absent if this router does not renew its certificate.
        telemetry.upkeep.lock().anchors = (config.renew_certificate == Some(true)).then_some(0);
        let published = PublishedState::default();
        let lists = published.lists.subscribe();
        let status = telemetry.status();
        let stop = CancellationToken::new();
        let side_tasks = SideTasks {
            events: events.clone(),
            restarts: telemetry.metrics.task_restarts(),
            random: parts.random.clone(),
            stop: stop.clone(),
        };
        // The certificate is loaded in the background. The default connector waits for it.
        let credentials = load_credentials(&side_tasks, &config, &events, &mut registry);
        watch_for_outage(&side_tasks, &status, &published, config.no_controller_after);
        #[cfg(feature = "alerts")]
        alerts::send(&config, status.clone(), &side_tasks, &mut registry);
        let verifier = parts.verifier.clone().unwrap_or_else(|| credentials.verifier());
        let connector = parts.connector.clone().unwrap_or_else(|| Arc::new(credentials.clone()));
        let event_reporter = Arc::new(EventReporter::new(events, format!("router {}", config.id)));
        let probe = watch::Sender::default();
        let liveness = watch_liveness(&side_tasks, probe.subscribe());
        let runtime = Arc::new(AgentRuntime {
            config,
            parts,
            connector,
            verifier,
            published,
            telemetry,
            event_reporter,
            probe,
            stop,
        });
        let saved_primaries = runtime.keep_primaries(&side_tasks, home).await;
        // Wait for the first start, so that the saved list is published when this function returns.
        let tasks = runtime.start_parts(opened).await;
        let (forwarders, applying) = outputs::start(&runtime.config, &side_tasks, &runtime.telemetry, &mut registry);
        let renewer = runtime.certificate_renewer(credentials);
        side_tasks.spawn("renewal", move || renewer.clone().run());
        Ok(Self {
            lists,
            zone: runtime.config.zone.clone(),
            verdicts: runtime.telemetry.verdicts.clone(),
            saved_primaries,
            status,
            liveness,
            #[cfg(feature = "http")]
            keeper: runtime.probe.subscribe(),
            registry: Arc::new(registry),
            _stop: side_tasks.stop.clone().drop_guard(),
            side_tasks,
            forwarders,
            applying,
            task: Some(tokio::spawn(runtime.supervise(tasks))),
        })
    }

    /// Subscribes to the list in use. The value is `None` only until the router has held its first list.
    ///
    /// A borrowed value blocks the agent. Clone it in a statement of its own, and keep no borrow across a call, another
    /// borrow or an `await`.
    pub fn lists(&self) -> watch::Receiver<Option<HeldList>> {
        self.lists.clone()
    }

    /// The list in use with its services, their primaries and their verdicts; `None` before the first list.
    /// [`Self::lists`] and [`Self::verdict_changes`] signal when it changes.
    pub fn view(&self) -> Option<ListView> {
        ListView::with_verdicts(&self.verdicts.routing.borrow(), self.zone.as_ref())
    }

    /// Signals that the verdicts or the primaries in [`Self::view`] may have changed.
    pub fn verdict_changes(&self) -> watch::Receiver<()> {
        self.verdicts.changes.subscribe()
    }

    /// Subscribes to the status: list, sessions, counters and failures. Borrow it as briefly as [`Self::lists`].
    pub fn status(&self) -> watch::Receiver<AgentStatus> {
        self.status.clone()
    }

    /// Events and active conditions that an operator may have to act on.
    pub fn events(&self) -> &Events {
        &self.side_tasks.events
    }

    /// The metrics, in the format of Prometheus.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Liveness and a status line for a service manager.
    pub fn service_status(&self) -> ServiceStatus {
        let status = self.status();
        let events = self.events().clone();
        ServiceStatus {
            alive: self.liveness.check(),
            status: Arc::new(move || {
                let line = status_line::line(&status.borrow());
                with_first_problem(line, &events)
            }),
        }
    }

    /// Returns when the agent has ended: after a stop, or after a failure that it cannot recover from.
    pub async fn ended(&mut self) {
        if let Some(task) = &mut self.task {
            let _ = task.await;
            self.task = None;
        }
    }

    /// Closes the sessions, waits for a save in progress and unlocks the data directory. Forwarders stop accepting, and
    /// give requests in flight up to 4 seconds. Takes at most 5 seconds.
    pub async fn stop(mut self) {
        let task = self.task.take();
        tokio::join!(self.stop_parts(task), self.forwarders.stop());
    }

    /// Stops the agent, and returns its forwarders. They go on with the list and the verdicts that they have.
    #[cfg(feature = "http")]
    pub(super) async fn stop_except_forwarders(mut self) -> Forwarders {
        self.verdicts.freeze();
        let task = self.task.take();
        self.stop_parts(task).await;
        let Self { forwarders, .. } = self;
        forwarders
    }

    async fn stop_parts(&self, task: Option<JoinHandle<()>>) {
        let deadline = tokio::time::Instant::now() + STOP_MAX;
        // This comes first, because the keeper unlocks the data directory when it ends.
        if let Ok(Err(error)) = tokio::time::timeout_at(deadline, self.saved_primaries.save()).await {
            tracing::warn!(%error, "cannot save the primaries; the next start has older ones");
        }
        self.side_tasks.stop.cancel();
        if let Some(task) = task
            && tokio::time::timeout_at(deadline, task).await.is_err()
        {
            tracing::warn!("the router did not stop in time; acknowledged lists are saved unless reported otherwise");
        }
    }
}

/// Raises a condition once the router has had no session for this long.
fn watch_for_outage(
    tasks: &SideTasks,
    status: &watch::Receiver<AgentStatus>,
    published: &PublishedState,
    after: Duration,
) {
    let status = status.clone();
    let known = published.known.subscribe();
    let events = tasks.events.clone();
    tasks.spawn("reach", move || {
        outage_alarm::report_outages(status.clone(), known.clone(), events.clone(), after)
    });
}

/// Asks the keeper again and again whether it responds.
fn watch_liveness(tasks: &SideTasks, probes: watch::Receiver<Option<LivenessProbe>>) -> Liveness {
    let liveness = Liveness::new("the keeper of the list");
    let polled = liveness.clone();
    tasks.spawn("liveness", move || polled.clone().poll(keeper_responds(probes.clone())));
    liveness
}

/// Asks the current keeper whether it responds. During a restart there is no keeper, which counts as a response.
fn keeper_responds(probe: watch::Receiver<Option<LivenessProbe>>) -> impl Fn() -> BoxFuture<'static, bool> {
    move || {
        let probe = probe.borrow().clone();
        Box::pin(async move {
            match probe {
                Some(probe) => probe.responds().await,
                None => true,
            }
        })
    }
}

/// Loads the certificate as soon as it is usable, and monitors its expiry from then on.
fn load_credentials(
    tasks: &SideTasks,
    config: &RouterConfig,
    events: &Events,
    registry: &mut Registry,
) -> PendingCredentials {
    let (loader, credentials) = Loader::new(
        config.tls.clone(),
        config.id.clone(),
        events.clone(),
        Arc::clone(&tasks.random),
    );
    tasks.spawn("credentials", move || Arc::clone(&loader).run());
    let pending = credentials.clone();
    let events = events.clone();
    let metrics = CertificateMetrics::new(registry);
    let stop = tasks.stop.clone();
    tasks.spawn("certificate", move || {
        let mut pending = pending.clone();
        let events = events.clone();
        let metrics = metrics.clone();
        let stop = stop.clone();
        async move { certificate_monitor::follow(pending.get().await.security, events, metrics, stop).await }
    });
    credentials
}

/// Opens the data directory. A router that belongs to no cluster yet takes the configured one.
async fn open(config: &RouterConfig, parts: &AgentParts) -> Result<(ListStore, SavedState), OpenError> {
    let path = config.data_dir.clone();
    let disk = Arc::clone(&parts.disk);
    let opened = tokio::task::spawn_blocking(move || ListStore::open_or_read(&path, disk)).await;
    let (store, mut saved) = opened.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))?;
    if let Some(configured) = config.cluster {
        let cluster = *saved.trust.cluster.get_or_insert(configured);
        if cluster != configured {
            tracing::warn!(
                %cluster,
                %configured,
                "this router belongs to another cluster than configured: correct `cluster`, or move it with `pilothouse \
                 router trust`"
            );
        }
    }
    Ok((store, saved))
}
