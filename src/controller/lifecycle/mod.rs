//! Starts and runs a controller: it opens the data directory, starts Raft, and joins the services to their ports. The
//! submodules also stop a controller, and recover one after a lost majority.

pub mod newer_backups;
pub(crate) mod ports;
pub mod recovering;
pub(crate) mod relay;
pub mod stopping;
pub(crate) mod wiring;

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use self::ports::Ports;
use self::wiring::{Controller, Foundation};
use crate::config::{Advertise, Bootstrap, ControllerConfig};
use crate::error::ControllerError;
use crate::events::store::Files;
use crate::list_publisher::ListPublisher;
use crate::metrics::Metrics;
use crate::routers::SessionTimeouts;
use crate::transport::dialer::Dialer;
use crate::transport::listeners::Listeners;
use crate::transport::tasks::Tasks;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::Role;
use pilothouse_ops::alerts::{AlertMetrics, AlertSender, AlertSource, POST_TIMEOUT, Reporter};
use pilothouse_ops::change::{self, Change, Changed, Changes};
use pilothouse_ops::events::Events;
use pilothouse_ops::health::service_manager::with_first_problem;
use pilothouse_ops::logging::log_queue;
use pilothouse_ops::{HttpService, Liveness, ServiceStatus};
use pilothouse_raft::{Node, Seams, StartError};
use pilothouse_rpc::list_codec::{self, Codec};
use pilothouse_storage::{Directory, OnFatal};
use pilothouse_tls::Security;
use pilothouse_tls::connections::certificate_monitor::{self, CertificateMetrics};
use pilothouse_tls::connections::webhook_tls;
use pilothouse_tls::enrolment::enrol::EnrolmentAuthority;

/// Parts of a controller that tests and simulations replace.
#[derive(Debug, Clone, Default)]
pub struct ControllerParts {
    /// Replaceable parts of Raft.
    pub raft: Seams,
    /// Called when the disk fails; `None` ends the process.
    pub on_fatal: Option<OnFatal>,
    /// Encodes the lists for routers.
    pub codec: Codec,
    pub session_timeouts: SessionTimeouts,
    /// Replaces the connections to other controllers.
    pub dialer: Option<Arc<dyn pilothouse_raft::Dial>>,
    /// Signs certificates for routers and names the trusted authorities; `None` derives both from the certificates in
    /// use.
    pub enrolling: Option<EnrolmentAuthority>,
    /// Intervals at which the leader compares the members' states, and checks whether an upgrade can be finalized.
    pub soak_intervals: crate::admin::upgrade::watching::SoakIntervals,
    /// How long a problem must last before it is reported.
    pub patience: crate::health::findings::Patience,
}

pub struct RunningController {
    controller: Arc<Controller>,
    liveness: Liveness,
    ports: Ports,
    /// Longest time over which a stopping controller spreads the messages that send its routers to other controllers.
    drain: Duration,
}

impl RunningController {
    /// Opens the data directory, then starts Raft and the services.
    // rustc compiles all that a public `async fn` calls, even into unit tests that never start a controller.
    #[cfg(not(test))]
    pub async fn start(
        config: &ControllerConfig,
        listeners: Listeners,
        parts: ControllerParts,
    ) -> Result<Self, ControllerError> {
        // Operators' requests get threads of their own, so that they do not wait behind the routers' sessions.
        let operators =
            pilothouse_raft::Threads::start("operators", ports::OPERATOR_WORKERS).map_err(StartError::Runtime)?;
        let advertise = listeners.advertise(&config.advertise, config.tls.scheme())?;
        let security = config.tls.open_with_retry().await?;
        let certified = certified(&security, &config.bootstrap)?;
        // Open the data directory, and load `saved`, which is the events from before this start.
        let path = config.data_dir.clone();
        let storage = pilothouse_storage::DirectoryOptions {
            on_fatal: parts.on_fatal.unwrap_or_else(|| OnFatal::exit_after(log_queue::flush)),
            expected_id: configured_id(&config.bootstrap).or(certified),
            ..pilothouse_storage::DirectoryOptions::default()
        };
        let (directory, saved) = pilothouse_ops::blocking(move || {
            Directory::open_with(&path, storage).map(|directory| (directory, Files::of(&path).load()))
        })
        .await?;
        newer_backups::compare_in_time(config, &directory).await?;
        // Start Raft. With `check_list`, it forms no cluster whose list routers would reject.
        let dialer = parts.dialer.unwrap_or_else(|| Arc::new(Dialer(security.clone())));
        let seams = Seams {
            check_list: Arc::new(|list| list_codec::judge(list, None)),
            dialer,
            ..parts.raft
        };
        let mut settings = settings(config, advertise, certified);
        settings.checkpoint_every = parts.soak_intervals.hash_every;
        let node = Node::start(settings, directory, seams).await?;

        // Start the reloading of certificates, the sending of alerts, and then the services with their tasks.
        let mut registry = Registry::default();
        pilothouse_ops::host::process::register(&mut registry);
        let events = Events::new(&mut registry);
        let tasks = Tasks::default();
        let certificates = CertificateMetrics::new(&mut registry);
        let monitoring =
            certificate_monitor::follow(security.clone(), events.clone(), certificates, CancellationToken::new());
        tasks.spawn_until_stop("certificates", monitoring);
        let alerts = send_alerts(config, &node, &events, &tasks, &mut registry);
        let controller = Arc::new(Controller::start(Foundation {
            node: node.clone(),
            events,
            metrics: Metrics::new(&mut registry),
            tasks: tasks.clone(),
            authority: parts.enrolling.unwrap_or_else(|| EnrolmentAuthority::of(&security)),
            security,
            codec: parts.codec,
            config: Arc::new(config.clone()),
            registry,
            alerts,
            saved,
            soak_intervals: parts.soak_intervals,
            patience: parts.patience,
        }));

        // Serve the ports. `surface` is the part of the HTTP port that has the metrics and the liveness probe.
        let liveness = watch_liveness(node, &tasks);
        let surface = HttpService {
            registry: controller.inspector.registry.clone(),
            alive: Some(liveness.check()),
            ..HttpService::default()
        };
        listeners.log();
        let ports = Ports::start(&controller, listeners, surface, parts.session_timeouts, operators);
        tracing::info!(name = %config.name, data_dir = %config.data_dir.display(), "controller started");
        Ok(Self {
            controller,
            liveness,
            ports,
            drain: config.drain,
        })
    }

    /// Starts a task that applies `[services]` and `[checks]` of each reloaded configuration, and replies with the
    /// outcome.
    pub fn follow(&self, mut changes: Changes<ControllerConfig>) {
        let applications = self.controller.context.applications.clone();
        let events = self.events().clone();
        self.controller.tasks.spawn_until_stop("reloads", async move {
            while let Some((change, reply)) = changes.recv().await {
                let config = match change {
                    Change::Reload(config) => Ok(config),
                    Change::Refused(reason) => Err(reason),
                    Change::Upgrade { .. } => Err("a controller is upgraded by a restart".to_owned()),
                };
                let outcome = config.map(|config| {
                    applications.configure(&config);
                    let ineffective = applications.ineffective_checks().into_iter();
                    Changed {
                        warnings: ineffective
                            .map(|(name, reason)| format!("checks.{name}: {reason}"))
                            .collect(),
                        ..Changed::default()
                    }
                });
                change::report(&outcome, &events);
                let _ = reply.send(outcome);
            }
            std::future::pending::<()>().await;
        });
    }

    pub fn node(&self) -> &Node {
        &self.controller.node
    }

    pub fn publisher(&self) -> &Arc<ListPublisher> {
        &self.controller.context.publisher
    }

    /// Whether this controller accepts routers at the moment.
    pub fn serves(&self) -> bool {
        self.controller.context.serving.check().is_ok()
    }

    pub fn is_removed(&self) -> bool {
        self.controller.context.serving.is_removed()
    }

    /// Returns a function that works like [`Self::is_removed`], and stays usable after [`Self::until`] has consumed
    /// this controller.
    pub fn removal_probe(&self) -> impl Fn() -> bool + use<> {
        let serving = self.controller.context.serving.clone();
        move || serving.is_removed()
    }

    pub fn events(&self) -> &Events {
        &self.controller.events
    }

    /// Liveness and status line for the service manager.
    pub fn service_status(&self) -> ServiceStatus {
        let serving = self.controller.context.serving.clone();
        let publisher = self.controller.context.publisher.clone();
        let events = self.events().clone();
        let status =
            Arc::new(move || with_first_problem(crate::health::status_line::line(&serving, &publisher), &events));
        ServiceStatus {
            alive: self.liveness.check(),
            status,
        }
    }

    /// Runs until `stop`, then shuts down in order. Returns early when it cannot continue.
    ///
    /// # Errors
    /// [`ControllerError`] when Raft failed or a task panicked; the process must end then.
    pub async fn until(self, stop: CancellationToken) -> Result<(), ControllerError> {
        tokio::select! {
            () = stop.cancelled() => {}
            fatal = self.controller.node.fatal() => return Err(fatal.into()),
            task = self.controller.tasks.panicked() => return Err(ControllerError::Panicked { task }),
        }
        let tasks = self.controller.tasks.clone();
        tokio::select! {
            () = self.stop() => Ok(()),
            task = tasks.panicked() => Err(ControllerError::Panicked { task }),
        }
    }
}

impl Drop for RunningController {
    /// A controller that is dropped without a stop ends at once, and does not tell its routers to move.
    fn drop(&mut self) {
        self.controller.tasks.stop();
        self.controller.node.abort();
    }
}

/// Asks Raft and the log again and again whether they respond.
fn watch_liveness(node: Node, tasks: &Tasks) -> Liveness {
    let liveness = Liveness::new("Raft or the log");
    let asking = liveness.clone().poll(move || {
        let node = node.clone();
        async move { node.responds().await }
    });
    tasks.spawn_until_stop("liveness", asking);
    liveness
}

/// Starts a task for each Alertmanager, which sends it this controller's alerts. Returns a handle for each task,
/// through which the alerts of routers are added.
fn send_alerts(
    config: &ControllerConfig,
    node: &Node,
    events: &Events,
    tasks: &Tasks,
    registry: &mut Registry,
) -> Vec<AlertSource> {
    let cluster = {
        let node = node.clone();
        Arc::new(move || node.me().cluster.map(|(cluster, _)| cluster.to_string()))
    };
    let reporter = Reporter {
        instance: format!("controller {}", config.name),
        cluster,
    };
    let metrics = AlertMetrics::new(registry);
    let random = {
        let node = node.clone();
        Arc::new(move || node.random())
    };
    let mut sources = Vec::new();
    for alerts in &config.alerts {
        let (source, remote) = pilothouse_ops::alerts::remote_alerts(metrics.clone(), alerts.severity);
        let sender = AlertSender {
            config: alerts.clone(),
            reporter: reporter.clone(),
            events: events.clone(),
            remote: Some(remote),
            dial: webhook_tls::alert_dialer(alerts),
            metrics: metrics.clone(),
            random: random.clone(),
            within: POST_TIMEOUT,
        };
        tasks.spawn_until_stop("alerts", sender.run());
        sources.push(source);
    }
    sources
}

const fn configured_id(bootstrap: &Bootstrap) -> Option<ControllerId> {
    match bootstrap {
        Bootstrap::Found { id, .. } => Some(*id),
        Bootstrap::Join => None,
    }
}

/// The id in this controller's certificate, if it has one. Fails if the configuration names another id.
fn certified(security: &Security, bootstrap: &Bootstrap) -> Result<Option<ControllerId>, ControllerError> {
    let Some(store) = security.store() else { return Ok(None) };
    let certificate = store.current().leaf().principal.role.clone();
    let certified = if let Role::Controller(id) = certificate {
        Some(id)
    } else {
        None
    };
    match configured_id(bootstrap) {
        Some(id) if certified != Some(id) => Err(ControllerError::OtherCertificate { certificate, id }),
        _ => Ok(certified),
    }
}

fn settings(
    config: &ControllerConfig,
    advertise: Advertise,
    certified: Option<ControllerId>,
) -> pilothouse_raft::NodeSettings {
    let (id, bootstrap): (Option<ControllerId>, _) = match &config.bootstrap {
        Bootstrap::Join => (certified, pilothouse_raft::Bootstrap::Join),
        Bootstrap::Found { id, members } => (Some(*id), pilothouse_raft::Bootstrap::InitialMembers(members.clone())),
    };
    pilothouse_raft::NodeSettings {
        peer: advertise.peer,
        router: advertise.router,
        admin: advertise.admin,
        heartbeat_ms: config.raft.heartbeat_ms,
        election_min_ms: config.raft.election_min_ms,
        election_max_ms: config.raft.election_max_ms,
        snapshot_every_entries: config.raft.snapshot_every_entries,
        ..pilothouse_raft::NodeSettings::new(config.name.clone(), id, bootstrap)
    }
}
