//! All forwarders of an agent: their start with the sockets of earlier ones, their pause for a successor, and their stop.
//!
//! A reload or an upgrade replaces the agent. The old forwarders then *park* their sockets: they stop using their
//! listeners and connections, and give them up still open. The forwarders of the next agent take them up. If a
//! forwarder has left the configuration, its connections stay open for their connection grace.
//!
//! Terms: connection grace in `balancer/rules/steering/failure.rs`; successor in `router/handover/running.rs`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client_address::ClientAddress;
use super::config::Forward;
use super::refusals::ClientRefusal;
use super::relay::Relay;
use super::reports::{ForwarderReports, RouterReports};
use super::{ForwardMetrics, Forwarder, PAUSE_TIMEOUT, Shared, preflight, sockets, threads};
use crate::parked::{Connection, Listener, Parked, Socket};
use crate::verdicts::{Selection, Verdicts};
use pilothouse_balancer_rules::steering::ResetReason;
use pilothouse_domain::controller_list::Backend;
use pilothouse_domain::ids::{ControllerId, RouterId, Zone};
use pilothouse_domain::timing::millis;
use pilothouse_ops::host::descriptors;
use pilothouse_ops::host::side_tasks::SideTasks;
use pilothouse_ops::join_all;
use pilothouse_proto::router::ForwardedAddress;

/// Descriptors that clients cannot take, so that the router can still reach controllers and save its list. At most half
/// of all.
const RESERVED_DESCRIPTORS: u64 = 256;
/// Longest wait for attempts to connect when the forwarders are parked. A successor repeats those that have not ended.
const CONNECTING_TIMEOUT: Duration = Duration::from_millis(50);
/// How long a stop leaves connections alone. One that looks idle may be in the middle of a response.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a stop then waits for a pause between two requests.
const STOP_PAUSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the connections of removed forwarders are counted.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The forwarders of one agent. Dropping them resets all connections.
pub struct Forwarders {
    shared: Shared,
    progress: Arc<dyn RouterReports>,
    configured: Vec<(Arc<Forwarder>, Arc<dyn ForwarderReports>)>,
    /// Forwarders that have left the configuration, each with the end of its grace.
    removed: Vec<(Arc<Forwarder>, Instant)>,
    _stop: DropGuard,
}

impl std::fmt::Debug for Forwarders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarders").finish_non_exhaustive()
    }
}

impl Forwarders {
    pub fn new(
        router: &RouterId,
        zone: Option<&Zone>,
        configs: &[Forward],
        verdicts: &Arc<Verdicts>,
        progress: Arc<dyn RouterReports>,
        metrics: ForwardMetrics,
        tasks: &SideTasks,
    ) -> Self {
        let limit = descriptors::limit();
        // Each connection takes two descriptors.
        let room = usize::try_from((limit - RESERVED_DESCRIPTORS.min(limit / 2)) / 2).unwrap_or(usize::MAX);
        if configs.iter().any(|config| config.connections_max > room) {
            tracing::info!(places = room, "the limit of open files lowers connections_max");
        }
        let stop = CancellationToken::new();
        let shared = Shared {
            router: router.clone(),
            zone: zone.cloned(),
            limit: Arc::new(Semaphore::new(room.min(Semaphore::MAX_PERMITS))),
            metrics,
            verdicts: verdicts.clone(),
            tasks: SideTasks {
                stop: stop.clone(),
                ..tasks.clone()
            },
        };
        let prepare = |config| (Forwarder::new(config, &shared), progress.add_forwarder(config));
        Self {
            configured: configs.iter().map(prepare).collect(),
            removed: Vec::new(),
            progress,
            shared,
            _stop: stop.drop_guard(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Forwarder>> {
        let removed = self.removed.iter().map(|(forwarder, _)| forwarder);
        self.configured.iter().map(|(forwarder, _)| forwarder).chain(removed)
    }

    pub fn connections(&self) -> usize {
        self.all().map(|forwarder| forwarder.connections.count()).sum()
    }

    /// Fails if `next` would take a working port away by mistake. Returns warnings for the operator.
    pub fn preflight(&self, next: &[Forward]) -> Result<Vec<String>, String> {
        let Some(Selection { held, .. }) = self.shared.verdicts.selections.borrow().clone() else {
            return Ok(Vec::new());
        };
        let mut running = Vec::new();
        let mut working = Vec::new();
        for (forwarder, reporter) in &self.configured {
            running.push(forwarder.config.clone());
            if !reporter.has_failed() {
                working.push(forwarder.config.clone());
            }
        }
        preflight::check(&running, &working, next, &held.list)
    }

    /// Starts the forwarders with the sockets of earlier ones. Returns why some do not work.
    pub fn start(&mut self, parked: Parked) -> Vec<String> {
        self.shared.verdicts.inherit(parked.verdicts);
        let waiting = self.inherit(parked.sockets);
        let mut warnings = Vec::new();
        for (forwarder, reporter) in &self.configured {
            if let Err(error) = forwarder.start(reporter) {
                warnings.push(format!("the forwarder at {}: {error}", forwarder.config.listen));
            }
        }
        for (forwarder, client) in waiting {
            let from = ClientAddress::of(&client);
            forwarder.admit(client, from);
        }
        if !self.removed.is_empty() {
            let removed: Vec<_> = self.removed.iter().map(|(forwarder, _)| forwarder.clone()).collect();
            let progress = self.progress.clone();
            self.shared
                .tasks
                .spawn("forwarder", move || report_removed(removed.clone(), progress.clone()));
        }
        warnings
    }

    /// Gives each socket to its forwarder. Returns the clients that still need a server.
    fn inherit(&mut self, sockets: Vec<(Socket, Vec<OwnedFd>)>) -> Vec<(Arc<Forwarder>, OwnedFd)> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (socket, descriptors) in sockets {
            let key = (socket.listen.clone(), socket.service.clone(), socket.grace_ms);
            groups.entry(key).or_default().push((socket, descriptors));
        }
        let mut waiting = Vec::new();
        for ((listen, service, grace_ms), sockets) in groups {
            let (Ok(listen), Ok(service)) = (listen.parse::<SocketAddr>(), service.parse()) else {
                tracing::warn!(
                    listen,
                    service,
                    sockets = sockets.len(),
                    "cannot take over a malformed forwarder"
                );
                continue;
            };
            // The heir is the new forwarder at the same address, which gets the listener and the waiting clients. The
            // owner gets the open connections, which must stay with their service.
            let heir = self.find(|config| config.listen == listen);
            let same = heir.clone().filter(|heir| heir.config.service == service);
            let owner = same
                .or_else(|| self.find(|config| config.service == service && config.listen.port() == listen.port()))
                .unwrap_or_else(|| self.keep_removed(Forward::removed(service, listen), grace_ms));
            for (socket, mut descriptors) in sockets {
                // A socket is a listener, an open connection, or else a client that has no server yet. A listener
                // without an heir is closed.
                match (socket.listener, socket.connection, &heir) {
                    (Some(listener), _, Some(heir)) => heir.inherit_listener(descriptors.pop(), &listener),
                    (Some(_), _, None) => {}
                    (None, Some(connection), _) => owner.inherit_connection(connection, descriptors),
                    (None, None, Some(heir)) => waiting.extend(descriptors.pop().map(|client| (heir.clone(), client))),
                    (None, None, None) => owner.refusals.add(ClientRefusal::Handover),
                }
            }
        }
        waiting
    }

    fn find(&self, is_wanted: impl Fn(&Forward) -> bool) -> Option<Arc<Forwarder>> {
        let mut configured = self.configured.iter().map(|(forwarder, _)| forwarder);
        configured.find(|forwarder| is_wanted(&forwarder.config)).cloned()
    }

    /// Creates a forwarder that only finishes the connections of a forwarder that has left the configuration. They end
    /// after their grace.
    fn keep_removed(&mut self, config: Forward, grace_ms: u64) -> Arc<Forwarder> {
        let forwarder = Forwarder::new(&config, &self.shared);
        let until = Instant::now() + Duration::from_millis(grace_ms);
        self.removed.push((forwarder.clone(), until));
        let ending = forwarder.clone();
        tokio::spawn(forwarder.tasks.stop.clone().run_until_cancelled_owned(async move {
            sleep_until(until).await;
            ending.connections.close_all(PAUSE_TIMEOUT, &*ending.tasks.random);
        }));
        forwarder
    }

    /// Stops the forwarders, and returns their sockets, still open, with the results of health checks that they had.
    pub async fn park(&self) -> Parked {
        join_all(self.all().map(|forwarder| forwarder.halt(CONNECTING_TIMEOUT))).await;
        let configured = self
            .configured
            .iter()
            .map(|(forwarder, _)| (forwarder, forwarder.config.grace));
        let now = Instant::now();
        let removed = self.removed.iter().map(|(forwarder, until)| (forwarder, *until - now));
        let mut sockets = Vec::new();
        for (forwarder, grace) in configured.chain(removed) {
            forwarder.park(grace, &mut sockets).await;
        }
        let verdicts = self.shared.verdicts.to_wire();
        Parked { sockets, verdicts }
    }

    /// Stops accepting, gives requests in flight a few seconds, and resets the rest.
    pub async fn stop(&self) {
        let began = Instant::now();
        join_all(self.all().map(|forwarder| forwarder.close_port())).await;
        let is_open = || self.connections() > 0 || self.all().any(|forwarder| !forwarder.connecting.is_empty());
        while is_open() && began.elapsed() < STOP_TIMEOUT + STOP_PAUSE_TIMEOUT {
            if began.elapsed() >= STOP_TIMEOUT {
                self.all()
                    .for_each(|forwarder| forwarder.connections.reset_idle(POLL_INTERVAL));
            }
            sleep(POLL_INTERVAL).await;
        }
        join_all(self.all().map(|forwarder| forwarder.end())).await;
    }
}

/// Reports the open connections of removed forwarders until none is left, because draining a server has to count them
/// too.
async fn report_removed(forwarders: Vec<Arc<Forwarder>>, progress: Arc<dyn RouterReports>) {
    loop {
        let mut open = Vec::new();
        for forwarder in &forwarders {
            forwarder.targets.lock().log_resets();
            let used = forwarder
                .targets
                .lock()
                .status()
                .into_iter()
                .filter(|status| status.connections > 0);
            open.extend(used.map(|status| ForwardedAddress {
                service: forwarder.config.service.to_string(),
                address: status.address.to_string(),
                connections: status.connections,
                ..ForwardedAddress::default()
            }));
        }
        let is_over = open.is_empty();
        progress.report_removed(open);
        if is_over {
            return;
        }
        sleep(REPORT_INTERVAL).await;
    }
}

impl Forwarder {
    /// Stops accepting and watching, and gives clients that are still connecting the time `patience`. Afterwards each
    /// remaining client is connected, or in `unserved`.
    async fn halt(&self, patience: Duration) {
        self.tasks.stop.cancel();
        // The accepting task holds this lock, so this waits until that task has ended.
        drop(self.port.lock().await);
        // Without this, `wait` would not return when the last client has its server.
        self.connecting.close();
        let _ = timeout(patience, self.connecting.wait()).await;
        self.gives_up.cancel();
        self.connecting.wait().await;
    }

    async fn close_port(&self) {
        self.tasks.stop.cancel();
        self.port.lock().await.release();
    }

    /// Stops the forwarder at once, and resets its clients and connections by dropping them.
    pub(super) async fn end(&self) {
        self.close_port().await;
        self.halt(Duration::ZERO).await;
        self.unserved.lock().clear();
        for relay in self.connections.take_all() {
            relay.link.target.metrics.resets.count(ResetReason::Shutdown);
        }
        self.targets.lock().log_resets();
    }

    /// Moves the listener, the waiting clients and the connections to `sockets`. The caller has called `halt`.
    async fn park(&self, grace: Duration, sockets: &mut Vec<(Socket, Vec<OwnedFd>)>) {
        let listener = self.port.lock().await.release();
        let listen = self.config.listen.to_string();
        let service = self.config.service.to_string();
        let mut add = |listener, connection, descriptors: Vec<OwnedFd>| {
            let socket = Socket {
                listen: listen.clone(),
                service: service.clone(),
                grace_ms: millis(grace),
                descriptors: descriptors.len() as u32,
                listener,
                connection,
            };
            sockets.push((socket, descriptors));
        };
        if let Some((listener, is_shared)) = listener {
            add(Some(Listener { is_shared }), None, vec![listener]);
        }
        for client in self.unserved.lock().drain(..).flat_map(TcpStream::into_std) {
            add(None, None, vec![client.into()]);
        }
        let relays = self.connections.take_all();
        let targets = self.targets.lock();
        for relay in relays {
            let backend = targets.backend_of(&relay.link.target);
            match backend.and_then(|backend| relay.park(backend).ok()) {
                Some((connection, descriptors)) => add(None, Some(connection), descriptors.into()),
                None => self.refusals.add(ClientRefusal::Handover),
            }
        }
    }

    fn inherit_listener(&self, descriptor: Option<OwnedFd>, listener: &Listener) {
        if let (Ok(mut port), Some(descriptor)) = (self.port.try_lock(), descriptor) {
            port.inherit(descriptor, listener.is_shared);
        }
    }

    fn inherit_connection(&self, parked: Connection, descriptors: Vec<OwnedFd>) {
        let thread = threads::next();
        // The sockets are registered with the thread that runs the connection.
        let _thread = thread.enter();
        let Some(relay) = self.resume(parked, descriptors) else {
            return self.refusals.add(ClientRefusal::Handover);
        };
        let from = ClientAddress::of(&relay.client);
        thread.spawn(self.connections.add(relay, from, self.permit()));
    }

    /// Takes up a parked connection. Returns `None` if the record is malformed, or if the kernel has no memory for the
    /// sockets.
    fn resume(&self, parked: Connection, descriptors: Vec<OwnedFd>) -> Option<Relay> {
        let [client, server] = <[OwnedFd; 2]>::try_from(descriptors).ok()?;
        let backend = Backend::new(
            parked.address.parse().ok()?,
            ControllerId::new(parked.controller)?,
            parked.controller_name.parse().ok()?,
        );
        let link = self
            .targets
            .lock()
            .target_for(&backend)
            .resume(parked.peer.parse().ok()?);
        Some(Relay::resume(
            sockets::adopt(client).ok()?,
            sockets::adopt(server).ok()?,
            link,
            parked,
        ))
    }
}
