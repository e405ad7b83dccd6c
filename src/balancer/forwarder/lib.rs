//! The routers' side of the load balancer: a TCP forwarder to the servers of one service. `balancer/rules` has its
//! decisions. It knows nothing of the router's sessions or disk.
//!
//! One task follows the list and accepts connections, and another one watches them. Each connection has a task that
//! passes its bytes.
//!
//! After a reload or an upgrade, a new forwarder takes over the sockets.
//!
//! | module | content |
//! |---|---|
//! | [`config`], [`reports`] | what it gets from its router, and what it tells the router |
//! | [`verdicts`], [`client_dials`] | the verdicts and primaries from all sessions; clients that wait for the first verdict |
//! | `forwarders` | start, handover and stop of all forwarders |
//! | `preflight`, `parked` | whether a successor can work, and what it gets |
//! | `port` | when the forwarder listens |
//! | `targets`, `target`, `affinity` | the addresses, their order, and attempts to connect |
//! | `dialing` | the search for one client's server |
//! | `relay` | the bytes of one connection |
//! | `connections` | all that ends a connection early |
//! | `strays` | connections that the primary's name has led to another server |
//! | `trace` | tells a lost host from a lost link |
//! | `dead_host` | leaves a host that answers nothing after about a second |
//! | `sockets` | options and probes |
//! | `threads` | the threads that accept clients and pass bytes |
//! | `refusals`, `resets`, `metrics`, `client_address` | what the operator sees |
//!
//! Terms: verdict in `guide/concepts.md`; target in `balancer/forwarder/target.rs`; probe in
//! `balancer/rules/forwarding.rs`; successor in `router/handover/running.rs`.

mod affinity;
mod client_address;
pub mod client_dials;
pub mod config;
mod connections;
mod dead_host;
mod dialing;
mod forwarders;
pub mod metrics;
pub mod parked;
mod port;
mod preflight;
mod refusals;
mod relay;
pub mod reports;
mod resets;
mod sockets;
mod strays;
mod target;
mod targets;
mod threads;
mod trace;
pub mod verdicts;

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Instrument as _;

use self::client_address::ClientAddress;
use self::config::Forward;
use self::connections::{Connections, Permit};
use self::dialing::Dialed;
pub use self::forwarders::Forwarders;
pub use self::metrics::ForwardMetrics;
use self::port::Port;
use self::refusals::{ClientRefusal, Refusals};
use self::relay::Relay;
use self::reports::ForwarderReports;
use self::target::Target;
use self::targets::Targets;
use crate::verdicts::Verdicts;
use pilothouse_balancer_rules::silence::{Keepalive, Path};
use pilothouse_balancer_rules::steering::{Mode, ResetReason, SUCCESSOR_TIMEOUT};
use pilothouse_domain::controller_list::{Catalog, ControllerList};
use pilothouse_domain::ids::{RouterId, Zone};
use pilothouse_domain::retry;
use pilothouse_ops::host::descriptors;
use pilothouse_ops::host::side_tasks::SideTasks;

/// Shortest time between two checks of the addresses. Up to a quarter is added, so that routers do not probe together.
const CHECK_INTERVAL: Duration = Duration::from_millis(900);
/// Longest wait for a pause in a connection that has to end because of the list.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a pause in a connection that has to end because of a verdict.
const FAILING_PAUSE_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause after a failed accept, for example without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the forwarders of one agent have in common.
struct Shared {
    router: RouterId,
    zone: Option<Zone>,
    /// The connections that the limit of open files allows.
    limit: Arc<Semaphore>,
    metrics: ForwardMetrics,
    verdicts: Arc<Verdicts>,
    tasks: SideTasks,
}

struct Forwarder {
    config: Forward,
    /// The thread of the accepting task.
    thread: Handle,
    /// The accepting task holds this lock.
    port: tokio::sync::Mutex<Port>,
    targets: Mutex<Targets>,
    connections: Arc<Connections>,
    /// The permits for this forwarder's `connections_max`.
    own_limit: Arc<Semaphore>,
    /// The permits that all forwarders share, by the limit of open files.
    shared_limit: Arc<Semaphore>,
    /// The clients that have no server yet. Once `gives_up` is cancelled, they move to `unserved`, for a successor.
    connecting: TaskTracker,
    gives_up: CancellationToken,
    unserved: Mutex<Vec<TcpStream>>,
    refusals: Refusals,
    verdicts: Arc<Verdicts>,
    /// Until when new clients wait for a primary; `None` while there is one, or none is needed.
    vacancy: watch::Sender<Option<Instant>>,
    /// Whether the service is balanced or has a primary, and which. Clients that are still connecting to a primary
    /// start again when it changes.
    mode: watch::Sender<Mode>,
    /// Whether verdicts have told where the clients belong. Until then, `mode` is the saved one, which may be outdated.
    has_had_verdict: watch::Sender<bool>,
    tasks: SideTasks,
}

impl Forwarder {
    fn new(config: &Forward, shared: &Shared) -> Arc<Self> {
        let metrics = shared.metrics.of(config);
        let tasks = &shared.tasks;
        let targets = Targets::new(
            config,
            &shared.router,
            shared.zone.clone(),
            metrics.clone(),
            (tasks.random)() as usize,
        );
        let thread = threads::next();
        let forwarder = Arc::new(Self {
            config: config.clone(),
            port: Port::new(config.listen, Keepalive::within(config.lost_after), thread.clone()).into(),
            thread,
            targets: Mutex::new(targets),
            connections: Arc::default(),
            own_limit: Arc::new(Semaphore::new(config.connections_max)),
            shared_limit: shared.limit.clone(),
            connecting: TaskTracker::new(),
            gives_up: CancellationToken::new(),
            unserved: Mutex::default(),
            refusals: Refusals::new(config.listen, metrics, tasks.events.clone()),
            verdicts: shared.verdicts.clone(),
            mode: watch::Sender::default(),
            has_had_verdict: watch::Sender::default(),
            vacancy: watch::Sender::default(),
            tasks: SideTasks {
                stop: tasks.stop.child_token(),
                ..tasks.clone()
            },
        });
        // The shared token is cancelled when `Forwarders` is dropped. This task then resets the remaining connections,
        // even if the caller's runtime has ended.
        let ending = forwarder.clone();
        let dropped = tasks.stop.clone();
        forwarder.thread.spawn(async move {
            dropped.cancelled().await;
            ending.end().await;
        });
        forwarder
    }

    /// Starts the forwarder's tasks, and returns the outcome of the first attempt to listen. After a failure, the task
    /// tries again and reports it.
    fn start(self: &Arc<Self>, reporter: &Arc<dyn ForwarderReports>) -> Result<(), String> {
        let saved = self.steer();
        let listening = self.port.try_lock().map_or(Ok(()), |mut port| self.listen(&mut port));
        let running = self.clone();
        let watching = self.clone();
        let reporter = reporter.clone();
        self.tasks.spawn("forwarder", move || watching.clone().watch());
        let _thread = self.thread.enter();
        self.tasks
            .spawn("forwarder", move || running.clone().run(reporter.clone()));
        listening.and(saved.map_or(Ok(()), |list| self.check_service_is_listed(&list)))
    }

    /// Follows the list and accepts clients. The task outlasts the keeper, until a successor takes over.
    async fn run(self: Arc<Self>, reporter: Arc<dyn ForwarderReports>) {
        let mut port = self.port.lock().await;
        let mut list = None;
        let mut reported = None;
        let mut routing = self.verdicts.routing.subscribe();
        let mut pause = Box::pin(self.pause());
        let mut is_starting = true;
        // This makes the first turn of the loop apply the list that is already held.
        routing.mark_changed();
        while !self.tasks.stop.is_cancelled() {
            tokio::select! {
                // In this order, a connection finds the addresses of the newest list.
                biased;
                _ = routing.changed() => {}
                // The reporter holds a condition back while the router starts, and raises it here.
                () = reporter.publish_after_start(), if is_starting => is_starting = false,
                () = &mut pause => {
                    self.check();
                    pause.set(self.pause());
                }
                // This accepts clients until another branch is ready.
                () = self.accept(port.listener()) => {}
            }
            // After each event, the forwarder follows the routing, opens or gives up its port, and reports its state.
            let newest = self.steer();
            if newest != list {
                list = newest;
                reported = None;
            }
            let outcome = self.listen(&mut port).and(
                list.as_deref()
                    .map_or(Ok(()), |list| self.check_service_is_listed(list)),
            );
            reporter.report_addresses(self.targets.lock().status());
            if reported.as_ref() != Some(&outcome) {
                match (&outcome, list.clone()) {
                    (Ok(()), Some(list)) => reporter.report_applied(list),
                    (Ok(()), None) => {}
                    (Err(error), list) => reporter.report_failure(error.clone(), list),
                }
                reported = Some(outcome);
            }
        }
    }

    /// Follows the list and the verdicts, and ends the connections that they have no use for. Returns that list.
    fn steer(self: &Arc<Self>) -> Option<Arc<ControllerList>> {
        let routing = self.verdicts.routing.borrow().clone();
        let added = self.targets.lock().follow(&self.config.service, &routing);
        // Whether the forwarder may listen can depend on where a name leads, so new names are resolved at once.
        for target in added {
            tokio::spawn(async move { target.resolve().await.inspect_err(|error| target.failed(error)) });
        }
        let is_vacant = self.targets.lock().awaits_successor();
        self.vacancy.send_if_modified(|until| {
            let before = *until;
            *until = if is_vacant {
                before.or_else(|| Some(Instant::now() + SUCCESSOR_TIMEOUT))
            } else {
                None
            };
            *until != before
        });
        let mode = self.targets.lock().mode.clone();
        self.mode
            .send_if_modified(|before| std::mem::replace(before, mode) != *before);
        let has_had_verdict = self.targets.lock().has_had_verdict;
        self.has_had_verdict.send_replace(has_had_verdict);
        // Among other things, this forgets the former addresses that have no connections left.
        self.targets.lock().settle();
        let ending = self.targets.lock().ending();
        for (target, reason) in ending {
            match reason {
                // These connections end at once, because a write must not reach a server that is not the primary.
                ResetReason::NotPrimary => self.connections.reset(&target, reason),
                ResetReason::Drained | ResetReason::Removed => {
                    self.connections
                        .close(&target, reason, PAUSE_TIMEOUT, &*self.tasks.random)
                }
                _ => {
                    tokio::spawn(self.clone().leave_failing(target, reason));
                }
            }
        }
        routing.selection.map(|selection| selection.held.list)
    }

    /// Whether this router reaches a server that passes its check. A failing verdict ends connections only if their
    /// clients have another address to go to (promise P14 of the manual).
    async fn reaches_passing(&self) -> bool {
        let passing = self.targets.lock().passing();
        trace::any(passing.into_iter().map(Target::probe)).await
    }

    async fn leave_failing(self: Arc<Self>, failing: Arc<Target>, reason: ResetReason) {
        if self.reaches_passing().await {
            self.connections
                .close(&failing, reason, FAILING_PAUSE_TIMEOUT, &*self.tasks.random);
        }
    }

    async fn pause(&self) {
        sleep(CHECK_INTERVAL + retry::spread(CHECK_INTERVAL / 4, (self.tasks.random)())).await;
    }

    /// Listens, unless a server on this host needs the port. Names that lead to the forwarder itself do not count, as
    /// long as the service has another address.
    fn listen(&self, port: &mut Port) -> Result<(), String> {
        let mut listed = self.targets.lock().listed();
        if !listed.iter().all(|target| target.is_alias()) {
            listed.retain(|target| !target.is_alias());
        }
        port.update(&listed.iter().flat_map(|target| target.known()).collect::<Vec<_>>())?;
        if port.take_is_new() {
            tracing::info!(address = %self.config.listen, service = %self.config.service, "listening for clients");
        }
        Ok(())
    }

    /// Fails with a message for the operator if the list lacks the service.
    fn check_service_is_listed(&self, list: &ControllerList) -> Result<(), String> {
        if !self.targets.lock().listed().is_empty() {
            Ok(())
        } else if list.services().retired().contains(&self.config.service) {
            Err("the service is retired: remove this output, or bring the service back: with `cluster services set` after \
                 a `remove`, or else with `unretire`".to_owned())
        } else {
            Err(format!(
                "the list has no such service; its services: {}; correct the name, or run `pilothouse cluster services set`",
                Catalog::of(list).names()
            ))
        }
    }

    /// Probes the addresses that need it, and logs what has happened since the last check.
    fn check(&self) {
        for target in self.targets.lock().listed() {
            // This takes in what the connections have noticed since the last check, and returns whether a probe is due.
            if target.check() {
                tokio::spawn(target.probe());
            }
        }
        self.targets.lock().log_resets();
        self.refusals.check();
    }

    /// Looks for connections that have the wrong server, or whose bytes the server ignores. For a server that has
    /// ignored bytes for a while, it starts a trace.
    async fn watch(self: Arc<Self>) {
        let mut traces = JoinSet::new();
        // The servers whose trace is running.
        let mut traced = BTreeSet::new();
        loop {
            self.pause().await;
            strays::reset(&self.targets, &self.connections);
            while let Some(Ok((server, path))) = traces.try_join_next() {
                traced.remove(&server);
                self.connections.apply_trace(server, path);
                if path == Path::HostLost {
                    let listed = self.targets.lock().listed();
                    let lost = listed.iter().filter(|target| target.known() == [server]);
                    lost.for_each(|target| target.failed(&"its host answers nothing"));
                }
            }
            // This also resets the connections that have been ignored for too long.
            let ignoring = self
                .connections
                .reset_lost_and_find_stalled(self.config.lost_after)
                .await;
            for (server, (target, round_trip)) in ignoring.overdue {
                tokio::spawn(self.clone().leave_dead_host(target, server, round_trip));
            }
            for server in ignoring.stalled {
                if traced.insert(server) {
                    let listed = self.targets.lock().listed();
                    traces.spawn(async move { (server, trace::trace(server, listed).await) });
                }
            }
        }
    }

    /// Accepts clients for as long as it is polled. A client that is refused is reset, so that it does not take the
    /// refusal for an empty response.
    async fn accept(self: &Arc<Self>, listener: Option<&AsyncFd<OwnedFd>>) {
        let Some(listener) = listener else {
            return std::future::pending().await;
        };
        loop {
            match sockets::accept(listener).await {
                Ok((client, from)) => self.admit(client, from),
                Err(error) => {
                    if descriptors::is_exhausted(&error) {
                        self.refusals.add(ClientRefusal::Descriptors);
                    }
                    tracing::debug!(listen = %self.config.listen, %error, "cannot accept a connection; retrying");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn permit(&self) -> Option<Permit> {
        let own = self.own_limit.clone().try_acquire_owned().ok()?;
        let shared = self.shared_limit.clone().try_acquire_owned().ok()?;
        Some([own, shared])
    }

    /// Starts a client's task, or refuses the client at the connection limit. To make room, it may reset a half-closed
    /// connection.
    fn admit(self: &Arc<Self>, client: OwnedFd, from: ClientAddress) {
        let mut permit = self.permit();
        if permit.is_none() && self.connections.evict() {
            permit = self.permit();
        }
        match permit {
            Some(permit) => {
                threads::next().spawn(self.clone().serve(client, from, permit, self.connecting.token()));
            }
            None => self.refuse(from, ClientRefusal::Limit),
        }
    }

    fn refuse(&self, from: ClientAddress, refusal: ClientRefusal) {
        let _span = from.span().entered();
        tracing::debug!(service = %self.config.service, reason = refusal.reason(), "refused the client");
        self.refusals.add(refusal);
    }

    /// Connects a client to a server, and passes their bytes until the connection ends.
    async fn serve(
        self: Arc<Self>,
        client: OwnedFd,
        from: ClientAddress,
        permit: Permit,
        connecting: TaskTrackerToken,
    ) {
        // This fails only if the kernel cannot watch further descriptors.
        let Ok(client) = sockets::adopt(client) else {
            return self.refuse(from, ClientRefusal::Descriptors);
        };
        // The attempt is boxed, so that an idle connection does not keep its memory.
        let (server, link) = match Box::pin(self.connect_for(&client).instrument(from.span())).await {
            Dialed::Connected(server, link) => (server, link),
            Dialed::Refused(refusal) => return self.refuse(from, refusal),
            Dialed::ClientLeft => return,
            Dialed::Interrupted => return self.unserved.lock().push(client),
        };
        let target = link.target.clone();
        let relaying = self
            .connections
            .add(Relay::new(client, server, link), from, Some(permit));
        // The primary may have changed while this client connected.
        if self.targets.lock().is_bypassed(&target) {
            self.connections.reset(&target, ResetReason::NotPrimary);
        }
        drop(target);
        // The client has its server, so `halt` need not wait for it any longer.
        drop(connecting);
        relaying.await;
    }
}
