//! Notifies the service manager (`sd_notify`) when the daemon is ready, changes its status, is alive or stops. Does
//! nothing without `NOTIFY_SOCKET`.
//!
//! ```text
//! starting: EXTEND_TIMEOUT -> READY, STATUS -> STATUS when it changes, WATCHDOG while it is alive -> STOPPING
//! ```
//!
//! One task on the daemon's main runtime sends these notifications. If that runtime is stuck, they end and the service
//! manager restarts the process. `hand_over` and `keep_waiting` send theirs from the caller's task.
//!
//! A *sign of life* is the notification WATCHDOG. A *first start* is one at which the daemon must reach its cluster
//! before it can run, as a router does to enroll.

use std::cmp::Reverse;
use std::fmt;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::net::UnixDatagram;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::events::{Events, Severity};
use crate::{Check, LogThrottle};
use pilothouse_domain::text::excerpt;

/// Time that a starting daemon asks for, in microseconds. It asks again well before it ends.
const START_EXTENSION_US: u32 = 30_000_000;
/// Time for a first start to reach its cluster, so that `systemctl start` usually returns with an enrolled daemon.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest pause between two signs of life. The daemon survives a stall of its host that is shorter than the watchdog's
/// timeout minus this time.
const WATCHDOG_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Most characters of a problem in the status line.
const PROBLEM_CHARS_MAX: usize = 200;
/// How long the end of the process may wait for the last notification.
const LAST_NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct NotifyIntervals {
    /// How often a starting daemon asks for more time. Opening a large data directory takes long.
    extend_interval: Duration,
    /// A start that takes longer counts as stuck and gets no more time.
    start_max: Duration,
    /// Shortest interval between two status notifications.
    status_interval: Duration,
    send_timeout: Duration,
}

impl NotifyIntervals {
    const DEFAULT: Self = Self {
        extend_interval: Duration::from_secs(10),
        start_max: Duration::from_secs(30 * 60),
        status_interval: Duration::from_secs(1),
        send_timeout: Duration::from_secs(2),
    };
}

/// What a running daemon reports about itself.
#[derive(Clone)]
pub struct ServiceStatus {
    /// Passes while the daemon makes progress.
    pub alive: Check,
    /// One line for an operator: what the daemon does now.
    pub status: Arc<dyn Fn() -> String + Send + Sync>,
}

impl fmt::Debug for ServiceStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceStatus")
            .field("alive", &self.alive)
            .finish_non_exhaustive()
    }
}

/// Adds the gravest active problem to a status line. Of equally grave problems, it names the oldest.
pub fn with_first_problem(line: String, events: &Events) -> String {
    let mut problems = events.active_conditions();
    problems.retain(|condition| condition.event.severity() > Severity::Info);
    let first = problems
        .iter()
        .min_by_key(|problem| (Reverse(problem.event.severity()), problem.at));
    let Some(first) = first else { return line };
    // This also removes line breaks, each of which would begin another notification.
    let message = excerpt(&first.event.to_string(), PROBLEM_CHARS_MAX);
    match problems.len() {
        1 => format!("{line}; problem: {message}"),
        count => format!("{line}; first of {count} problems: {message}"),
    }
}

/// Lets the daemon tell the notifying task that it is ready.
#[derive(Debug)]
pub struct ReadySignal(oneshot::Sender<ServiceStatus>);

impl ReadySignal {
    /// Call it when the ports are open and the stored data is loaded.
    pub fn notify(self, status: ServiceStatus) {
        // Fails if there is no service manager to notify.
        let _ = self.0.send(status);
    }
}

/// The connection to the service manager, if there is one.
#[derive(Debug)]
pub struct ServiceManager {
    socket: Option<UnixDatagram>,
    /// How often the service manager expects a sign of life; `None` if its watchdog is off.
    watchdog: Option<Duration>,
    throttle: LogThrottle,
    /// [`NotifyIntervals::DEFAULT`], except in tests.
    intervals: NotifyIntervals,
}

impl ServiceManager {
    /// Reads `NOTIFY_SOCKET` and `WATCHDOG_USEC`.
    pub fn from_env() -> Self {
        Self::at(
            std::env::var_os("NOTIFY_SOCKET").as_deref().map(Path::new),
            sd_notify::watchdog_enabled(),
        )
    }

    fn at(path: Option<&Path>, watchdog: Option<Duration>) -> Self {
        let socket = path.and_then(|path| match connect(path) {
            Ok(socket) => Some(socket),
            Err(error) => {
                let at = path.display();
                tracing::warn!(%at, %error, "cannot connect to the service manager, so it gets no notifications; check NOTIFY_SOCKET");
                None
            }
        });
        Self {
            socket,
            watchdog,
            throttle: LogThrottle::new(),
            intervals: NotifyIntervals::DEFAULT,
        }
    }

    /// Leaves out the requests for more time during the start. It is for the successor of an upgrade, to which the
    /// service manager does not listen until it is ready.
    #[must_use]
    pub const fn silent_at_start(mut self) -> Self {
        self.intervals.start_max = Duration::ZERO;
        self
    }

    /// Makes another process the main process of the service. It also sends a sign of life, so that the successor has a
    /// whole watchdog interval for its first.
    pub async fn hand_over(&self, successor: u32) {
        self.send(&[NotifyState::Watchdog, NotifyState::MainPid(successor)])
            .await;
    }

    /// Runs while a first start waits for its cluster. It soon reports the daemon as ready, because the host's boot waits
    /// for that, and the network may come later. Never returns.
    pub async fn keep_waiting(&self) {
        tokio::time::sleep(FIRST_START_TIMEOUT).await;
        self.send(&[NotifyState::Ready, NotifyState::Status("waiting for the cluster")])
            .await;
        let mut ticks = ticks(self.watchdog.map_or(self.intervals.extend_interval, watchdog_interval));
        loop {
            ticks.tick().await;
            self.send(&[NotifyState::Watchdog]).await;
        }
    }

    /// Starts to send notifications, until [`NotifierHandle::finish`]. The caller cancels `stop` when the daemon begins
    /// to shut down.
    pub fn notify_in_background(self, stop: CancellationToken) -> (ReadySignal, NotifierHandle) {
        let (ready, status) = oneshot::channel();
        let end = CancellationToken::new();
        let task = self
            .socket
            .is_some()
            .then(|| tokio::spawn(self.watch(status, stop, end.clone())));
        (ReadySignal(ready), NotifierHandle { end, task })
    }

    /// The notifying task. `stop` means that the shutdown has begun, and `end` that it is complete. Between the two, a
    /// daemon that was ready still sends signs of life.
    async fn watch(self, status: oneshot::Receiver<ServiceStatus>, stop: CancellationToken, end: CancellationToken) {
        let ready_status = tokio::select! {
            () = stop.cancelled() => None,
            () = end.cancelled() => None,
            ready_status = self.start(status) => ready_status,
        };
        if let Some(status) = &ready_status {
            tokio::select! {
                () = stop.cancelled() => {}
                () = end.cancelled() => {}
                () = self.serve(status) => {}
            }
        }
        self.send(&[NotifyState::Stopping, NotifyState::Status("stopping")])
            .await;
        if let Some(status) = &ready_status {
            end.run_until_cancelled(self.send_watchdog(status)).await;
        }
    }

    /// Asks for time until the daemon is ready. Returns `None` if it ended first.
    async fn start(&self, mut status: oneshot::Receiver<ServiceStatus>) -> Option<ServiceStatus> {
        let began = Instant::now();
        let mut ticks = ticks(self.intervals.extend_interval);
        loop {
            tokio::select! {
                status = &mut status => return status.ok(),
                _ = ticks.tick() => if began.elapsed() < self.intervals.start_max {
                    self.send(&[NotifyState::ExtendTimeoutUsec(START_EXTENSION_US), NotifyState::Status("starting")]).await;
                },
            }
        }
    }

    /// Reports that the daemon is ready, then each change of its status. Never returns.
    async fn serve(&self, status: &ServiceStatus) {
        let mut last = (status.status)();
        self.send(&[NotifyState::Ready, NotifyState::Status(&last)]).await;
        let send_changes = async {
            let mut ticks = ticks(self.intervals.status_interval);
            loop {
                ticks.tick().await;
                let line = (status.status)();
                if line != last {
                    last = line;
                    self.send(&[NotifyState::Status(&last)]).await;
                }
            }
        };
        tokio::join!(send_changes, self.send_watchdog(status));
    }

    /// Sends watchdog notifications while the daemon is alive. Never returns.
    async fn send_watchdog(&self, status: &ServiceStatus) {
        let Some(within) = self.watchdog else {
            return std::future::pending().await;
        };
        let mut ticks = ticks(watchdog_interval(within));
        let mut was_alive = true;
        loop {
            ticks.tick().await;
            let alive = (status.alive.run)();
            match &alive {
                Ok(()) => self.send(&[NotifyState::Watchdog]).await,
                // After a stall of the whole host, the check fails once, because nothing has been polled yet.
                Err(_) if was_alive => {}
                Err(reason) => tracing::error!(
                    reason,
                    "the daemon is stuck, so the service manager gets no sign of life and restarts it"
                ),
            }
            was_alive = alive.is_ok();
        }
    }

    async fn send(&self, states: &[NotifyState<'_>]) {
        let Some(socket) = &self.socket else { return };
        let message: String = states.iter().map(|state| format!("{state}\n")).collect();
        let sent = tokio::time::timeout(self.intervals.send_timeout, socket.send(message.as_bytes())).await;
        if let Err(error) = sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            && self.throttle.allow()
        {
            tracing::warn!(%error, "cannot notify the service manager; check NOTIFY_SOCKET");
        }
    }
}

fn connect(path: &Path) -> io::Result<UnixDatagram> {
    let address = match path.as_os_str().as_bytes() {
        // A name in the abstract namespace (sd_notify(3)).
        [b'@', name @ ..] => net::SocketAddr::from_abstract_name(name)?,
        _ => net::SocketAddr::from_pathname(path)?,
    };
    let socket = net::UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_nonblocking(true)?;
    UnixDatagram::from_std(socket)
}

/// At most half the watchdog timeout, so that one notification may be late.
fn watchdog_interval(within: Duration) -> Duration {
    WATCHDOG_INTERVAL_MAX.min(within / 2)
}

fn ticks(every: Duration) -> Interval {
    let mut ticks = interval(every.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

#[derive(Debug)]
pub struct NotifierHandle {
    end: CancellationToken,
    task: Option<JoinHandle<()>>,
}

impl NotifierHandle {
    /// Reports that the daemon has stopped, unless that was reported before. Call it last.
    pub async fn finish(self) {
        self.end.cancel();
        if let Some(task) = self.task {
            let _ = tokio::time::timeout(LAST_NOTIFICATION_TIMEOUT, task).await;
        }
    }
}

#[cfg(test)]
mod tests;
