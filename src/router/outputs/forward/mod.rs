//! A TCP forwarder to the addresses of one service. `domain::services::{forwarding, silence}` have its decisions.
//!
//! One task follows the list and accepts connections, one watches them, and each has a task that passes its bytes.
//!
//! | module | content |
//! |---|---|
//! | `port` | when the forwarder listens |
//! | `targets`, `target` | the addresses, their order, and attempts to connect |
//! | `relay` | the bytes of one connection |
//! | `connections` | all that ends a connection early |
//! | `trace` | tells a lost host from a lost link |
//! | `sockets` | options and probes |
//! | `refusals`, `metrics` | what the operator sees |

mod connections;
mod metrics;
mod port;
mod refusals;
mod relay;
mod sockets;
mod target;
mod targets;
mod trace;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::connections::Connections;
pub(super) use self::metrics::ForwardMetrics;
use self::port::Port;
use self::refusals::{Refusal, Refusals};
use self::relay::Relay;
use self::target::{ATTEMPTS, Link, Target};
use self::targets::Targets;
use super::Lists;
use super::progress::Reporter;
use crate::config::{Forward, RouterConfig};
use crate::side_tasks::SideTasks;
use pilothouse_domain::controller_list::{Catalog, ControllerList};
use pilothouse_domain::retry;
use pilothouse_domain::services::silence::{Keepalive, Path};
use pilothouse_net::stagger;
use pilothouse_ops::descriptors;

/// Shortest time between two checks of the addresses. Up to a quarter is added, so that routers do not probe together.
const CHECK_INTERVAL: Duration = Duration::from_millis(900);
/// Pause after a failed accept, for example without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Descriptors that clients cannot take, so that the router can still reach controllers and save its list. At most half
/// of all.
const RESERVED_DESCRIPTORS: u64 = 256;

pub(super) struct Forwarder {
    config: Forward,
    targets: Mutex<Targets>,
    connections: Connections,
    places: Arc<Semaphore>,
    reporter: Reporter,
    refusals: Refusals,
    tasks: SideTasks,
}

/// Starts a forwarder. It has tried to listen when this returns.
pub(super) fn start(
    config: &Forward,
    router: &RouterConfig,
    lists: &Lists,
    reporter: Reporter,
    metrics: &ForwardMetrics,
    tasks: &SideTasks,
) {
    let limit = descriptors::limit();
    let room = (limit - RESERVED_DESCRIPTORS.min(limit / 2)) / 2 / router.output.forward.len() as u64;
    let places = config.connections_max.min(usize::try_from(room).unwrap_or(usize::MAX));
    if places < config.connections_max {
        tracing::info!(listen = %config.listen, places, "the limit of open files lowers connections_max");
    }
    let metrics = metrics.of(config);
    let targets = Targets::new(config, router.zone.clone(), metrics.clone(), (tasks.random)() as usize);
    let forwarder = Arc::new(Forwarder {
        config: config.clone(),
        targets: Mutex::new(targets),
        connections: Connections::default(),
        places: Arc::new(Semaphore::new(places)),
        reporter,
        refusals: Refusals::new(config.listen, metrics, tasks.events.clone()),
        tasks: tasks.clone(),
    });
    let (mut port, saved) = (forwarder.port(), lists.borrow().clone());
    saved.iter().for_each(|held| forwarder.follow(&held.list));
    // The task repeats a failure, and reports it.
    let _ = forwarder.listen(&mut port);
    let (port, lists, watching) = (Mutex::new(Some(port)), lists.clone(), forwarder.clone());
    tasks.spawn("forwarder", move || {
        let port = port.lock().take().unwrap_or_else(|| forwarder.port());
        forwarder.clone().run(port, lists.clone())
    });
    let (ending, stop) = (watching.clone(), tasks.stop.clone());
    tasks.spawn("forwarder", move || watching.clone().watch());
    tokio::spawn(async move {
        stop.cancelled().await;
        ending.connections.reset_all();
    });
}

impl Forwarder {
    fn port(&self) -> Port {
        Port::new(self.config.listen, Keepalive::within(self.config.lost_after))
    }

    /// Runs until the list's sender is gone.
    async fn run(self: Arc<Self>, mut port: Port, mut lists: Lists) {
        let (mut list, mut reported) = (None, None);
        lists.mark_changed();
        loop {
            tokio::select! {
                // In this order, a connection finds the addresses of the newest list.
                biased;
                changed = lists.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    list = lists.borrow_and_update().as_ref().map(|held| held.list.clone());
                    list.iter().for_each(|list| self.follow(list));
                    reported = None;
                }
                () = self.pause() => self.check(),
                () = self.accept(port.listener()) => {}
            }
            let outcome = self
                .listen(&mut port)
                .and(list.as_deref().map_or(Ok(()), |list| self.fits(list)));
            let over = self.targets.lock().settle();
            self.connections.close(&over);
            self.reporter.addresses(self.targets.lock().status());
            if reported.as_ref() != Some(&outcome) {
                let applied = outcome.clone().map(|()| list.clone()).transpose();
                applied.into_iter().for_each(|applied| self.reporter.report(applied));
                reported = Some(outcome);
            }
        }
    }

    async fn pause(&self) {
        sleep(CHECK_INTERVAL + retry::spread(CHECK_INTERVAL / 4, (self.tasks.random)())).await;
    }

    fn follow(&self, list: &ControllerList) {
        let catalog = Catalog::of(list);
        let backends = catalog.get(&self.config.service).unwrap_or_default();
        // The port may depend on where a name leads.
        for target in self.targets.lock().update(backends, list) {
            tokio::spawn(async move { target.resolve().await.inspect_err(|error| target.failed(error)) });
        }
    }

    fn listen(&self, port: &mut Port) -> Result<(), String> {
        let mut listed = self.targets.lock().listed();
        if !listed.iter().all(|target| target.is_alias()) {
            listed.retain(|target| !target.is_alias());
        }
        port.update(&listed.iter().flat_map(|target| target.known()).collect::<Vec<_>>())
    }

    /// Fails with a message for the operator if the list lacks the service.
    fn fits(&self, list: &ControllerList) -> Result<(), String> {
        if !self.targets.lock().listed().is_empty() {
            Ok(())
        } else if list.services().retired().contains(&self.config.service) {
            Err("the service is retired: remove this output, or unretire the service".to_owned())
        } else {
            Err(format!(
                "the list has no such service; its services: {}",
                Catalog::of(list).names()
            ))
        }
    }

    fn check(&self) {
        for target in self.targets.lock().listed() {
            if target.check() {
                tokio::spawn(target.probe());
            }
        }
        self.refusals.check();
    }

    /// Looks for connections whose bytes the server ignores.
    async fn watch(self: Arc<Self>) {
        let (mut traces, mut traced) = (JoinSet::new(), BTreeSet::new());
        loop {
            self.pause().await;
            while let Some(Ok((server, path))) = traces.try_join_next() {
                traced.remove(&server);
                self.connections.judge(server, path);
                if path == Path::HostLost {
                    let listed = self.targets.lock().listed();
                    let lost = listed.iter().filter(|target| target.known() == [server]);
                    lost.for_each(|target| target.failed(&"its host answers nothing"));
                }
            }
            for server in self.connections.inspect(self.config.lost_after).await {
                if traced.insert(server) {
                    let listed = self.targets.lock().listed();
                    traces.spawn(async move { (server, trace::trace(server, listed).await) });
                }
            }
        }
    }

    /// Dropping a client resets it, so that it does not take a refusal for an empty response.
    async fn accept(self: &Arc<Self>, listener: Option<&TcpListener>) {
        let Some(listener) = listener else {
            return std::future::pending().await;
        };
        let place = || self.places.clone().try_acquire_owned().ok();
        loop {
            match listener.accept().await {
                Ok((client, _)) => match place().or_else(|| self.connections.evict().then(place)?) {
                    Some(place) => drop(tokio::spawn(self.clone().serve(client, place))),
                    None => self.refusals.add(Refusal::Places),
                },
                Err(error) => {
                    if descriptors::is_exhausted(&error) {
                        self.refusals.add(Refusal::Descriptors);
                    }
                    tracing::debug!(listen = %self.config.listen, %error, "cannot accept a connection; retrying");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, client: TcpStream, place: OwnedSemaphorePermit) {
        // Boxed, so that an idle connection does not keep its memory.
        let relaying = match Box::pin(self.connect()).await {
            Ok((server, link)) => self.connections.add(Relay::new(client, server, link), place),
            Err(refusal) => return self.refusals.add(refusal),
        };
        if self.tasks.stop.is_cancelled() {
            self.connections.reset_all();
        }
        relaying.await;
    }

    /// Connects to the first address that answers. A drained member is not raced against one that may only be far away.
    async fn connect(&self) -> Result<(TcpStream, Link), Refusal> {
        let order = self.targets.lock().order();
        let mut refusal = Refusal::Unreachable;
        for group in order.chunk_by(|(_, is_drained), (_, next_is)| is_drained == next_is) {
            let attempts = (0..group.len()).map(|place| Target::connect(group[place].0.clone()));
            match stagger::first(futures::stream::iter(attempts), ATTEMPTS).await {
                Ok(((server, link), others)) => {
                    // Later connections need not wait for an address that hangs. A probe brings it back.
                    let before = group
                        .iter()
                        .take_while(|(target, _)| !Arc::ptr_eq(target, &link.target));
                    before
                        .filter(|_| !others.is_empty())
                        .for_each(|(target, _)| target.failed(&"another address answered first"));
                    return Ok((server, link));
                }
                Err(all) => {
                    refusal = all
                        .into_iter()
                        .find(|one| *one != Refusal::Unreachable)
                        .unwrap_or(refusal)
                }
            }
        }
        Err(refusal)
    }
}
