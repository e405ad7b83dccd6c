//! Many routers lose their controller at the same moment, because it stands still, restarts, or ends. All of them soon
//! have a session again. Most are lean ones; a few real agents are among them.
//!
//! `PILOTHOUSE_ROUTERS=10000 cargo test --release --test timing storms -- --nocapture` tests the promised size.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use pilothouse_domain::session_pacing::heartbeat_ms;
use pilothouse_router::config::RouterFile;
use pilothouse_router::status::SessionState;
use pilothouse_router::{Agent, AgentParts};
use pilothouse_tls::{ListenerKind, Security, TlsFile};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::floods::Controller;
use super::lean_router::{Counts, LeanRouter};
use support::fleet::Unit;
use support::pki::Pki;
use support::{SOON, eventually, expect};

/// One real agent for this many lean routers. It has a session with each controller.
const ROUTERS_PER_AGENT: usize = 150;
/// Default number of routers.
const ROUTERS: usize = 300;
/// How long the controller is paused, and how long with many routers.
const STILL: Duration = Duration::from_secs(5);
const MANY_STILL: Duration = Duration::from_secs(15);
/// The CPU time that a controller may spend on a returning router, in handshakes. It also has to welcome and register the
/// router, and to send it the list.
const HANDSHAKES_PER_ROUTER_MAX: f64 = 3.0;
const TIMED_HANDSHAKES: usize = 301;

/// Connections that an attacker without a certificate opens each second. Each costs a debug build five times as much.
const FLOOD_PER_SECOND: u32 = if cfg!(debug_assertions) { 400 } else { 2_000 };
/// Longest delay of honest routers during that flood.
const DELAY_MAX: Duration = Duration::from_secs(1);

struct Routers {
    lean: usize,
    counts: Arc<Counts>,
    /// Where the lean ones connect.
    ports: watch::Sender<Vec<u16>>,
    agents: Vec<Agent>,
    _folder: tempfile::TempDir,
}

impl Routers {
    async fn start(lean: usize, controller: &Controller) -> Self {
        let (counts, ports) = (
            Arc::<Counts>::default(),
            watch::Sender::new(vec![controller.endpoint().port()]),
        );
        let (folder, mut agents) = (tempfile::tempdir().unwrap(), Vec::new());
        for id in (0..lean / ROUTERS_PER_AGENT).map(|number| format!("agent-{number}")) {
            let file = RouterFile {
                data_dir: Some(folder.path().join(&id)),
                seeds: vec![controller.endpoint().to_string()],
                sessions: Some(3),
                tls: TlsFile {
                    dir: Some(controller.pki.directory(&format!("router/{id}"))),
                    ..TlsFile::default()
                },
                id: Some(id),
                ..RouterFile::default()
            };
            agents.push(
                Agent::start(file.validate().unwrap(), AgentParts::default())
                    .await
                    .unwrap(),
            );
        }
        for number in 0..lean {
            let router = LeanRouter::new(format!("router-{number}"), &controller.pki, Arc::clone(&counts));
            tokio::spawn(router.run(ports.subscribe()));
        }
        Self {
            lean,
            counts,
            ports,
            agents,
            _folder: folder,
        }
    }

    fn sessions_of_agents(&self) -> usize {
        let sessions = self
            .agents
            .iter()
            .flat_map(|agent| agent.status().borrow().sessions.clone());
        sessions
            .filter(|session| session.state != SessionState::Connecting)
            .count()
    }

    async fn served_by(&self, controllers: usize) {
        eventually("every router is served", SOON * 2, async || {
            expect(self.counts.served.load(Relaxed) == self.lean, || {
                format!("{:?}", self.counts)
            })?;
            let open = self.sessions_of_agents();
            expect(open == self.agents.len() * controllers, || {
                format!("agents have {open} sessions")
            })
        })
        .await;
    }

    /// Waits until heartbeats have told all routers how to reconnect, and forgets earlier failures.
    async fn settle(&self) {
        sleep(Duration::from_millis(heartbeat_ms(self.lean).into()) * 5 / 4).await;
        for failures in [
            &self.counts.rejected,
            &self.counts.refused,
            &self.counts.timed_out,
            &self.counts.wasted,
        ] {
            failures.store(0, Relaxed);
        }
    }

    /// Asserts that all routers return without a wasted handshake, and that this costs the `serving` controllers little.
    /// How long it takes depends on the machine, so that is only printed.
    async fn assert_return(&self, after: &str, serving: &[&Unit], controllers: usize, pki: &Pki) {
        let began = Instant::now();
        let before = processor_time(serving);
        // They have to notice the loss first.
        sleep(Duration::from_millis(500)).await;
        self.served_by(controllers).await;
        println!(
            "{after}, all are served within {:.1?}: {:?}",
            began.elapsed(),
            self.counts
        );
        assert_eq!(self.counts.wasted.load(Relaxed), 0, "{after}");

        // This also bounds the work on handshakes that a router gave up.
        let per_router = (processor_time(serving) - before) / self.lean as u32;
        let handshake = handshake_time(pki).await;
        println!("a router cost {per_router:.0?} of CPU time, and a handshake takes {handshake:.0?}");
        assert!(
            per_router.div_duration_f64(handshake) <= HANDSHAKES_PER_ROUTER_MAX,
            "{after}"
        );
    }
}

/// The CPU time that these processes have used since their start.
fn processor_time(units: &[&Unit]) -> Duration {
    let mut total = Duration::ZERO;
    for unit in units {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", unit.id())).unwrap();
        let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
        // User and system time in ticks of 10 ms, after the state and ten other fields.
        for ticks in &fields[11..13] {
            total += Duration::from_millis(ticks.parse::<u64>().unwrap() * 10);
        }
    }
    total
}

/// The median time of a handshake with mutual TLS on loopback, with both sides on this thread.
async fn handshake_time(pki: &Pki) -> Duration {
    let server = pki.security("controller/1");
    let client = pki.security("router/any");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let mut times = Vec::new();
    for _ in 0..TIMED_HANDSHAKES {
        let began = Instant::now();
        let accepting = async { server.accept(ListenerKind::Router, listener.accept().await?.0).await };
        let (dialed, accepted) = tokio::join!(client.dial(&to), accepting);
        times.push(began.elapsed());
        dialed.unwrap();
        accepted.unwrap();
    }
    times.sort();
    times[TIMED_HANDSHAKES / 2]
}

/// Connects from another address than the routers, and sends these bytes.
async fn begin_handshake(port: u16, bytes: &[u8]) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // No test listens on this address: its ports stay in use for a minute afterwards.
    socket.bind(([127, 0, 0, 66], 0).into())?;
    let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await?;
    stream.write_all(bytes).await?;
    Ok(stream)
}

/// The first message of a real handshake. It contains no certificate, and can be replayed.
async fn client_hello(security: &Security) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let mut hello = Vec::with_capacity(4_096);
    let _ = tokio::join!(security.dial(&to), async {
        listener.accept().await?.0.read_buf(&mut hello).await
    });
    hello
}

/// Opens connections at the rate of the flood. Each sends these bytes and then waits.
async fn flood(port: u16, bytes: Arc<[u8]>, stop: CancellationToken) {
    let (mut open, began, mut made) = (JoinSet::new(), Instant::now(), 0_u32);
    while !stop.is_cancelled() {
        let due = (began.elapsed().as_secs_f64() * f64::from(FLOOD_PER_SECOND)) as u32;
        for _ in made..due {
            let bytes = Arc::clone(&bytes);
            open.spawn(async move { begin_handshake(port, &bytes).await?.read_to_end(&mut Vec::new()).await });
        }
        made = due;
        while open.try_join_next().is_some() {}
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_routers_are_back_soon_after_they_lose_their_controller() {
    let _alone = crate::ALONE.lock().await;
    pilothouse_ops::host::descriptors::raise_limit().unwrap();
    let count = std::env::var("PILOTHOUSE_ROUTERS").map_or(ROUTERS, |count| count.parse().unwrap());
    let mut controller = Controller::first_of(3).await;
    let routers = Routers::start(count, &controller).await;
    routers.served_by(3).await;
    println!(
        "with {count} sessions, the controller has {} KiB: {:?}",
        controller.memory_kib(),
        routers.counts
    );

    routers.settle().await;
    controller.unit.process().signal(Signal::SIGSTOP);
    sleep(if count > ROUTERS { MANY_STILL } else { STILL }).await;
    assert_eq!(
        routers.sessions_of_agents(),
        routers.agents.len() * 3,
        "agents outlast the pause"
    );
    controller.unit.process().signal(Signal::SIGCONT);
    routers
        .assert_return("after a pause", &[&controller.unit], 3, &controller.pki)
        .await;

    routers.settle().await;
    controller.unit.kill().await;
    controller.unit.run();
    routers
        .assert_return("after a restart", &[&controller.unit], 3, &controller.pki)
        .await;

    withstands_floods(&controller, &client_hello(&controller.pki.security("router/any")).await).await;

    routers.settle().await;
    routers
        .ports
        .send_modify(|ports| ports.extend(controller.others.iter().map(|(port, _)| port)));
    controller.unit.kill().await;
    let others: Vec<_> = controller.others.iter().map(|(_, unit)| unit).collect();
    routers
        .assert_return("without the controller", &others, 2, &controller.pki)
        .await;
}

async fn withstands_floods(controller: &Controller, hello: &[u8]) {
    for bytes in [&[], &hello[..1], hello] {
        let stop = CancellationToken::new();
        let flooding = tokio::spawn(flood(controller.endpoint().port(), bytes.into(), stop.clone()));
        let (mut longest, end) = (Duration::ZERO, Instant::now() + Duration::from_secs(3));
        for honest in (1..60).take_while(|_| Instant::now() < end) {
            let began = Instant::now();
            controller.fresh(honest).await.unwrap();
            longest = longest.max(began.elapsed());
            sleep(Duration::from_millis(50)).await;
        }
        stop.cancel();
        flooding.await.unwrap();
        println!(
            "in a flood of {} bytes each, a router waited at most {longest:?} for its list",
            bytes.len()
        );
        assert!(longest < DELAY_MAX, "{longest:?}");
    }
}

#[tokio::test]
async fn client_that_gave_up_in_the_backlog_gets_no_handshake() {
    let _alone = crate::ALONE.lock().await;
    let mut controller = Controller::start().await;
    let hello = client_hello(&controller.pki.security("router/router-0")).await;
    controller.unit.process().signal(Signal::SIGSTOP);
    // A process stops a moment after the signal.
    sleep(Duration::from_millis(200)).await;
    let mut waits = begin_handshake(controller.endpoint().port(), &hello).await.unwrap();
    let mut left = begin_handshake(controller.endpoint().port(), &hello).await.unwrap();
    left.shutdown().await.unwrap();
    controller.unit.process().signal(Signal::SIGCONT);
    assert!(waits.read_u8().await.is_ok() && left.read_u8().await.is_err());
}
