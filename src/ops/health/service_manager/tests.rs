//! Notifications to a fake service manager, which only listens on a socket.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tempfile::TempDir;

use super::*;

/// Short intervals, for quick tests.
const INTERVALS: NotifyIntervals = NotifyIntervals {
    extend_interval: Duration::from_millis(20),
    start_max: Duration::from_millis(300),
    status_interval: Duration::from_millis(50),
    send_timeout: Duration::from_millis(20),
};
const WATCHDOG: Duration = Duration::from_millis(100);
/// Without a notification for this time, none is expected any more. It is several times the longest interval.
const SILENCE: Duration = Duration::from_millis(500);
/// Deadline of each wait.
const SOON: Duration = Duration::from_secs(30);

struct Manager {
    _folder: TempDir,
    socket: UnixDatagram,
}

impl Manager {
    fn new() -> (Self, ServiceManager) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let service_manager = ServiceManager {
            intervals: INTERVALS,
            ..ServiceManager::at(Some(&path), Some(WATCHDOG))
        };
        (
            Self {
                _folder: folder,
                socket,
            },
            service_manager,
        )
    }

    /// The lines of the next notification; `None` after a silence.
    async fn next(&self, silence: Duration) -> Option<Vec<String>> {
        let mut message = [0; 4096];
        let bytes = tokio::time::timeout(silence, self.socket.recv(&mut message))
            .await
            .ok()?
            .unwrap();
        Some(
            String::from_utf8_lossy(&message[..bytes])
                .lines()
                .map(str::to_owned)
                .collect(),
        )
    }

    /// All lines until `line` has come `times` times.
    async fn receive_until(&self, line: &str, times: usize) -> Vec<String> {
        let mut received = Vec::new();
        let listening = async {
            while count(&received, line) < times {
                received.extend(self.next(SOON).await.expect("a notification"));
            }
        };
        let complete = tokio::time::timeout(SOON, listening).await;
        assert!(complete.is_ok(), "{line} did not come {times} times: {received:?}");
        received
    }

    /// All lines until no more come.
    async fn receive_rest(&self) -> Vec<String> {
        let mut received = Vec::new();
        let listening = async {
            while let Some(more) = self.next(SILENCE).await {
                received.extend(more);
            }
        };
        assert!(
            tokio::time::timeout(SOON, listening).await.is_ok(),
            "the notifications do not end"
        );
        received
    }
}

fn count(received: &[String], line: &str) -> usize {
    received.iter().filter(|received| *received == line).count()
}

/// A daemon whose liveness and status the test controls.
struct FakeDaemon {
    alive: Arc<AtomicBool>,
    words: Arc<Mutex<String>>,
}

impl FakeDaemon {
    fn new() -> Self {
        Self {
            alive: Arc::new(AtomicBool::new(true)),
            words: Arc::new(Mutex::new("follower".into())),
        }
    }

    fn status(&self) -> ServiceStatus {
        let (alive, words) = (self.alive.clone(), self.words.clone());
        let run = move || {
            if alive.load(Ordering::Relaxed) {
                Ok(())
            } else {
                Err("stuck".to_owned())
            }
        };
        ServiceStatus {
            alive: Check::new("progress", run),
            status: Arc::new(move || words.lock().clone()),
        }
    }

    fn set_status(&self, words: impl Into<String>) {
        *self.words.lock() = words.into();
    }
}

#[tokio::test(start_paused = true)]
async fn a_starting_daemon_asks_for_more_time_up_to_a_limit() {
    let (manager, service_manager) = Manager::new();
    let (ready, notifier) = service_manager.notify_in_background(CancellationToken::new());
    let received = manager.receive_until("EXTEND_TIMEOUT_USEC=30000000", 3).await;
    assert!(
        !received.iter().any(|line| line == "READY=1" || line == "WATCHDOG=1"),
        "{received:?}"
    );
    // The start now counts as stuck, so the requests end.
    manager.receive_rest().await;
    ready.notify(FakeDaemon::new().status());
    let received = manager.receive_until("WATCHDOG=1", 1).await;
    assert_eq!(received, ["READY=1", "STATUS=follower", "WATCHDOG=1"]);
    notifier.finish().await;
    let received = manager.receive_rest().await;
    assert_eq!(received[received.len() - 2..], ["STOPPING=1", "STATUS=stopping"]);
}

#[test]
fn sends_watchdog_notifications_twice_per_timeout() {
    assert_eq!(watchdog_interval(Duration::from_secs(30)), Duration::from_secs(15));
    assert_eq!(watchdog_interval(Duration::from_secs(4)), Duration::from_secs(2));
}

#[test]
fn a_long_watchdog_timeout_does_not_lengthen_the_pauses() {
    assert_eq!(watchdog_interval(Duration::from_secs(180)), WATCHDOG_INTERVAL_MAX);
}

#[test]
fn status_line_names_the_gravest_problem_in_one_bounded_line() {
    use crate::events::{Event, Kind, Subject};
    let events = Events::default();
    let line = || with_first_problem("leader".to_owned(), &events);
    assert_eq!(line(), "leader");

    let warning = Event::FellBack {
        to: "previous",
        message: "a mild one".to_owned(),
    };
    let error = Event::NotSaved {
        message: format!("a grave one\nMAINPID=1{}", "x".repeat(1_000)),
    };
    assert!(warning.severity() < error.severity());
    events.raise(warning.clone());
    assert_eq!(line(), format!("leader; problem: {warning}"));
    events.raise(error);
    let both = line();
    assert!(both.starts_with("leader; first of 2 problems: "), "{both}");
    assert!(
        both.contains("a grave one MAINPID") && both.len() < 2 * PROBLEM_CHARS_MAX,
        "{both}"
    );

    for kind in [Kind::FellBack, Kind::NotSaved] {
        events.resolve(kind, &Subject::Itself);
    }
    assert_eq!(line(), "leader");
}

#[tokio::test(start_paused = true)]
async fn sends_watchdog_notifications_only_while_the_daemon_is_alive() {
    let (manager, service_manager) = Manager::new();
    let (ready, _notifier) = service_manager.notify_in_background(CancellationToken::new());
    let daemon = FakeDaemon::new();
    ready.notify(daemon.status());
    manager.receive_until("WATCHDOG=1", 4).await;
    daemon.alive.store(false, Ordering::Relaxed);
    manager.receive_rest().await;
    daemon.set_status("still here");
    assert_eq!(
        manager.receive_rest().await,
        ["STATUS=still here"],
        "a new status is not a sign of life"
    );
    daemon.alive.store(true, Ordering::Relaxed);
    manager.receive_until("WATCHDOG=1", 2).await;
}

#[tokio::test]
async fn sends_changed_statuses_at_a_limited_rate() {
    let (manager, service_manager) = Manager::new();
    let (ready, _notifier) = service_manager.notify_in_background(CancellationToken::new());
    let daemon = FakeDaemon::new();
    ready.notify(daemon.status());
    let received = manager.receive_until("WATCHDOG=1", 5).await;
    assert_eq!(
        received.iter().filter(|line| line.starts_with("STATUS=")).count(),
        1,
        "nothing changed: {received:?}"
    );
    let (began, mut reported, mut turn) = (Instant::now(), 0, 0);
    while reported < 5 {
        turn += 1;
        daemon.set_status(format!("follower, {turn}"));
        let received = manager.next(Duration::from_millis(1)).await.unwrap_or_default();
        reported += u32::try_from(received.iter().filter(|line| line.starts_with("STATUS=")).count()).unwrap();
        assert!(began.elapsed() < SOON, "only {reported} statuses were sent");
    }
    // The first status may come immediately, and one may be late.
    assert!(
        began.elapsed() >= INTERVALS.status_interval * 3,
        "five within {:?}",
        began.elapsed()
    );
    daemon.set_status("leader");
    manager.receive_until("STATUS=leader", 1).await;
}

async fn finishes_before_its_timeout(notifier: NotifierHandle) {
    tokio::time::pause();
    let began = tokio::time::Instant::now();
    notifier.finish().await;
    assert!(LAST_NOTIFICATION_TIMEOUT > began.elapsed());
    tokio::time::resume();
}

#[tokio::test]
async fn a_stopping_daemon_still_sends_watchdog_notifications() {
    let (manager, service_manager) = Manager::new();
    let stop = CancellationToken::new();
    let (ready, notifier) = service_manager.notify_in_background(stop.clone());
    ready.notify(FakeDaemon::new().status());
    manager.receive_until("READY=1", 1).await;
    stop.cancel();
    manager.receive_until("STOPPING=1", 1).await;
    let received = manager.receive_until("WATCHDOG=1", 3).await;
    assert_eq!(count(&received, "STOPPING=1"), 0, "it is sent once");
    finishes_before_its_timeout(notifier).await;
    assert_eq!(count(&manager.receive_rest().await, "STOPPING=1"), 0);
}

#[tokio::test]
async fn a_daemon_that_fails_to_start_reports_that_it_stops() {
    let (manager, service_manager) = Manager::new();
    let (ready, notifier) = service_manager.notify_in_background(CancellationToken::new());
    manager.receive_until("STATUS=starting", 1).await;
    drop(ready);
    notifier.finish().await;
    manager.receive_until("STOPPING=1", 1).await;
}

#[tokio::test]
async fn does_not_wait_for_a_manager_that_does_not_read() {
    let (manager, service_manager) = Manager::new();
    // Fills the socket. Each sender has a limit of its own, so this needs several.
    let path = manager.socket.local_addr().unwrap().as_pathname().unwrap().to_owned();
    let mut others = Vec::new();
    loop {
        let other = std::os::unix::net::UnixDatagram::unbound().unwrap();
        other.set_nonblocking(true).unwrap();
        if other.send_to(b"X=1", &path).is_err() {
            break;
        }
        while other.send_to(b"X=1", &path).is_ok() {}
        others.push(other);
    }
    let (ready, notifier) = service_manager.notify_in_background(CancellationToken::new());
    ready.notify(FakeDaemon::new().status());
    finishes_before_its_timeout(notifier).await;
    let received = manager.receive_rest().await;
    assert!(received.iter().all(|line| line == "X=1"), "{received:?}");
}

#[tokio::test]
async fn does_nothing_without_a_service_manager() {
    for path in [None, Some(Path::new("/nowhere/notify"))] {
        let (ready, notifier) = ServiceManager::at(path, Some(WATCHDOG)).notify_in_background(CancellationToken::new());
        assert!(notifier.task.is_none());
        ready.notify(FakeDaemon::new().status());
        notifier.finish().await;
    }
}

#[tokio::test]
async fn reaches_a_manager_in_the_abstract_namespace() {
    let name = format!("pilothouse-test-{}", std::process::id());
    let manager = net::UnixDatagram::bind_addr(&net::SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    connect(Path::new(&format!("@{name}")))
        .unwrap()
        .send(b"x")
        .await
        .unwrap();
    assert_eq!(manager.recv(&mut [0; 8]).unwrap(), 1);
}
