//! Daemons under a service manager: their notifications, in order, and whether these are true.

use std::fs::{self, File};
use std::path::Path;

use nix::sys::signal::Signal;
use pilothouse_net::connect_to;
use tempfile::TempDir;
use tokio::net::{TcpListener, UnixDatagram};

use support::fleet::{Ports, Unit, founder};
use support::{SOON, http, ports};

/// Watchdog interval in microseconds: short enough for a test.
const WATCHDOG_US: u64 = 400_000;

/// The notification socket of a service manager.
struct Manager(UnixDatagram);

impl Manager {
    fn new(folder: &Path) -> (Self, Vec<(&'static str, String)>) {
        let path = folder.join("notify");
        let variables = vec![
            ("NOTIFY_SOCKET", path.display().to_string()),
            ("WATCHDOG_USEC", WATCHDOG_US.to_string()),
        ];
        (Self(UnixDatagram::bind(path).unwrap()), variables)
    }

    async fn next(&self) -> Vec<String> {
        let mut message = [0; 4096];
        let bytes = tokio::time::timeout(SOON, self.0.recv(&mut message))
            .await
            .expect("it notifies")
            .unwrap();
        String::from_utf8_lossy(&message[..bytes])
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// All lines up to the message that contains a line with this beginning.
    async fn hears(&self, line: &str) -> Vec<String> {
        let mut heard = Vec::new();
        let listening = async {
            while !heard.iter().any(|heard: &String| heard.starts_with(line)) {
                heard.extend(self.next().await);
            }
        };
        let complete = tokio::time::timeout(SOON, listening).await;
        assert!(complete.is_ok(), "{line} did not come: {heard:?}");
        heard
    }

    /// All notifications that were sent but not read yet.
    fn rest(&self) -> Vec<String> {
        let (mut heard, mut message) = (Vec::new(), [0; 4096]);
        while let Ok(bytes) = self.0.try_recv(&mut message) {
            heard.extend(String::from_utf8_lossy(&message[..bytes]).lines().map(str::to_owned));
        }
        heard
    }
}

fn says(heard: &[String], line: &str) -> bool {
    heard.iter().any(|heard| heard == line)
}

/// Member 1 of a cluster of this size, whose other members do not exist.
fn controller(folder: &Path, ports: Ports, of: usize) -> String {
    let all = [ports.peer].into_iter().chain((1..of).map(|_| ports::free_port()));
    let peers: Vec<_> = all.map(|port| format!("http://127.0.0.1:{port}")).collect();
    founder(folder, 1, &peers, ports, "insecure = true")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_notifies_its_service_manager_from_start_to_stop() {
    let (folder, listening) = (TempDir::new().unwrap(), Ports::free());
    let (manager, variables) = Manager::new(folder.path());
    let config = controller(folder.path(), listening, 1);
    let mut unit = Unit::start_with(variables, "controller", folder.path(), "controller-1", &config);
    let before = manager.hears("READY=1").await;
    assert!(!says(&before, "WATCHDOG=1"), "{before:?}");
    for port in [listening.peer, listening.router, listening.admin, listening.http] {
        assert!(
            connect_to(([127, 0, 0, 1], port).into()).await.is_ok(),
            "port {port} is open when it is ready"
        );
    }
    assert_eq!(
        http::get(listening.http, "/livez").await.unwrap(),
        (200, "alive\n".into())
    );
    // A status is sent once, and this one may have come with READY.
    let leads = "STATUS=leader, list 1.1, 1 voter, 0 sessions";
    if !says(&before, leads) {
        manager.hears(leads).await;
    }
    for _ in 0..3 {
        manager.hears("WATCHDOG=1").await;
    }
    unit.process().signal(Signal::SIGTERM);
    manager.hears("STOPPING=1").await;
    assert_eq!(unit.ended().await.code(), Some(0), "{}", unit.log());
    assert!(!says(&manager.rest(), "READY=1"), "it reports READY only once");
    assert!(!unit.log().contains("ERROR"), "a stop logs no error: {}", unit.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_without_a_majority_reports_ready() {
    let (folder, listening) = (TempDir::new().unwrap(), Ports::free());
    let (manager, variables) = Manager::new(folder.path());
    let config = controller(folder.path(), listening, 3);
    let _unit = Unit::start_with(variables, "controller", folder.path(), "controller-1", &config);
    let heard = manager.hears("READY=1").await;
    assert!(says(&heard, "STATUS=blank: belongs to no cluster yet"), "{heard:?}");
    manager.hears("WATCHDOG=1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn daemon_that_cannot_serve_never_reports_ready() {
    let (folder, listening) = (TempDir::new().unwrap(), Ports::free());
    let (manager, variables) = Manager::new(folder.path());
    let _taken = TcpListener::bind(("127.0.0.1", listening.http)).await.unwrap();
    let config = controller(folder.path(), listening, 1);
    let mut unit = Unit::start_with(variables.clone(), "controller", folder.path(), "controller-1", &config);
    assert_eq!(unit.ended().await.code(), Some(1));
    let heard = [manager.hears("STOPPING=1").await, manager.rest()].concat();
    assert!(!says(&heard, "READY=1"), "{heard:?}");

    let data = folder.path().join("router");
    fs::create_dir(&data).unwrap();
    let lock = File::create(data.join("lock")).unwrap();
    lock.lock().unwrap();
    let config = format!(
        "id = \"edge-1\"\ndata_dir = \"{}\"\nseeds = [\"http://127.0.0.1:1\"]\n[tls]\ninsecure = true\n",
        data.display()
    );
    let mut unit = Unit::start_with(variables, "router", folder.path(), "edge-1", &config);
    assert_eq!(unit.ended().await.code(), Some(1));
    let heard = [manager.hears("STOPPING=1").await, manager.rest()].concat();
    assert!(!says(&heard, "READY=1"), "{heard:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_reports_ready_without_any_controller() {
    let (folder, listening, port) = (TempDir::new().unwrap(), Ports::free(), ports::free_port());
    let (manager, variables) = Manager::new(folder.path());
    let seen = folder.path().join("environment");
    let config = format!(
        "id = \"edge-1\"\ndata_dir = \"{}\"\nseeds = [\"http://127.0.0.1:{}\"]\nhttp = \"127.0.0.1:{port}\"\n\
         [output]\non_change = \"env > {seen}.new; mv {seen}.new {seen}\"\n[tls]\ninsecure = true\n",
        folder.path().join("router").display(),
        listening.router,
        seen = seen.display(),
    );
    let mut router = Unit::start_with(variables, "router", folder.path(), "edge-1", &config);
    let heard = manager.hears("READY=1").await;
    assert!(
        says(&heard, "STATUS=no list yet, seeds only, no controller reached"),
        "{heard:?}"
    );
    assert_eq!(http::get(port, "/livez").await.unwrap(), (200, "alive\n".into()));
    manager.hears("WATCHDOG=1").await;

    let config = controller(folder.path(), listening, 1);
    let _controller = Unit::start("controller", folder.path(), "controller-1", &config);
    manager.hears("STATUS=list 1.1 from controller 1, 1 session").await;
    support::eventually("its command has run", SOON, || async {
        std::fs::read_to_string(&seen).map(|environment| {
            assert!(environment.contains("CONTROLLER_LIST_VERSION=1.1"), "{environment}");
            assert!(
                !environment.contains("NOTIFY_SOCKET") && !environment.contains("WATCHDOG"),
                "{environment}"
            );
        })
    })
    .await;
    router.process().signal(Signal::SIGTERM);
    manager.hears("STOPPING=1").await;
    assert_eq!(router.ended().await.code(), Some(0), "{}", router.log());
}
