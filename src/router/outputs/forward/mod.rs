//! A TCP forwarder to the addresses of one service. `domain::services::forwarding` has its decisions.
//!
//! One task accepts connections, follows the list and checks the addresses. Each connection has a task of its own.

mod metrics;
mod relay;
mod targets;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

pub(super) use self::metrics::ForwardMetrics;
use self::targets::{Target, Targets};
use super::progress::Reporter;
use super::{AGAIN, Lists};
use crate::config::{Forward, RouterConfig};
use crate::side_tasks::SideTasks;
use pilothouse_domain::controller_list::Catalog;
use pilothouse_domain::retry;
use pilothouse_domain::services::forwarding::Attempt;
use pilothouse_net::stagger::{self, Schedule};
use pilothouse_ops::{KeyedLogThrottle, descriptors};

/// The next address is tried beside one that has not answered within the interval, as RFC 8305 recommends.
const ATTEMPTS: Schedule = Schedule {
    interval: Duration::from_millis(250),
    concurrent_max: 4,
};
/// Shortest time between two checks of the addresses. Up to a quarter is added, so that routers do not probe together.
const CHECK_INTERVAL: Duration = Duration::from_millis(900);
/// Pause after a failed accept, for example without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const BACKLOG: u32 = 4_096;
/// Descriptors that clients cannot take, so that the router can still reach controllers and save its list.
const RESERVED_DESCRIPTORS: u64 = 256;

pub(super) struct Forwarder {
    config: Forward,
    /// The first attempt to listen, made before the router reports that it has started.
    listener: Mutex<Option<io::Result<TcpListener>>>,
    targets: Mutex<Targets>,
    places: Arc<Semaphore>,
    reporter: Reporter,
    metrics: ForwardMetrics,
    log_throttle: KeyedLogThrottle,
    tasks: SideTasks,
}

impl Forwarder {
    pub(super) fn new(
        config: &Forward,
        router: &RouterConfig,
        reporter: Reporter,
        metrics: &ForwardMetrics,
        tasks: &SideTasks,
    ) -> Arc<Self> {
        let room = descriptors::limit().saturating_sub(RESERVED_DESCRIPTORS) / 2 / router.output.forward.len() as u64;
        let places = config.connections_max.min(usize::try_from(room).unwrap_or(usize::MAX));
        if places < config.connections_max {
            tracing::info!(listen = %config.listen, places, "the limit of open files lowers connections_max");
        }
        let metrics = metrics.of(config);
        let targets = Targets::new(config, router.zone.clone(), metrics.clone(), (tasks.random)() as usize);
        Arc::new(Self {
            config: config.clone(),
            listener: Mutex::new(Some(listen(config.listen))),
            targets: Mutex::new(targets),
            places: Arc::new(Semaphore::new(places)),
            reporter,
            metrics,
            log_throttle: KeyedLogThrottle::new(),
            tasks: tasks.clone(),
        })
    }

    /// Runs until the list's sender is gone.
    pub(super) async fn run(self: Arc<Self>, lists: Lists) {
        let mut attempt = 0;
        let listener = loop {
            let first = self.listener.lock().take();
            match first.unwrap_or_else(|| listen(self.config.listen)) {
                Ok(listener) => break listener,
                Err(error) => self.reporter.report(Err(format!("cannot listen: {error}"))),
            }
            sleep(retry::delay(AGAIN, attempt, (self.tasks.random)())).await;
            attempt = (attempt + 1).min(2);
        };
        // In this order, the first connection finds the addresses of the saved list.
        tokio::select! {
            biased;
            () = self.follow(lists) => {}
            () = self.check() => {}
            () = self.accept(&listener) => {}
        }
    }

    async fn follow(&self, mut lists: Lists) {
        loop {
            let held = lists.borrow_and_update().clone();
            if let Some(list) = held.map(|held| held.list) {
                let catalog = Catalog::of(&list);
                let backends = catalog.get(&self.config.service);
                let is_usable = self.targets.lock().update(backends.unwrap_or_default(), &list);
                self.reporter.addresses(self.targets.lock().settle());
                self.reporter.report(match backends {
                    Some(_) if is_usable => Ok(list),
                    Some(_) => Err("the service has no address but that of the forwarder: change `listen`".to_owned()),
                    None if list.services().retired().contains(&self.config.service) => {
                        Err("the service is retired: remove this output, or unretire the service".to_owned())
                    }
                    None => Err(format!(
                        "the list has no such service; its services: {}",
                        catalog.names()
                    )),
                });
            }
            if lists.changed().await.is_err() {
                return;
            }
        }
    }

    async fn check(&self) {
        loop {
            sleep(CHECK_INTERVAL + retry::spread(CHECK_INTERVAL / 4, (self.tasks.random)())).await;
            let targets = self.targets.lock().all();
            join_all(targets.iter().map(|target| target.check())).await;
            self.reporter.addresses(self.targets.lock().settle());
        }
    }

    async fn accept(self: &Arc<Self>, listener: &TcpListener) {
        loop {
            match listener.accept().await {
                Ok((client, _)) => match self.places.clone().try_acquire_owned() {
                    Ok(place) => {
                        let stop = self.tasks.stop.clone();
                        tokio::spawn(stop.run_until_cancelled_owned(self.clone().serve(client, place)));
                    }
                    Err(_) => self.refuse(&client, "limit", "raise connections_max, or the limit of open files"),
                },
                Err(error) => {
                    if let Some(count) = self.log_throttle.allow("accept") {
                        tracing::warn!(listen = %self.config.listen, %error, count, "cannot accept a connection; retrying");
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, client: TcpStream, _place: OwnedSemaphorePermit) {
        // Boxed, so that an idle connection does not keep its memory.
        match Box::pin(self.connect()).await {
            Some((server, target)) => relay::run(client, server, &target.open()).await,
            None => self.refuse(&client, "unreachable", "`pilothouse status` shows the addresses"),
        }
    }

    /// Connects to the first address that answers.
    async fn connect(&self) -> Option<(TcpStream, Arc<Target>)> {
        let mut order = self.targets.lock().order();
        let attempts = (0..order.len()).map(|place| order[place].clone().attempt(place));
        let ((server, winner), _) = stagger::first(futures::stream::iter(attempts), ATTEMPTS).await.ok()?;
        // Later connections need not wait for an address that hangs. A probe brings it back.
        for overtaken in &order[..winner] {
            overtaken.record(Attempt::Failed);
        }
        Some((server, order.swap_remove(winner)))
    }

    /// Has the connection reset when it is dropped, so that the client does not take it for an empty response.
    fn refuse(&self, client: &TcpStream, reason: &'static str, hint: &str) {
        let _ = client.set_zero_linger();
        self.metrics.refused(reason);
        if let Some(count) = self.log_throttle.allow(reason) {
            tracing::warn!(listen = %self.config.listen, reason, count, hint, "cannot forward a connection");
        }
    }
}

fn listen(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = if at.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit these two.
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    socket.bind(at)?;
    socket.listen(BACKLOG)
}
